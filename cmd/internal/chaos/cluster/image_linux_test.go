package cluster

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
)

// A disk recovers from a power loss although another process, such as a container, has inherited its mount.
func TestImage_OtherMountNamespace(t *testing.T) {
	if err := CanLosePower(); err != nil {
		t.Skip(err)
	}

	disk, err := NewImage(t.TempDir(), 16)
	if err != nil {
		t.Skip(err) // a container's root user may not have loop devices
	}
	defer disk.Unmount() // the directory is temporary

	other := exec.CommandContext(t.Context(), "sleep", "600")
	if err := errors.Join(Unshare(other), other.Start()); err != nil {
		t.Skip(err)
	}
	t.Cleanup(func() { _ = other.Wait() })

	if err := errors.Join(disk.LosePower(), disk.Unmount(), disk.Mount()); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(disk.Dir, "file"), nil, 0o600); err != nil {
		t.Error(err)
	}
}
