// Command sbom prints a CycloneDX software bill of materials for Go binaries of one version:
//
//	go run ./sbom BINARY...
//
// It lists each binary's checksum and the modules that it links. The output has no timestamp or serial
// number, so it is reproducible.
package main

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"debug/buildinfo"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime/debug"
	"strings"

	cdx "github.com/CycloneDX/cyclonedx-go"
)

func main() {
	if err := run(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "sbom:", err)
		os.Exit(1)
	}
}

func run(paths []string) error {
	if len(paths) == 0 {
		return errors.New("usage: sbom BINARY [BINARY...]")
	}

	var (
		root       cdx.Component
		binaries   []string
		components []cdx.Component
		graph      []cdx.Dependency
		listed     = map[string]bool{}
	)
	for _, path := range paths {
		data, err := os.ReadFile(path)
		if err != nil {
			return err
		}

		info, err := buildinfo.Read(bytes.NewReader(data))
		if err != nil {
			return fmt.Errorf("read %s: %w", path, err)
		}

		name := filepath.Base(path)
		root = component(cdx.ComponentTypeApplication, &info.Main)
		binaries = append(binaries, name)
		components = append(components, cdx.Component{
			BOMRef: name, Type: cdx.ComponentTypeApplication, Name: name, Version: root.Version,
			Hashes: &[]cdx.Hash{{Algorithm: cdx.HashAlgoSHA256, Value: fmt.Sprintf("%x", sha256.Sum256(data))}},
		})

		var linked []string
		stdlib := &debug.Module{Path: "stdlib", Version: strings.TrimPrefix(info.GoVersion, "go")}
		for _, m := range append(info.Deps, stdlib) {
			c := component(cdx.ComponentTypeLibrary, cmp.Or(m.Replace, m))
			linked = append(linked, c.BOMRef)
			if !listed[c.BOMRef] {
				listed[c.BOMRef] = true
				components = append(components, c)
			}
		}
		graph = append(graph, cdx.Dependency{Ref: name, Dependencies: &linked})
	}

	graph = append(graph, cdx.Dependency{Ref: root.BOMRef, Dependencies: &binaries})
	bom := cdx.NewBOM()
	bom.Metadata = &cdx.Metadata{Component: &root}
	bom.Components = &components
	bom.Dependencies = &graph
	return cdx.NewBOMEncoder(os.Stdout, cdx.BOMFileFormatJSON).SetPretty(true).EncodeVersion(bom, cdx.SpecVersion1_6)
}

func component(kind cdx.ComponentType, m *debug.Module) cdx.Component {
	purl := "pkg:golang/" + m.Path + "@" + strings.ReplaceAll(m.Version, "+", "%2B")
	return cdx.Component{BOMRef: purl, Type: kind, Name: m.Path, Version: m.Version, PackageURL: purl}
}
