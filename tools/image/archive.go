package main

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/types"
)

// An entry is a member of a tar file.
type entry struct {
	tar.Header
	data []byte
}

func file(name string, mode int64, data []byte) entry {
	header := tar.Header{Typeflag: tar.TypeReg, Name: name, Mode: mode, Size: int64(len(data))}
	return entry{Header: header, data: data}
}

func directory(name string, mode int64) entry {
	return entry{Header: tar.Header{Typeflag: tar.TypeDir, Name: name + "/", Mode: mode}}
}

func writeTar(out io.Writer, entries []entry, modified time.Time) error {
	w := tar.NewWriter(out)
	for _, e := range entries {
		e.ModTime = modified
		if err := w.WriteHeader(&e.Header); err != nil {
			return err
		}
		if _, err := w.Write(e.data); err != nil {
			return err
		}
	}
	return w.Close()
}

// An archive is an OCI image layout with one multi-platform image. It also has the manifest.json that
// Docker reads unless it uses the containerd image store.
type archive struct {
	name      string
	tag       string
	blobs     []entry
	manifests []v1.Descriptor
	docker    []dockerImage
}

type dockerImage struct {
	Config   string
	RepoTags []string
	Layers   []string
}

// add adds the image for one architecture.
func (a *archive) add(arch string, created time.Time, settings v1.Config, files []entry) error {
	var plain, compressed bytes.Buffer
	zip := gzip.NewWriter(&compressed)
	if err := writeTar(io.MultiWriter(&plain, zip), files, created); err != nil {
		return err
	}
	if err := zip.Close(); err != nil {
		return err
	}

	layer := a.addBlob(types.OCILayer, compressed.Bytes())
	config := a.addBlob(types.OCIConfigJSON, mustJSON(v1.ConfigFile{
		OS: "linux", Architecture: arch, Created: v1.Time{Time: created}, Config: settings,
		RootFS:  v1.RootFS{Type: "layers", DiffIDs: []v1.Hash{digest(plain.Bytes())}},
		History: []v1.History{{Created: v1.Time{Time: created}, CreatedBy: "tools/image"}},
	}))

	manifest := a.addBlob(types.OCIManifestSchema1, mustJSON(v1.Manifest{
		SchemaVersion: 2, MediaType: types.OCIManifestSchema1, Config: config, Layers: []v1.Descriptor{layer},
	}))
	manifest.Platform = &v1.Platform{OS: "linux", Architecture: arch}
	a.manifests = append(a.manifests, manifest)

	reference := a.name + ":" + a.tag
	if len(a.docker) > 0 {
		reference += "-" + arch
	}

	a.docker = append(a.docker, dockerImage{
		Config:   blobPath(config),
		RepoTags: []string{reference},
		Layers:   []string{blobPath(layer)},
	})
	return nil
}

// finish writes the archive as a tar file.
func (a *archive) finish(out io.Writer) error {
	image := a.addBlob(types.OCIImageIndex, index(a.manifests...))
	image.Annotations = map[string]string{
		"io.containerd.image.name":          a.name + ":" + a.tag,
		"org.opencontainers.image.ref.name": a.tag,
	}
	return writeTar(out, append([]entry{
		file("oci-layout", 0o644, []byte(`{"imageLayoutVersion":"1.0.0"}`)),
		file("index.json", 0o644, index(image)),
		file("manifest.json", 0o644, mustJSON(a.docker)),
		directory("blobs", 0o755),
		directory("blobs/sha256", 0o755),
	}, a.blobs...), time.Unix(0, 0))
}

func (a *archive) addBlob(kind types.MediaType, data []byte) v1.Descriptor {
	d := v1.Descriptor{MediaType: kind, Size: int64(len(data)), Digest: digest(data)}
	a.blobs = append(a.blobs, file(blobPath(d), 0o644, data))
	return d
}

func blobPath(d v1.Descriptor) string { return "blobs/sha256/" + d.Digest.Hex }

func digest(data []byte) v1.Hash {
	return v1.Hash{Algorithm: "sha256", Hex: fmt.Sprintf("%x", sha256.Sum256(data))}
}

func index(manifests ...v1.Descriptor) []byte {
	return mustJSON(v1.IndexManifest{SchemaVersion: 2, MediaType: types.OCIImageIndex, Manifests: manifests})
}

func mustJSON(v any) []byte {
	data, err := json.Marshal(v)
	if err != nil {
		panic(err)
	}
	return data
}
