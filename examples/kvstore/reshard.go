package main

import (
	"context"
	"errors"

	"github.com/stavedb/stave/catalog"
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
	_ context.Context, source tablet.Replica, emit func([]byte) error,
) (catalog.LogOffset, error) {
	b, err := s.find(source.Bucket)
	if err != nil {
		return 0, err
	}

	next, err := forEachPage(b.savedRows, func(page copyResponse) error {
		for _, r := range page.Rows {
			if err := emit(r.encode()); err != nil {
				return err
			}
		}
		return nil
	})

	// Without a report, every attempt would fail on the same replica.
	if server := s.server.Load(); server != nil && errors.Is(err, errDamaged) {
		server.ReportDamage(source.Bucket, err)
	}
	return next, err
}
