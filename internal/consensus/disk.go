package consensus

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"

	"github.com/hashicorp/raft"

	"github.com/stavedb/stave/internal/consensus/raftlog"
	"github.com/stavedb/stave/internal/consensus/raftsnap"
)

// openStores opens the directory's log store, stable store and snapshot store.
func (r *Replica) openStores() error {
	snaps, err := raftsnap.Open(filepath.Join(r.cfg.Dir, snapshotDir), r.log, raftLogger(r.log))
	if err != nil {
		return err
	}

	stores, err := raftlog.Open(raftlog.Config{
		Dir: filepath.Join(r.cfg.Dir, logDir), Verify: r.cfg.Verify, Logger: r.log,
		Faults: r.cfg.Faults, AllowPending: true, OnAppend: r.cfg.OnAppend,
		OnFault: func(f *raftlog.Fault) {
			if f == nil {
				r.log.Info("disk recovered")
				r.terms.allow(blockerDisk)
				return
			}
			r.log.Warn("disk fault; this replica cannot be leader", "fault", f.String())
			r.terms.forbid(blockerDisk)
		},
		OnFatal: func(err error) { r.Fail(fmt.Errorf("disk: %w", err)) },
	})
	if errors.Is(err, raftlog.ErrLost) {
		return r.forgottenError(err.Error())
	}
	if err != nil {
		return fmt.Errorf("open log: %w", err)
	}

	r.stores = stores // closed with the replica
	r.snaps = snaps
	return snaps.Choose(stores)
}

// closeStores closes the log of a stopped replica. A failed last write is not reported if the replica has
// already stopped with an error, or if the directory is gone.
func (r *Replica) closeStores() error {
	err := r.stores.Close()
	expected := !errors.Is(r.Err(), ErrClosed) || errors.Is(err, fs.ErrNotExist)
	if expected && errors.Is(err, raftlog.ErrEndNotRecorded) {
		return nil
	}
	return err
}

// scan calls f for each log entry that follows the newest snapshot.
func (r *Replica) scan(f func(*raft.Log) error) error {
	from, _ := r.snaps.Newest()
	if err := r.stores.Scan(from+1, f); err != nil {
		return fmt.Errorf("read log: %w", err)
	}
	return nil
}

// lastIndex returns the index of the last entry that this replica has, in its log or snapshot.
func (r *Replica) lastIndex() uint64 {
	last, _ := r.stores.LastIndex() // served from memory; never fails
	end, _ := r.snaps.Newest()
	return max(last, end)
}

// markStarted records in the identity file that the directory contains a log. It does nothing if
// the last index is 0.
func (r *Replica) markStarted(last uint64) error {
	return r.dir.change(func(id *identity) {
		if last > 0 {
			id.Started = true
		}
	})
}

// checkStarted returns an error if the directory once contained a log but has lost the log, the
// term or the vote.
func (r *Replica) checkStarted() error {
	if !r.dir.identity().Started {
		return nil
	}

	index, term := r.snaps.Newest()
	last, err := r.stores.LastIndex()
	if err != nil {
		return fmt.Errorf("read last log index: %w", err)
	}
	if last == 0 && index == 0 {
		return r.forgottenError("the log and all snapshots are missing")
	}
	if last > 0 {
		l, err := r.stores.Get(last)
		if err != nil {
			return fmt.Errorf("read last log entry: %w", err)
		}
		term = max(term, l.Term)
	}

	// A replica that lost its term and vote could vote twice in one term.
	current, err := r.storedTerm()
	if err != nil {
		return err
	}
	if current < term {
		return r.forgottenError(fmt.Sprintf("the stable store has term %d, but the log or snapshot has term %d", current,
			term))
	}
	return nil
}

const termKey = "CurrentTerm" // the key that hashicorp/raft uses

// storedTerm returns the term in the stable store, or 0 if there is none.
func (r *Replica) storedTerm() (uint64, error) {
	term, err := r.stores.Stable().GetUint64([]byte(termKey))
	if err != nil && err.Error() != "not found" { // hashicorp/raft also matches this error by its message
		return 0, fmt.Errorf("read current term: %w", err)
	}
	return term, nil
}

// forgottenError returns the error for a directory that has lost acknowledged data.
func (r *Replica) forgottenError(what string) error {
	return fmt.Errorf("%w: %s: %s, but node %s has already participated with this directory; "+
		"a voter that has lost acknowledged state can cause data loss",
		ErrCorrupt, r.cfg.Dir, what, r.cfg.ID)
}
