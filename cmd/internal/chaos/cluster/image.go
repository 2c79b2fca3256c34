package cluster

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// Image is an ext4 file system in a file, mounted through a loop device. Unsynced writes exist only
// in the page cache, and LosePower discards them.
type Image struct {
	// Dir is the mount point.
	Dir     string
	file    string
	mounted bool
}

// Linux file system ioctl requests.
const (
	fiFreeze     = 0xc0045877
	fiThaw       = 0xc0045878
	ext4Shutdown = 0x8004587d
	// noLogFlush discards all buffered writes, including the journal's, as a power loss would.
	noLogFlush = 2
)

func run(name string, args ...string) error {
	cmd := exec.Command(name, args...)
	_, err := output(cmd, cmd.Start)
	return err
}

// output starts a command with the given function and returns its output. An error includes the
// output.
func output(cmd *exec.Cmd, start func() error) (string, error) {
	var out strings.Builder
	cmd.Stdout = &out
	cmd.Stderr = &out
	if err := start(); err != nil {
		return "", fmt.Errorf("%s: %w", strings.Join(cmd.Args, " "), err)
	}
	if err := cmd.Wait(); err != nil {
		return "", fmt.Errorf("%s: %w: %s", strings.Join(cmd.Args, " "), err, strings.TrimSpace(out.String()))
	}
	return out.String(), nil
}

// CanLosePower returns an error if this machine cannot mount images.
func CanLosePower() error {
	if runtime.GOOS != "linux" || os.Geteuid() != 0 {
		return fmt.Errorf("power loss: %w: loop devices require Linux and root", ErrUnsupported)
	}
	for _, tool := range []string{"mkfs.ext4", "mount", "umount"} {
		if _, err := exec.LookPath(tool); err != nil {
			return fmt.Errorf("power loss: %w: %w", ErrUnsupported, err)
		}
	}
	return nil
}

// NewImage creates a file system of the given size in dir and mounts it on a subdirectory of dir.
func NewImage(dir string, megabytes int64) (*Image, error) {
	i := &Image{Dir: filepath.Join(dir, "data"), file: filepath.Join(dir, "image")}
	if err := os.MkdirAll(i.Dir, 0o755); err != nil {
		return nil, err
	}

	f, err := os.Create(i.file)
	if err != nil {
		return nil, err
	}
	if err := errors.Join(f.Truncate(megabytes<<20), f.Close()); err != nil {
		return nil, err
	}
	if err := run("mkfs.ext4", "-q", "-F", "-E", "lazy_itable_init=1", i.file); err != nil {
		return nil, err
	}
	return i, i.Mount()
}

// Mount mounts the image again after Unmount.
func (i *Image) Mount() error {
	err := run("mount", "-o", "loop", i.file, i.Dir)
	i.mounted = err == nil
	return err
}

// Unmount unmounts the file system. It retries for up to 10 s while the file system is busy.
func (i *Image) Unmount() error {
	if !i.mounted {
		return nil
	}

	var err error
	for range 500 { // a killed process closes its files a moment later
		if err = unix.Unmount(i.Dir, 0); !errors.Is(err, syscall.EBUSY) {
			break
		}
		time.Sleep(20 * time.Millisecond)
	}

	if err != nil {
		return fmt.Errorf("unmount %s: %w", i.Dir, err)
	}

	i.mounted = false
	// A mount namespace that was created in the meantime has a copy of the mount, so Mount would get the same
	// instance of the file system, which may be shut down. Removing the mount point detaches all copies.
	if err := os.Remove(i.Dir); err != nil {
		return err
	}
	return os.Mkdir(i.Dir, 0o755)
}

func (i *Image) ioctl(req uint, arg int) error {
	f, err := os.Open(i.Dir)
	if err != nil {
		return err
	}
	if err := errors.Join(unix.IoctlSetPointerInt(int(f.Fd()), req, arg), f.Close()); err != nil {
		return fmt.Errorf("ioctl %x on %s: %w", req, i.Dir, err)
	}
	return nil
}

// LosePower shuts down the file system immediately, so unsynced writes never reach the image. All
// file operations fail until the image is remounted.
func (i *Image) LosePower() error { return i.ioctl(ext4Shutdown, noLogFlush) }

// Freeze blocks all writes until Thaw is called.
func (i *Image) Freeze() error { return i.ioctl(fiFreeze, 0) }

// Thaw undoes Freeze.
func (i *Image) Thaw() error { return i.ioctl(fiThaw, 0) }

// Keep unmounts the file system and replaces it with a plain copy of its files.
func (i *Image) Keep() error {
	kept := i.Dir + ".kept"
	if err := os.Mkdir(kept, 0o755); err != nil {
		return errors.Join(err, i.Unmount())
	}
	if err := run("cp", "-a", "--sparse=always", i.Dir+"/.", kept); err != nil {
		return errors.Join(err, i.Unmount())
	}
	if err := i.Unmount(); err != nil {
		return err
	}

	if err := errors.Join(os.Remove(i.file), os.Remove(i.Dir)); err != nil {
		return err
	}
	return os.Rename(kept, i.Dir)
}
