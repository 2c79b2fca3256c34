package consensus

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"

	"github.com/hashicorp/raft"

	"github.com/stavedb/stave/internal/consensus/raftlog"
)

// Replayed describes the log of a stopped replica.
type Replayed struct {
	// Snapshot is the index up to which everything is known to be committed: the end of the
	// newest snapshot, 0 for none. Last is the index of the last entry of the log, Term its
	// term.
	Snapshot, Last, Term uint64
}

// replayBatch is how many entries are applied together.
const replayBatch = 256

// Replay applies the directory of a stopped replica to a state machine: the newest snapshot,
// and the whole log after it, as a leader elected with this log would commit it. Replay does
// not write into the directory. It copies it below scratch, and opens and repairs the log
// there, as at a start. It returns ErrDirInUse if the replica runs. If the machine stops
// before an entry, it ends the goroutine that called Replay. Replay also ends with ctx, and
// always removes the copy.
func Replay(ctx context.Context, dir, scratch string, verify func([]byte) error, machine raft.BatchingFSM) (out Replayed, err error) {
	if _, err := os.Stat(filepath.Join(dir, logDir)); errors.Is(err, fs.ErrNotExist) {
		return out, fmt.Errorf("%s is no data directory of a node: %w", dir, err)
	}
	lock, err := raftlog.Lock(filepath.Join(dir, lockFile), os.O_RDONLY)
	if err != nil && !errors.Is(err, fs.ErrNotExist) { // a copied directory may lack the file
		return out, err
	}
	defer lock.Close() //nolint:errcheck // only read, or nil
	tmp, err := os.MkdirTemp(scratch, "stave-replay-*")
	if err != nil {
		return out, fmt.Errorf("copy %s: %w", dir, err)
	}
	defer func() { err = errors.Join(err, os.RemoveAll(tmp)) }()
	for _, name := range []string{logDir, snapshotDir} {
		err := os.CopyFS(filepath.Join(tmp, name), untilDone{ctx, os.DirFS(filepath.Join(dir, name))})
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return out, fmt.Errorf("copy %s: %w", dir, err)
		}
	}
	r := New(Config{Dir: tmp, Verify: verify, Logger: slog.New(slog.DiscardHandler)})
	err = r.openStores()
	if r.stores != nil {
		defer func() { err = errors.Join(err, r.stores.Close()) }()
	}
	if err != nil {
		return out, err
	}
	out.Snapshot, out.Term = r.snaps.newest()
	out.Last = out.Snapshot
	if err := r.stores.AlignWithSnapshot(out.Snapshot, out.Term); err != nil {
		return out, fmt.Errorf("align log with snapshot: %w", err)
	}
	if out.Snapshot > 0 {
		if err := r.snaps.restore(machine); err != nil {
			return out, err
		}
	}
	var batch []*raft.Log
	apply := func() {
		if len(batch) > 0 {
			machine.ApplyBatch(batch)
		}
		batch = nil
	}
	err = r.scan(func(l *raft.Log) error {
		out.Last, out.Term = l.Index, l.Term
		if l.Type == raft.LogCommand || l.Type == raft.LogConfiguration { // the types that raft passes to the machine
			entry := *l
			batch = append(batch, &entry)
		}
		if len(batch) == replayBatch {
			apply()
		}
		return ctx.Err()
	})
	apply()
	return out, err
}

// untilDone is a file system that opens no files after its context has ended.
type untilDone struct {
	ctx context.Context //nolint:containedctx // fs.FS has no place for it
	fs.FS
}

// Open implements fs.FS.
func (u untilDone) Open(name string) (fs.File, error) {
	if err := u.ctx.Err(); err != nil {
		return nil, err
	}
	return u.FS.Open(name)
}

// restore restores a state machine from the newest snapshot.
func (s *snapshotStore) restore(machine raft.FSM) error {
	list, err := s.List()
	if err != nil {
		return fmt.Errorf("list snapshots: %w", err)
	}
	_, content, err := s.Open(list[0].ID)
	if err != nil {
		return fmt.Errorf("open snapshot %s: %w", list[0].ID, err)
	}
	if err := machine.Restore(content); err != nil {
		return fmt.Errorf("snapshot %s: %w", list[0].ID, err)
	}
	return nil
}
