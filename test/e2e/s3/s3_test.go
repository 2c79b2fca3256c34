// Package s3 tests backups against an S3 server.
package s3

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/johannesboyne/gofakes3"
	"github.com/johannesboyne/gofakes3/backend/s3mem"

	"github.com/stavedb/stave/internal/server/backup"
	"github.com/stavedb/stave/s3backup"
	"github.com/stavedb/stave/stavetest"
)

// start runs an S3 server with one bucket. While the atomic boolean is true, uploads fail halfway
// through.
func start(t *testing.T, cut *atomic.Bool) (url string) {
	t.Setenv("AWS_ACCESS_KEY_ID", "key")
	t.Setenv("AWS_SECRET_ACCESS_KEY", "secret")
	store := s3mem.New()
	if err := store.CreateBucket("backups"); err != nil {
		t.Fatal(err)
	}

	s3 := gofakes3.New(store).Server()
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPut && cut.Load() {
			_, _ = io.CopyN(io.Discard, r.Body, 1000)
			panic(http.ErrAbortHandler)
		}
		s3.ServeHTTP(w, r)
	}))
	t.Cleanup(s.Close)
	return "s3://backups/stave/prod?insecure=true&region=us-east-1&endpoint=" + strings.TrimPrefix(s.URL, "http://")
}

// A backup in an object store is either complete or absent.
func TestS3(t *testing.T) {
	var cut atomic.Bool
	url := start(t, &cut)
	store, err := s3backup.Open(url)
	if err != nil {
		t.Fatal(err)
	}

	if err := stavetest.TestBackupStore(store); err != nil {
		t.Fatal(err)
	}

	p := backup.New(store)
	state := bytes.Repeat([]byte("state "), 1<<20)
	save := func(ctx context.Context) (backup.File, error) {
		return p.Save(ctx, "c1", t.TempDir(), func(w io.Writer) (backup.Content, error) {
			_, err := w.Write(state)
			return backup.Content{Revision: 5}, err
		})
	}

	cut.Store(true)
	short, cancel := context.WithTimeout(t.Context(), 2*time.Second)
	defer cancel()

	if f, err := save(short); err == nil {
		t.Fatalf("a failed upload returned %+v, want an error", f)
	}
	if all, err := p.List(t.Context()); err != nil || len(all) != 0 {
		t.Fatalf("a failed upload left files behind: %v, %v", all, err)
	}

	cut.Store(false)
	f, err := save(t.Context())
	if err != nil {
		t.Fatal(err)
	}

	all, err := p.List(t.Context())
	if err != nil || len(all) != 1 || all[0] != f {
		t.Fatalf("List() = %+v, %v; want %+v", all, err, f)
	}

	var read bytes.Buffer
	if err := p.Fetch(t.Context(), f.Name, &read); err != nil || !bytes.Equal(read.Bytes(), state) {
		t.Errorf("read %d bytes (error: %v), want %d bytes", read.Len(), err, len(state))
	}
}

// Errors identify the missing bucket or file.
func TestS3_Missing(t *testing.T) {
	url := strings.Replace(start(t, new(atomic.Bool)), "s3://backups", "s3://nowhere", 1)
	store, err := s3backup.Open(url)
	if err != nil {
		t.Fatal(err)
	}
	p := backup.New(store)
	if _, err := p.List(t.Context()); err == nil || !strings.Contains(err.Error(), "bucket") {
		t.Errorf("List() = %v, want an error that mentions the bucket", err)
	}
	if err := p.Fetch(t.Context(), "c-1.stave", io.Discard); err == nil {
		t.Error("reading a missing file succeeded")
	}
}
