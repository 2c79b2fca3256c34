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

func (copyingStore) ReadRows(
	log tablet.Log, from, end catalog.LogOffset, maxBytes int,
) (rows [][]byte, next catalog.LogOffset, err error) {
	records, err := unwrap(log).readInCallback(from, end, maxBytes)
	if err != nil {
		return nil, 0, err
	}

	for _, r := range records {
		if isMarker := len(r.Data) == 0; !isMarker {
			rows = append(rows, r.Data)
		}
	}
	return rows, from + catalog.LogOffset(len(records)), nil
}

func (s copyingStore) SendCopy(ctx context.Context, addr string, batch tablet.CopyBatch) error {
	data, err := codec.Marshal(&request{Copy: &batch})
	if err != nil {
		return err
	}
	data, err = s.Fetch(ctx, addr, data)
	if err != nil {
		return err
	}

	var res response
	if err := codec.Unmarshal(data, &res); err != nil {
		return fmt.Errorf("invalid response to a copy: %w", err)
	}
	if res.CopyError != "" {
		return routing.ParseError(res.CopyError)
	}
	return nil
}

// serveCopy appends a batch. Its error is part of the response, because a transport need not keep the code.
func (s *Server) serveCopy(ctx context.Context, batch *tablet.CopyBatch) ([]byte, error) {
	var res response
	if err := s.appendCopy(ctx, batch); err != nil {
		res.CopyError = routing.FormatError(err)
	}
	return codec.Marshal(&res)
}

func (s *Server) appendCopy(ctx context.Context, batch *tablet.CopyBatch) error {
	if err := s.checkRows(batch.Rows); err != nil {
		return err
	}

	release, err := s.claimSpace(batch.Rows)
	if err != nil {
		return err
	}
	defer release()

	err = s.tablet.AppendCopy(ctx, *batch, func(log tablet.Log, epoch catalog.LeaderEpoch) error {
		records := make([]Record, len(batch.Rows))
		for i, row := range batch.Rows {
			records[i] = Record{Epoch: epoch, Data: row}
		}
		return unwrap(log).appendInCallback(records)
	})
	if err != nil {
		return err
	}

	// The copy must not outrun the derived state, or the first read after the commit would wait for all rows.
	if _, err := s.CatchUpReplica(ctx, batch.Target.Bucket); !errors.Is(err, errNoApplier) {
		return err
	}
	return nil
}
