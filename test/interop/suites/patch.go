package suites

import (
	"context"
	"crypto/sha256"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"

	"github.com/stavedb/stave/test/interop/internal/checkout"
	"github.com/stavedb/stave/test/interop/internal/maven"
)

// applyPatches runs a main class of testdata/patches, and returns a class path that starts with the
// patched classes.
func applyPatches(ctx context.Context, classPath maven.ClassPath, mainClass string) (maven.ClassPath, error) {
	// The names on the class path change with their contents, which include the compiled patches.
	key := sha256.Sum256([]byte(classPath.String() + mainClass))

	var dir string
	err := checkout.Locked("patch", func(cache string) error {
		dir = filepath.Join(cache, fmt.Sprintf("%.8x.patched", key))
		if _, err := os.Stat(dir); err == nil {
			return nil
		}

		partial := dir + ".tmp"
		cmd := exec.CommandContext(ctx, "java", "-cp", classPath.String(), mainClass, partial)
		if out, err := cmd.CombinedOutput(); err != nil {
			return fmt.Errorf("run %s: %w\n%s", mainClass, err, out)
		}
		return os.Rename(partial, dir)
	})
	if err != nil {
		return nil, err
	}
	return append(maven.ClassPath{dir}, classPath...), nil
}
