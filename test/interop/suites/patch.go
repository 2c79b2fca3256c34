package suites

import (
	"context"
	"crypto/sha256"
	"fmt"
	"os/exec"

	"github.com/stavedb/stave/test/interop/internal/checkout"
	"github.com/stavedb/stave/test/interop/internal/maven"
)

// applyPatches runs a main class of testdata/patches, and returns a class path that starts with the
// patched classes.
func applyPatches(ctx context.Context, classPath maven.ClassPath, mainClass string) (maven.ClassPath, error) {
	// The names on the class path change with their contents, which include the compiled patches.
	key := sha256.Sum256([]byte(classPath.String() + mainClass))

	patched, err := checkout.CachedDir(fmt.Sprintf("%.8x.patched", key), func(dir string) error {
		cmd := exec.CommandContext(ctx, "java", "-cp", classPath.String(), mainClass, dir)
		if out, err := cmd.CombinedOutput(); err != nil {
			return fmt.Errorf("run %s: %w\n%s", mainClass, err, out)
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	return append(maven.ClassPath{patched}, classPath...), nil
}
