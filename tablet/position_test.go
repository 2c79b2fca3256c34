package tablet

import (
	"errors"
	"testing"

	"github.com/stavedb/stave/catalog"
)

func at(offset catalog.LogOffset, epoch catalog.LeaderEpoch) catalog.LogPosition {
	return catalog.LogPosition{Offset: offset, Epoch: epoch}
}

func TestRead_ChecksPosition(t *testing.T) {
	type check struct {
		start      catalog.LogOffset
		from       catalog.LogPosition
		wantFirst  catalog.LogOffset // the start of the range that is read, or -1
		wantErr    error
		wantResume *catalog.LogPosition
	}
	const outOfRange = catalog.ErrLogOffsetOutOfRange

	// The epochs are 1 1 3 3 5 5, and the last record is not committed.
	cases := map[string]check{
		"start":                {from: at(0, 0)},
		"within an epoch":      {from: at(1, 1), wantFirst: 1},
		"end of an epoch":      {from: at(4, 3), wantFirst: 4},
		"end":                  {from: at(5, 5), wantFirst: -1},
		"only an offset":       {from: catalog.AtOffset(3), wantFirst: 3},
		"first offset":         {start: 2, from: catalog.AtOffset(FirstOffset), wantFirst: 2},
		"trimmed start":        {start: 2, from: at(2, 1), wantFirst: 2},
		"trimmed":              {start: 2, from: at(1, 1), wantErr: outOfRange},
		"offset after the end": {from: catalog.AtOffset(6), wantErr: outOfRange},

		"epoch was cut short":    {from: at(3, 1), wantResume: new(at(2, 1))},
		"cut short at the end":   {from: at(5, 3), wantResume: new(at(4, 3))},
		"after the end":          {from: at(9, 3), wantResume: new(at(4, 3))},
		"after uncommitted rows": {from: at(9, 5), wantResume: new(at(5, 5))},
		"epoch is missing":       {from: at(4, 2), wantResume: new(at(0, 0))},
		"epoch starts later":     {from: at(1, 3), wantResume: new(at(0, 0))},
		"epoch is trimmed":       {start: 2, from: at(3, 1), wantResume: new(catalog.AtOffset(2))},
	}
	isolateEach(t, Config{}, cases, func(t *testing.T, s *isolated, c check) {
		s.stored.start = c.start
		s.stored.records = epochs{1, 1, 3, 3}[c.start:]
		s.leadInSync()
		s.startAppend(1)

		first := catalog.LogOffset(-1)
		err := s.Read(t.Context(), testRequest, c.from, func(_ Log, from, _ catalog.LogOffset) error {
			first = from
			return nil
		})

		diverged, hasDiverged := errors.AsType[*DivergedError](err)
		wantEqual(t, "has diverged", hasDiverged, c.wantResume != nil)
		if hasDiverged {
			wantError(t, err, outOfRange)
			wantEqual(t, "error", *diverged, DivergedError{Bucket: testBucket, Position: c.from, Resume: *c.wantResume})
			return
		}

		wantError(t, err, c.wantErr)
		if err == nil {
			wantEqual(t, "first offset", first, c.wantFirst)
		}
	})
}

func TestTrim_NeedsPositionThatLogHas(t *testing.T) {
	type trim struct {
		before    catalog.LogPosition
		wantStart catalog.LogOffset
		wantErr   error
	}
	cases := map[string]trim{
		"current":          {at(3, 3), 3, nil},
		"end":              {at(4, 3), 3, nil},
		"outdated":         {at(3, 1), 0, catalog.ErrLogOffsetOutOfRange},
		"beyond a replica": {at(5, 3), 0, nil},
	}
	isolateEach(t, Config{}, cases, func(t *testing.T, s *isolated, c trim) {
		s.stored.records = epochs{1, 1, 3, 3, 3}
		s.follow(4)
		wantError(t, s.Trim(t.Context(), testBucket, c.before), c.wantErr)
		wantEqual(t, "start", s.stored.Start(), c.wantStart)
	})
}
