// Package checkout locates files in the repository and caches build output in its bin directory.
package checkout

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"syscall"
)

// Path returns the absolute path of a file, given its path relative to the repository root. The
// root is derived from the location of this source file, so the module cannot be built with
// -trimpath.
func Path(elem ...string) string {
	_, file, _, _ := runtime.Caller(0)
	return filepath.Join(filepath.Dir(file), "../../../..", filepath.Join(elem...))
}

// Locked acquires the lock with the given name and calls the callback with the cache directory,
// bin/interop. The lock also excludes other processes, because go test runs packages concurrently.
func Locked(name string, build func(cache string) error) (err error) {
	cache := Path("bin", "interop")
	if err := os.MkdirAll(cache, 0o755); err != nil {
		return err
	}

	lock, err := os.Create(filepath.Join(cache, name+".lock"))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, lock.Close()) }()

	if err := syscall.Flock(int(lock.Fd()), syscall.LOCK_EX); err != nil {
		return fmt.Errorf("lock %s: %w", lock.Name(), err)
	}
	return build(cache)
}

// CachedDir returns the path of the cached directory with the given name. If there is none, it calls the callback to
// create the contents at a temporary path, so a failed or interrupted build is never cached.
func CachedDir(name string, build func(dir string) error) (string, error) {
	var dir string
	err := Locked(name, func(cache string) error {
		dir = filepath.Join(cache, name)
		if _, err := os.Stat(dir); err == nil {
			return nil
		}

		partial := dir + ".tmp"
		if err := os.RemoveAll(partial); err != nil {
			return err
		}
		if err := build(partial); err != nil {
			return err
		}
		return os.Rename(partial, dir)
	})
	return dir, err
}
