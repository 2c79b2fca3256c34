package raftsnap

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/stavedb/stave/internal/testing/testkit"
)

func TestSnapshotStore_OnlyVerifiedSnapshotReplacesOlderOnes(t *testing.T) {
	for name, tt := range map[string]struct {
		own, corrupt, loaded bool
		want                 []uint64
	}{
		"own":                   {own: true, want: []uint64{3, 2}},
		"own and corrupt":       {own: true, corrupt: true, want: []uint64{2, 1}},
		"received":              {loaded: true, want: []uint64{3, 2}},
		"received and corrupt":  {corrupt: true, want: []uint64{2, 1}},
		"received and rejected": {want: []uint64{2, 1}},
	} {
		t.Run(name, func(t *testing.T) {
			store := testkit.Must(Open(t.TempDir(), slog.New(slog.DiscardHandler), hclog.NewNullLogger()))(t)
			write := func(index uint64, own bool) raft.SnapshotSink {
				sink := testkit.Must(store.Create(1, index, 1, raft.Configuration{}, 0, nil))(t)
				sink.(*snapshotSink).own = own
				testkit.Must(sink.Write(make([]byte, 64<<10)))(t)
				return sink
			}
			testkit.NoError(t, write(1, true).Close())
			testkit.NoError(t, write(2, true).Close())

			sink := write(3, tt.own)
			if tt.corrupt {
				content := filepath.Join(store.pathOf(sink.ID())+unfinished, contentFile)
				testkit.NoError(t, os.WriteFile(content, slices.Repeat([]byte{1}, 64<<10), 0o600))
			}
			if err := sink.Close(); (err != nil) != tt.corrupt {
				t.Errorf("Close = %v, want an error: %t", err, tt.corrupt)
			}
			testkit.NoError(t, store.FinishInstall(tt.loaded))

			var got []uint64
			for _, f := range testkit.Must(store.find())(t) {
				got = append(got, f.index)
			}
			if newest, _ := store.Newest(); !slices.Equal(got, tt.want) || newest != tt.want[0] {
				t.Errorf("snapshots = %v, newest = %d, want %v", got, newest, tt.want)
			}
		})
	}
}

// A snapshot that does not fit on the disk must not leave files behind, because those files would
// keep the disk full.
func TestSnapshotStore_DiskFull(t *testing.T) {
	if _, err := os.Stat("/dev/full"); err != nil {
		t.Skip(err) // available only on Linux
	}

	synctest.Test(t, func(t *testing.T) {
		s, err := Open(t.TempDir(), slog.New(slog.DiscardHandler), hclog.NewNullLogger())
		if err != nil {
			t.Fatal(err)
		}

		dir := s.pathOf(fmt.Sprintf("1-5-%d", time.Now().UnixMilli())) + unfinished // the bubble's clock does not advance
		if err := errors.Join(os.Mkdir(dir, 0o700), os.Symlink("/dev/full", filepath.Join(dir, contentFile))); err != nil {
			t.Fatal(err)
		}

		sink, err := s.Create(1, 5, 1, raft.Configuration{}, 1, nil)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := sink.Write(make([]byte, 1<<20)); !errors.Is(err, syscall.ENOSPC) {
			t.Errorf("write: %v", err)
		}
		if err := sink.Cancel(); err != nil {
			t.Errorf("cancel: %v", err)
		}

		if _, err := os.Stat(dir); !errors.Is(err, os.ErrNotExist) {
			t.Errorf("%s still exists: %v", dir, err)
		}
	})
}

// A large snapshot is synced while it is written, and a failed sync fails the snapshot.
func TestSnapshotStore_SyncsWhileWriting(t *testing.T) {
	s, err := Open(t.TempDir(), slog.New(slog.DiscardHandler), hclog.NewNullLogger())
	if err != nil {
		t.Fatal(err)
	}

	sink, err := s.Create(1, 5, 1, raft.Configuration{}, 1, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer sink.Cancel() // only closes the file

	if _, err := sink.Write(make([]byte, syncBytes.Get())); err != nil {
		t.Fatal(err)
	}

	// Once its path is gone, the file can still be written, but it cannot be opened for a sync.
	if err := os.Remove(filepath.Join(s.pathOf(sink.ID())+unfinished, contentFile)); err != nil {
		t.Fatal(err)
	}
	if _, err := sink.Write(make([]byte, syncBytes.Get()-1)); err != nil {
		t.Errorf("write before the next sync: %v", err)
	}
	if _, err := sink.Write([]byte{0}); !errors.Is(err, os.ErrNotExist) || s.WriteError() == nil {
		t.Errorf("write at the next sync returned %v, want a recorded error", err)
	}
}
