package suites

import (
	"archive/zip"
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/stavedb/stave/test/interop/internal/checkout"
)

// unpack extracts a test jar into a cached directory, and prepends shadedPrefix to every reference
// to the given library package. Curator and Fluss shade libraries in their main jars but not in
// their test jars. Without this rewrite, some of the published tests could not be linked.
func unpack(jar, library, shadedPrefix string) (string, error) {
	key := sha256.Sum256([]byte(jar + library + shadedPrefix))
	return checkout.CachedDir(fmt.Sprintf("%.8x.tests", key), func(dir string) error {
		archive, err := zip.OpenReader(jar)
		if err != nil {
			return err
		}
		defer archive.Close() //nolint:errcheck // the file is only read

		if err := os.CopyFS(dir, archive); err != nil {
			return err
		}
		return filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error {
			if err != nil || filepath.Ext(path) != ".class" {
				return err
			}
			class, err := os.ReadFile(path)
			if err != nil {
				return err
			}
			return os.WriteFile(path, replaceConstants(class, library, shadedPrefix+library), 0o644)
		})
	})
}

// replaceConstants replaces a substring in the string constants of a valid class file. The format is
// in section 4.4 of the Java Virtual Machine Specification.
func replaceConstants(class []byte, old, replacement string) []byte {
	const headerSize = 10
	out := bytes.Clone(class[:headerSize])
	rest := class[headerSize:]
	for slots := int(binary.BigEndian.Uint16(class[headerSize-2:])) - 1; slots > 0; slots-- {
		size := 5
		switch rest[0] {
		case 1: // Utf8
			size = 3 + int(binary.BigEndian.Uint16(rest[1:]))
			value := bytes.ReplaceAll(rest[3:size], []byte(old), []byte(replacement))
			out = append(out, rest[0])
			out = binary.BigEndian.AppendUint16(out, uint16(len(value)))
			out = append(out, value...)
			rest = rest[size:]
			continue
		case 5, 6: // Long and Double occupy two slots
			size = 9
			slots--
		case 7, 8, 16, 19, 20: // Class, String, MethodType, Module, Package
			size = 3
		case 15: // MethodHandle
			size = 4
		}

		out = append(out, rest[:size]...)
		rest = rest[size:]
	}
	return append(out, rest...)
}
