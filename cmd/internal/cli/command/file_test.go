package command

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
)

// WriteFile replaces only regular files. It writes directly to a pipe, follows a symbolic link, and
// rejects a directory.
func TestWriteFile_NonRegularFile(t *testing.T) {
	dir := t.TempDir()
	pipe := filepath.Join(dir, "pipe")
	link := filepath.Join(dir, "link")
	file := filepath.Join(dir, "file")
	hello := func(w io.Writer) error {
		_, err := io.WriteString(w, "hello")
		return err
	}

	if err := syscall.Mkfifo(pipe, 0o600); err != nil {
		t.Fatal(err)
	}

	r, err := os.OpenFile(pipe, os.O_RDWR, 0) // O_RDONLY would block until there is a writer
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()

	if err := WriteFile(pipe, hello); err != nil {
		t.Error(err)
	}
	if at, err := os.Stat(pipe); err != nil || at.Mode()&os.ModeNamedPipe == 0 {
		t.Fatalf("the pipe was replaced: mode = %v, error = %v", at.Mode(), err)
	}

	got := make([]byte, 5)
	if _, err := io.ReadFull(r, got); err != nil || string(got) != "hello" {
		t.Errorf("read unexpected content %q with error %v", got, err)
	}

	if err := os.WriteFile(file, []byte("old"), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Symlink(file, link); err != nil {
		t.Fatal(err)
	}
	if err := WriteFile(link, hello); err != nil {
		t.Error(err)
	}

	if got, err := os.ReadFile(file); err != nil || string(got) != "hello" {
		t.Errorf("the link target contains %q with error %v, want hello", got, err)
	}
	if err := WriteFile(dir, hello); err == nil {
		t.Error("writeFile on a directory succeeded, want an error")
	}
	if left, err := os.ReadDir(dir); err != nil || len(left) != 3 {
		t.Errorf("directory contains %v with error %v, want 3 entries and no temporary files", left, err)
	}
}

// A slow reader of standard output still receives all data, and does not block the stream from the
// cluster.
func TestWriteOut_SlowReader(t *testing.T) { synctest.Test(t, testPausedReader) }

func testPausedReader(t *testing.T) {
	r, w := io.Pipe()
	inv := &Invocation{Stdout: w}
	taken := make(chan struct{})
	ended := make(chan error, 1)
	part := strings.Repeat("x", 1<<16)
	go func() {
		ended <- inv.WriteOut(func(w io.Writer) error {
			defer close(taken)
			for range 100 {
				if _, err := io.WriteString(w, part); err != nil {
					return err
				}
			}
			return nil
		})
		_ = w.Close()
	}()

	<-taken // nothing has read the output yet
	got, err := io.ReadAll(r)
	if err != nil || string(got) != strings.Repeat(part, 100) {
		t.Errorf("received %d bytes with error %v, want all data", len(got), err)
	}
	if err := <-ended; err != nil {
		t.Error(err)
	}

	_ = r.Close()
	if err := inv.WriteOut(func(w io.Writer) error { _, err := io.WriteString(w, "x"); return err }); err == nil {
		t.Error("writing succeeded after the reader was closed, want an error")
	}
}

// A reader that makes progress holds back the writer.
func TestWriteOut_LimitsBufferedOutput(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, w := io.Pipe()
		part := make([]byte, 1<<16)
		var written atomic.Int64
		go func() {
			w.CloseWithError((&Invocation{Stdout: w}).WriteOut(func(w io.Writer) error {
				for range 200 {
					n, _ := w.Write(part)
					written.Add(int64(n))
				}
				return nil
			}))
		}()

		for read := int64(0); ; read += int64(len(part)) {
			time.Sleep(100 * time.Millisecond)
			if held := written.Load() - read; held > 2*maxQueuedOutput {
				t.Errorf("%d bytes are buffered, want at most %d", held, 2*maxQueuedOutput)
			}
			if _, err := io.ReadFull(r, make([]byte, len(part))); err != nil {
				return
			}
		}
	})
}

// A written file survives a power loss.
func TestWriteFile_PowerLoss(t *testing.T) {
	if err := cluster.CanLosePower(); err != nil {
		t.Skip(err)
	}

	disk, err := cluster.NewImage(t.TempDir(), 16)
	if err != nil {
		t.Fatal(err)
	}
	defer disk.Unmount() // the directory is temporary

	path := filepath.Join(disk.Dir, "left.stave")
	if err := WriteFile(path, func(w io.Writer) error {
		_, err := io.WriteString(w, "state")
		return err
	}); err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(disk.LosePower(), disk.Unmount(), disk.Mount()); err != nil {
		t.Fatal(err)
	}

	if got, err := os.ReadFile(path); err != nil || string(got) != "state" {
		t.Errorf("read unexpected content %q with error %v", got, err)
	}
}
