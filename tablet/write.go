package tablet

import (
	"fmt"

	"github.com/stavedb/stave/catalog"
)

// The application appends records in a callback. Its mistakes are not the disk's, so they cost neither the replica nor
// its leadership: the records are removed again, and the caller gets the error. Only the methods of Log report damage.

// expectation describes the records that a callback must append.
type expectation struct {
	epoch catalog.LeaderEpoch
	// maxEnd is the highest end that the log may have afterward.
	maxEnd catalog.LogOffset
}

// write appends records with f. If it returns a rejection, the log is as it was before. If it returns a failure, the
// replica is offline, and may have some of the records. The caller must have exclusive access.
func (l *localLog) write(f func(Log) error, want expectation) (rejection, failure error) {
	// Records that the Server does not know of would shift the offsets of the new ones.
	if end := l.store.End(); end != l.end {
		return nil, l.owner.fail("append to", fmt.Errorf(
			"Log.End is %d, want %d; the log was written outside of a callback", end, l.end))
	}

	isAccepted := false
	defer func() { // also after a panic
		if !isAccepted && failure == nil {
			failure = l.undoWrite()
		}
	}()

	if err := runCallback(func() error { return f(l.original) }); err != nil {
		return err, nil
	}
	if err := l.checkIO(); err != nil {
		return nil, err
	}

	end := l.store.End()
	if end <= l.end {
		return invalidArgument("the callback appended no record at offset %d of %s", l.end, l.id), nil
	}
	if end > want.maxEnd {
		return invalidArgument("the callback appended up to offset %d of %s, want at most %d", end, l.id, want.maxEnd), nil
	}

	epoch, err := l.store.EpochAt(end - 1)
	if err != nil {
		return nil, l.owner.fail("append to", err)
	}
	if epoch != want.epoch {
		return invalidArgument("the callback stored leader epoch %d in %s, want %d", epoch, l.id, want.epoch), nil
	}

	isAccepted = true
	l.end = end
	l.lastEpoch = epoch
	l.owner.observeBounds(l.bounds)
	return nil, nil
}

// checkIO takes the replica offline if a write has failed in the last callback. The caller must have exclusive access.
func (l *localLog) checkIO() error {
	if err := l.store.TakeIOError(); err != nil {
		return l.owner.fail("append to", err)
	}
	return nil
}

// undoWrite durably removes what a callback has appended, so that not even a crash can bring it back. No follower has
// seen those records. The caller must have exclusive access.
func (l *localLog) undoWrite() error {
	if err := l.checkIO(); err != nil {
		return err
	}

	end := l.store.End()
	if end == l.end {
		return nil
	}
	if end < l.end {
		return l.owner.fail("append to", fmt.Errorf("Log.End went from %d to %d", l.end, end))
	}

	if err := l.store.Truncate(l.end); err != nil {
		return l.owner.fail("truncate", err)
	}
	if err := l.store.Sync(); err != nil {
		return l.owner.fail("sync", err)
	}
	return l.reloadSynced(l.end)
}

func invalidArgument(format string, args ...any) error {
	return &catalog.Error{Code: catalog.ErrInvalidArgument, Message: fmt.Sprintf(format, args...)}
}
