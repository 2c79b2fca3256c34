package main

import (
	"context"
	"errors"

	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/tablet"
)

// These two methods are all that 'stave reshard' needs. The tablet server copies the log, and batches, orders and
// repeats the rows.
var _ tablet.Resharder = (*store)(nil)

// Columns implements tablet.Resharder.
func (s *store) Columns(_ tablet.Replica, data []byte) ([]routing.Value, error) {
	r, err := decodeRow(data)
	if err != nil {
		return nil, err
	}
	return columnsOf("", string(r.Key)), nil // the partition is not part of the bucket key
}

// ReadState implements tablet.Resharder. Later pages can be newer than the first one. The log is copied from the offset
// of the first one, so it repeats those changes, including the deletions.
func (s *store) ReadState(
	ctx context.Context, source tablet.Replica, cursor []byte, emit func(tablet.StatePage) error,
) error {
	b, err := s.find(source.Bucket)
	if err != nil {
		return err
	}

	// A recent offset is one from which the other replicas can continue.
	server := s.server.Load()
	if server == nil {
		return errors.New("the server is starting")
	}
	if _, err := server.CatchUpReplica(ctx, source.Bucket); err != nil {
		return err
	}

	err = b.emitRows(cursor, emit)
	if errors.Is(err, errDamaged) { // without a report, every attempt would fail on the same replica
		server.ReportDamage(source.Bucket, err)
	}
	return err
}

// emitRows emits the current rows whose keys are greater than the cursor.
func (b *bucket) emitRows(cursor []byte, emit func(tablet.StatePage) error) error {
	if _, err := b.saveRecent(); err != nil {
		return err
	}

	return forEachPage(cursor, b.savedRows, func(saved copyResponse) error {
		page := tablet.StatePage{Offset: saved.Saved}
		for _, r := range saved.Rows {
			page.Rows = append(page.Rows, r.encode())
			page.Cursor = r.Key[:min(len(r.Key), tablet.MaxCursorBytes)]
		}
		return emit(page)
	})
}
