package platform

import (
	"os"
	"path/filepath"
	"runtime"
)

// Abs returns an absolute path that keeps its meaning if the working directory changes. Unlike
// filepath.Abs, it resolves symbolic links in the working directory, because such a link changes the
// meaning of "..", and a deployment may point it elsewhere. Links within path are kept, because
// Kubernetes replaces secrets through them.
func Abs(path string) (string, error) {
	if filepath.IsAbs(path) || runtime.GOOS == "windows" {
		return filepath.Abs(path)
	}
	dir, err := os.Getwd()
	if err != nil {
		return "", err
	}
	dir, err = filepath.EvalSymlinks(dir)
	if err != nil {
		return "", err
	}
	return filepath.Join(dir, path), nil
}
