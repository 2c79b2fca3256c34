package tabletserver

import (
	"context"
	"fmt"
	"regexp"
	"strconv"
	"strings"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/codec"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/tablet"
	"github.com/stavedb/stave/tablet/replog"
)

// KeyedRow returns a row that can be resharded. The bucket key of its table must be the first column, of type INT. A
// second column may be a partition key of type STRING.
func KeyedRow(key int32, value string) string { return fmt.Sprintf("%d/%s", key, value) }

// KeyOf returns the key of a result of KeyedRow.
func KeyOf(row string) (int32, error) {
	text, _, _ := strings.Cut(row, "/")
	key, err := strconv.ParseInt(text, 10, 32)
	if err != nil {
		return 0, fmt.Errorf("row %q has no key", row)
	}
	return int32(key), nil
}

// Columns implements tablet.Resharder.
func (s *Store) Columns(source tablet.Replica, row []byte) ([]routing.Value, error) {
	if s.faults != nil {
		if err := s.faults.block(context.Background(), StalledReshard); err != nil {
			return nil, err
		}
	}

	key, err := KeyOf(string(row))
	if err != nil {
		return nil, err
	}
	return []routing.Value{routing.Int(key), routing.String(source.Partition)}, nil
}

// ReadState implements tablet.Resharder.
func (s *Store) ReadState(
	ctx context.Context, source tablet.Replica, emit func(row []byte) error,
) (catalog.LogOffset, error) {
	if err := s.before(ctx, OpServeState, source.Bucket); err != nil {
		return 0, err
	}

	state := s.state(source.Bucket)
	for _, row := range rowsOf(state) {
		if err := emit(row); err != nil {
			return 0, err
		}
	}
	return catalog.LogOffset(len(state)), nil
}

func rowsOf(records []replog.Record) (rows [][]byte) {
	for _, r := range records {
		if !isMarker(r) {
			rows = append(rows, r.Data)
		}
	}
	return rows
}

// ReadRows implements tablet.Copier.
func (pushStore) ReadRows(
	log tablet.Log, from, end catalog.LogOffset, maxBytes int,
) (rows [][]byte, next catalog.LogOffset, err error) {
	next = from
	size := 0
	for next < end && size < maxBytes {
		var records []replog.Record
		if err := readInto(&records)(log, next, end); err != nil {
			return nil, 0, err
		}
		if len(records) == 0 {
			break
		}

		for _, row := range rowsOf(records) {
			rows = append(rows, row)
			size += len(row)
		}
		next += catalog.LogOffset(len(records))
	}
	return rows, next, nil
}

// SendCopy implements tablet.Copier.
func (s pushStore) SendCopy(ctx context.Context, addr string, batch tablet.CopyBatch) error {
	request, err := codec.Marshal(&batch)
	if err != nil {
		return err
	}
	_, err = s.Transport(ctx, addr, CopyPath, request)
	return err
}

var numberedRow = regexp.MustCompile(`\d/\d`)

// mayHaveBatch reports whether a peer's request may have rows of a reshard. The requests of package replog are opaque,
// but only its batches contain rows.
func mayHaveBatch(path string, request []byte) bool {
	fetchHasRows := path == FetchPath && numberedRow.Match(request)
	return path == CopyPath || fetchHasRows
}

// serveCopy serves the request of SendCopy.
func (p *pusher) serveCopy(ctx context.Context, request []byte) error {
	var batch tablet.CopyBatch
	if err := codec.Unmarshal(request, &batch); err != nil {
		return err
	}
	return p.server.AppendCopy(ctx, batch, appendRows(batch.Rows))
}
