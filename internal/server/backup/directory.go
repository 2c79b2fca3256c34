package backup

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"
)

// The name of a file that is still being written contains tempMarker. Such a file is considered
// abandoned after tempMaxAge.
const (
	tempMarker = ".tmp-"
	tempMaxAge = 24 * time.Hour
)

// Directory is a Store backed by a local or network file system.
type Directory string

// String implements Store.
func (d Directory) String() string { return string(d) }

// List implements Store.
func (d Directory) List(context.Context) (map[string]int64, error) {
	entries, err := os.ReadDir(string(d))
	if err != nil {
		return nil, err
	}
	out := map[string]int64{}
	for _, e := range entries {
		// an error means that the file was deleted concurrently
		if info, err := e.Info(); err == nil && info.Mode().IsRegular() {
			out[e.Name()] = info.Size()
		}
	}
	return out, nil
}

// Put implements Store.
func (d Directory) Put(_ context.Context, name string, from io.Reader, _ int64) (err error) {
	if err := os.MkdirAll(string(d), 0o700); err != nil {
		return err
	}

	left, err := os.ReadDir(string(d))
	if err != nil {
		return err
	}

	for _, f := range left { // remove temporary files left by killed processes
		info, err := f.Info()
		if err == nil && strings.Contains(f.Name(), extension+tempMarker) && time.Since(info.ModTime()) > tempMaxAge {
			_ = os.Remove(filepath.Join(string(d), f.Name())) // the next call tries again
		}
	}

	tmp, err := os.CreateTemp(string(d), name+tempMarker+"*")
	if err != nil {
		return err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, os.Remove(tmp.Name()))
		}
	}()

	_, err = io.Copy(tmp, from)
	if err := errors.Join(err, tmp.Sync(), tmp.Close()); err != nil {
		return err
	}
	if err := os.Rename(tmp.Name(), filepath.Join(string(d), name)); err != nil {
		return err
	}

	parent, err := os.Open(string(d))
	if err != nil {
		return err
	}
	return errors.Join(parent.Sync(), parent.Close())
}

// Get implements Store.
func (d Directory) Get(_ context.Context, name string) (io.ReadCloser, error) {
	return os.Open(filepath.Join(string(d), name))
}

// Remove implements Store.
func (d Directory) Remove(_ context.Context, name string) error {
	return os.Remove(filepath.Join(string(d), name))
}
