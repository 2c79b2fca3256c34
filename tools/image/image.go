package main

import (
	"archive/tar"
	"encoding/pem"
	"fmt"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"golang.org/x/crypto/x509roots/fallback/bundle"
)

const (
	uid     = 65532
	dataDir = "/var/lib/stave"
)

// runtimeConfig returns the default settings of a container.
func runtimeConfig(version, commit string) v1.Config {
	return v1.Config{
		Entrypoint: []string{"/stave"},
		// Kubernetes can only verify runAsNonRoot for a numeric user.
		User:       fmt.Sprintf("%d:%d", uid, uid),
		Env:        []string{"PATH=/usr/bin"},
		WorkingDir: dataDir,
		// gRPC, HTTP and Raft.
		ExposedPorts: map[string]struct{}{"7401/tcp": {}, "7501/tcp": {}, "7601/tcp": {}},
		Healthcheck: &v1.HealthConfig{
			Test:     []string{"CMD", "/stave", "cluster", "status"},
			Interval: 10 * time.Second, Timeout: 5 * time.Second, StartPeriod: time.Minute,
		},
		Labels: map[string]string{
			"org.opencontainers.image.title":    "Stave",
			"org.opencontainers.image.source":   "https://github.com/stavedb/stave",
			"org.opencontainers.image.licenses": "Apache-2.0",
			"org.opencontainers.image.version":  version,
			"org.opencontainers.image.revision": commit,
		},
	}
}

// rootFiles returns the image's file system. The time zone database is embedded in the binary.
func rootFiles(binary, licenses []byte) []entry {
	// A new named volume inherits this owner and mode. The group is root, because Docker and OpenShift
	// put an arbitrary user ID in that group.
	data := directory(dataDir[1:], 0o770)
	data.Uid = uid
	files := []entry{
		directory("etc", 0o755),
		file("etc/group", 0o644, fmt.Appendf(nil, "root:x:0:\nstave:x:%d:\n", uid)),
		file("etc/passwd", 0o644, fmt.Appendf(nil, "root:x:0:0::/:\nstave:x:%d:%d::%s:\n", uid, uid, dataDir)),
		directory("etc/ssl", 0o755),
		directory("etc/ssl/certs", 0o755),
		file("etc/ssl/certs/ca-certificates.crt", 0o644, caRoots()),
		file("stave", 0o755, binary),
		directory("tmp", 0o1777),
		directory("usr", 0o755),
		directory("usr/bin", 0o755),
		{Header: tar.Header{Typeflag: tar.TypeSymlink, Name: "usr/bin/stave", Linkname: "/stave", Mode: 0o777}},
		directory("var", 0o755),
		directory("var/lib", 0o755),
		data,
	}
	if licenses != nil {
		files = append(files, file("LICENSES", 0o644, licenses))
	}
	return files
}

// caRoots returns Mozilla's root certificates, in the version that go.mod pins. It omits partially
// distrusted roots, because PEM cannot express their constraints.
func caRoots() []byte {
	var out []byte
	for root := range bundle.Roots() {
		if root.Constraint == nil {
			out = append(out, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: root.Certificate})...)
		}
	}
	return out
}
