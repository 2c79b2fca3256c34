package replog

import (
	"context"
	"errors"
	"fmt"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/codec"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/tablet"
)

// copyingStore implements tablet.Copier for a Store that is a tablet.Resharder. Batches travel through Store.Fetch.
type copyingStore struct {
	adaptedStore
	tablet.Resharder
}

func (copyingStore) ReadRecords(
	log tablet.Log,
	from, end catalog.LogOffset,
	maxBytes int,
) ([]tablet.CopyRecord, error) {
	records, err := unwrap(log).readInCallback(from, end, maxBytes)
	if err != nil {
		return nil, err
	}

	copies := make([]tablet.CopyRecord, len(records))
	for i, r := range records {
		copies[i] = tablet.CopyRecord{Row: r.Data, Note: r.Note}
	}
	return copies, nil
}

func (s copyingStore) SendCopy(ctx context.Context, addr string, batch tablet.CopyBatch) (catalog.LogOffset, error) {
	data, err := codec.Marshal(&request{Copy: &batch})
	if err != nil {
		return 0, err
	}
	data, err = s.Fetch(ctx, addr, data)
	if err != nil {
		return 0, err
	}

	var res response
	if err := codec.Unmarshal(data, &res); err != nil {
		return 0, fmt.Errorf("invalid response to a copy: %w", err)
	}
	if res.CopyError != "" {
		return 0, routing.ParseError(res.CopyError)
	}
	return res.CopyEnd, nil
}

// CheckRows rejects rows whose keys do not lead to the bucket of req; see [tablet.Server.CheckRows]. The store must be a
// [tablet.Resharder].
func (s *Server) CheckRows(ctx context.Context, req routing.Request, rows ...[]byte) error {
	return s.tablet.CheckRows(ctx, req, rows...)
}

// serveCopy appends a batch. Its error is part of the response, because a transport need not keep the code.
func (s *Server) serveCopy(ctx context.Context, batch *tablet.CopyBatch) ([]byte, error) {
	end, err := s.appendCopy(ctx, batch)
	if err != nil {
		return codec.Marshal(&response{CopyError: routing.FormatError(err)})
	}
	return codec.Marshal(&response{CopyEnd: end})
}

func (s *Server) appendCopy(ctx context.Context, batch *tablet.CopyBatch) (catalog.LogOffset, error) {
	if err := s.validateRows(batch.Rows); err != nil {
		return 0, err
	}

	release, err := s.claimSpace(batch.Rows)
	if err != nil {
		return 0, err
	}
	defer release()

	end, err := s.tablet.AppendCopy(ctx, *batch, writeCopies)
	if err != nil {
		return 0, err
	}

	// The copy must not outrun the derived state, or the first read after the commit would wait for all rows.
	if _, err := s.CatchUpReplica(ctx, batch.Target.Bucket); !errors.Is(err, errNoApplier) {
		return end, err
	}
	return end, nil
}

func writeCopies(log tablet.Log, epoch catalog.LeaderEpoch, copies []tablet.CopyRecord) error {
	records := make([]Record, len(copies))
	for i, c := range copies {
		records[i] = Record{Epoch: epoch, Data: c.Row, Note: c.Note}
	}
	return unwrap(log).appendInCallback(records)
}
