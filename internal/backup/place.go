// Package backup keeps snapshots of clusters in a directory or in an object store, and makes
// new ones regularly.
//
// A backup is one file. It is complete or does not exist, and it is read back before it
// counts. Its name has the cluster, the time of the backup, and the revision of its state.
package backup

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Place is a directory or an object store with backups. It is safe for concurrent use, also by
// several processes.
type Place struct {
	store Store
}

// Store keeps files by name; see stave.BackupStore.
type Store interface {
	List(ctx context.Context) (map[string]int64, error)
	Put(ctx context.Context, name string, r io.Reader, size int64) error
	Get(ctx context.Context, name string) (io.ReadCloser, error)
	Remove(ctx context.Context, name string) error
	String() string
}

// New returns the backups in a store.
func New(s Store) *Place { return &Place{s} }

// String describes the store.
func (p *Place) String() string { return p.store.String() }

// IsName reports whether a file name has the extension of a backup.
func IsName(name string) bool { return strings.HasSuffix(name, extension) }

// File is one backup.
type File struct {
	Name     string
	Cluster  string
	At       time.Time
	Revision uint64
	Size     int64
}

const (
	extension = ".stave"
	timeForm  = "20060102T150405Z"
)

func nameOf(cluster string, at time.Time, revision uint64) string {
	return fmt.Sprintf("%s-%s-%d%s", cluster, at.UTC().Format(timeForm), revision, extension)
}

// parseName returns the fields in the name of a backup; ok is false for any other file.
func parseName(name string) (f File, ok bool) {
	rest, ok := strings.CutSuffix(name, extension)
	parts := strings.Split(rest, "-")
	if n := len(parts); !ok || n < 3 {
		return f, false
	}
	revision, err1 := strconv.ParseUint(parts[len(parts)-1], 10, 64)
	at, err2 := time.Parse(timeForm, parts[len(parts)-2])
	f = File{Name: name, Cluster: strings.Join(parts[:len(parts)-2], "-"), At: at, Revision: revision}
	return f, err1 == nil && err2 == nil && f.Cluster != ""
}

// List returns the backups, newest first. It ignores other files.
func (p *Place) List(ctx context.Context) ([]File, error) {
	names, err := p.store.List(ctx)
	if err != nil {
		return nil, fmt.Errorf("list %s: %w", p, err)
	}
	var out []File
	for name, size := range names {
		if f, ok := parseName(name); ok {
			f.Size = size
			out = append(out, f)
		}
	}
	slices.SortFunc(out, func(a, b File) int {
		return cmp.Or(b.At.Compare(a.At), cmp.Compare(b.Revision, a.Revision), cmp.Compare(a.Name, b.Name))
	})
	return out, nil
}

// Save makes a backup of the data that write writes, and reads it back. write returns the
// revision of the data. Save needs room for a temporary copy in the directory scratch; empty:
// the system's directory for temporary files.
func (p *Place) Save(ctx context.Context, cluster, scratch string, write func(io.Writer) (revision uint64, err error)) (File, error) {
	f, err := os.CreateTemp(scratch, "stave-backup-*.tmp")
	if err != nil {
		return File{}, err
	}
	defer f.Close()                             //nolint:errcheck // the file is already deleted, so that nothing remains
	if err := os.Remove(f.Name()); err != nil { //nolint:gosec // created above
		return File{}, err
	}
	wrote := sha256.New()
	revision, err := write(io.MultiWriter(f, wrote))
	if err != nil {
		return File{}, err
	}
	size, err := f.Seek(0, io.SeekEnd)
	if err != nil {
		return File{}, err
	}
	if _, err := f.Seek(0, io.SeekStart); err != nil {
		return File{}, err
	}
	b := File{Cluster: cluster, At: time.Now().UTC().Truncate(time.Second), Revision: revision, Size: size}
	b.Name = nameOf(b.Cluster, b.At, b.Revision)
	if err := p.store.Put(ctx, b.Name, f, size); err != nil {
		return File{}, fmt.Errorf("write %s in %s: %w", b.Name, p, err)
	}
	read := sha256.New()
	err = p.Fetch(ctx, b.Name, read)
	if err == nil && !slices.Equal(read.Sum(nil), wrote.Sum(nil)) {
		err = fmt.Errorf("%s in %s is not what was written", b.Name, p)
	}
	if err != nil {
		return File{}, errors.Join(err, p.store.Remove(ctx, b.Name))
	}
	return b, nil
}

// Fetch writes a backup to w.
func (p *Place) Fetch(ctx context.Context, name string, w io.Writer) error {
	r, err := p.store.Get(ctx, name)
	if err == nil {
		_, err = io.Copy(w, r)
		err = errors.Join(err, r.Close())
	}
	if err != nil {
		return fmt.Errorf("read %s in %s: %w", name, p, err)
	}
	return nil
}

// remove deletes backups.
func (p *Place) remove(ctx context.Context, files []File) error {
	var errs []error
	for _, f := range files {
		errs = append(errs, p.store.Remove(ctx, f.Name))
	}
	return errors.Join(errs...)
}
