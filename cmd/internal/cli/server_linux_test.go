package cli

import (
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/stavedb/stave/cmd/internal/cli/command"
)

// A full file system and a read-only file system cause different startup errors.
func TestServer_BadFileSystem(t *testing.T) {
	for _, c := range []struct{ name, options, want string }{
		{"full", "size=4k,nr_inodes=3", "no space is left for data directory "},
		{"read-only", "ro", "is on a read-only file system"},
	} {
		t.Run(c.name, func(t *testing.T) {
			dir := t.TempDir()
			if err := syscall.Mount("none", dir, "tmpfs", 0, strings.TrimSuffix(c.options, "ro")); err != nil {
				t.Skipf("cannot mount a test file system: %v", err)
			}
			defer func() {
				if err := syscall.Unmount(dir, syscall.MNT_DETACH); err != nil {
					t.Error(err)
				}
			}()

			if c.options == "ro" {
				if err := syscall.Mount("none", dir, "tmpfs", syscall.MS_REMOUNT|syscall.MS_RDONLY, ""); err != nil {
					t.Skipf("cannot remount the file system read-only: %v", err)
				}
			}
			runner{}.fails(
				t,
				command.ExitFailure,
				[]string{"LOCAL", dir, c.want},
				oneNode(t, "n1", filepath.Join(dir, "data"))...)
		})
	}
}
