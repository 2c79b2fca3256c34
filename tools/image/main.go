// Command image builds Stave's container image without a container engine:
//
//	go run ./image -tag NAME:TAG -o FILE amd64=BINARY [arm64=BINARY]
//
// The output is an archive for 'docker load' and 'ctr images import'. It is reproducible: its timestamps
// come from the commit of the binaries.
//
// Docker's classic image store has one architecture per tag. There, the first architecture is loaded as
// NAME:TAG, and the others as NAME:TAG-ARCH.
package main

import (
	"bytes"
	"debug/buildinfo"
	"errors"
	"flag"
	"fmt"
	"os"
	"runtime/debug"
	"strings"
	"time"

	"github.com/google/go-containerregistry/pkg/name"
)

func main() {
	tag := flag.String("tag", "", "image reference, as NAME:TAG")
	out := flag.String("o", "", "path of the archive to write")
	licenses := flag.String("licenses", "", "path of a file to include as /LICENSES")
	flag.Parse()
	if err := run(*tag, *out, *licenses, flag.Args()); err != nil {
		fmt.Fprintln(os.Stderr, "image:", err)
		os.Exit(1)
	}
}

func run(reference, out, licensesPath string, binaries []string) error {
	if reference == "" || out == "" || len(binaries) == 0 {
		return errors.New("usage: image -tag NAME:TAG -o FILE [-licenses FILE] ARCH=BINARY [ARCH=BINARY]")
	}

	tag, err := name.NewTag(reference)
	if err != nil {
		return fmt.Errorf("invalid -tag %q: %w", reference, err)
	}

	var licenses []byte
	if licensesPath != "" {
		licenses, err = os.ReadFile(licensesPath)
		if err != nil {
			return err
		}
	}

	// containerd stores the name verbatim, and looks up short names in docker.io.
	a := &archive{name: strings.Replace(tag.Context().Name(), name.DefaultRegistry, "docker.io", 1), tag: tag.TagStr()}
	for _, arg := range binaries {
		arch, path, ok := strings.Cut(arg, "=")
		if !ok {
			return fmt.Errorf("invalid argument %q: want ARCH=BINARY", arg)
		}
		if err := addBinary(a, arch, path, licenses); err != nil {
			return fmt.Errorf("add %s: %w", path, err)
		}
	}

	f, err := os.Create(out)
	if err != nil {
		return err
	}
	err = a.finish(f)
	return errors.Join(err, f.Close())
}

func addBinary(a *archive, arch, path string, licenses []byte) error {
	binary, err := os.ReadFile(path)
	if err != nil {
		return err
	}

	info, err := buildinfo.Read(bytes.NewReader(binary))
	if err != nil {
		return err
	}

	build := map[string]string{}
	for _, s := range info.Settings {
		build[s.Key] = s.Value
	}

	// The image has no C library.
	for _, want := range []debug.BuildSetting{
		{Key: "GOOS", Value: "linux"},
		{Key: "GOARCH", Value: arch},
		{Key: "CGO_ENABLED", Value: "0"},
	} {
		if got := build[want.Key]; got != want.Value {
			return fmt.Errorf("it was built with %s=%s, want %s", want.Key, got, want.Value)
		}
	}

	created := time.Unix(0, 0)
	if committed, ok := build["vcs.time"]; ok {
		created, err = time.Parse(time.RFC3339, committed)
		if err != nil {
			return err
		}
	}

	settings := runtimeConfig(info.Main.Version, build["vcs.revision"])
	return a.add(arch, created.UTC(), settings, rootFiles(binary, licenses))
}
