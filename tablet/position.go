package tablet

import (
	"fmt"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/routing"
)

// FirstOffset selects the first record that has not been trimmed, as the Offset of a position to read from.
const FirstOffset catalog.LogOffset = -2

// DivergedError means that a log does not have the records before a reader's position. The log has gone back since
// they were read, for example after an accepted data loss, or because its table was dropped and restored. It wraps
// catalog.ErrLogOffsetOutOfRange.
type DivergedError struct {
	Bucket   routing.TableBucket
	Position catalog.LogPosition
	// Resume is where the reader can continue without missing a row. If the log still has records of the position's
	// epoch, that is exactly where the logs differ. Otherwise, it is the start of the log, and the reader may get rows
	// again. A reader that has kept earlier positions can try those first.
	Resume catalog.LogPosition
}

// Error names both positions.
func (e *DivergedError) Error() string {
	return fmt.Sprintf("the log of %s has gone back, and no longer has %s; continue at %s", e.Bucket, e.Position, e.Resume)
}

// Unwrap returns catalog.ErrLogOffsetOutOfRange.
func (e *DivergedError) Unwrap() error { return catalog.ErrLogOffsetOutOfRange }

// outOfRangeError adds the first offset of a log to the error for an offset that it lacks.
type outOfRangeError struct {
	error
	start catalog.LogOffset
}

func (e *outOfRangeError) Unwrap() error { return e.error }

// checkPosition returns an error unless a position is within or at the end of the given number of committed records.
// The caller must have read access.
func (l *localLog) checkPosition(p catalog.LogPosition, committed catalog.LogOffset) error {
	isBeyondEnd := p.Offset > committed
	hasEpoch := p.Epoch != catalog.UnknownEpoch
	if p.Offset < l.start || (isBeyondEnd && !hasEpoch) {
		message := fmt.Sprintf("offset %d of %s is not in the log, whose committed rows have offsets %d to %d",
			p.Offset, l.id, l.start, committed)
		return &outOfRangeError{&catalog.Error{Code: catalog.ErrLogOffsetOutOfRange, Message: message}, l.start}
	}
	if isBeyondEnd {
		return l.divergence(p, committed)
	}

	// A reader at the start of the log cannot miss any of its records.
	if !hasEpoch || p.Offset == l.start {
		return nil
	}
	epoch, err := l.epochAt(p.Offset - 1)
	if err != nil || epoch == p.Epoch {
		return err
	}
	return l.divergence(p, committed)
}

// divergence returns the DivergedError for a position that is not in the log. The caller must have read access.
func (l *localLog) divergence(p catalog.LogPosition, committed catalog.LogOffset) error {
	epoch, end, err := l.endOfEpoch(p.Epoch)
	if err != nil {
		return err
	}

	// One leader wrote all records of an epoch, so both logs are equal as far as both have them. Records of an earlier
	// epoch prove nothing, because the reader's log may have lacked them.
	resume := l.start
	if epoch == p.Epoch && end < p.Offset {
		resume = min(end, committed)
	}

	position, err := l.positionAt(resume)
	if err != nil {
		return err
	}
	return &DivergedError{Bucket: l.id, Position: p, Resume: position}
}

// positionAt returns the position of an offset in the log. The caller must have read access.
func (l *localLog) positionAt(offset catalog.LogOffset) (catalog.LogPosition, error) {
	if offset == l.start {
		return catalog.AtOffset(offset), nil
	}
	epoch, err := l.epochAt(offset - 1)
	return catalog.LogPosition{Offset: offset, Epoch: epoch}, err
}

// scan calls read for the committed records from a position on. The caller must have read access.
func (l *localLog) scan(from catalog.LogPosition, committed catalog.LogOffset, read ReadFunc) error {
	if from.Offset == FirstOffset {
		from = catalog.AtOffset(l.start)
	}
	if err := l.checkPosition(from, committed); err != nil {
		return err
	}

	if from.Offset == committed {
		return nil
	}
	return l.read(read, from.Offset, committed)
}
