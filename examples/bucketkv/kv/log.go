package kv

import (
	"context"
	"fmt"
	"slices"

	"google.golang.org/grpc"

	"github.com/stavedb/stave/catalog"
	pb "github.com/stavedb/stave/examples/bucketkv/v1"
	"github.com/stavedb/stave/routing"
)

// maxLogRead is the maximum number of bytes that one log read returns. A read exceeds this limit
// only if it returns a single larger row.
const maxLogRead = 1 << 20

type logService struct {
	pb.UnimplementedBucketLogServer
	service
}

// ReadLog implements pb.BucketLogServer.
func (v logService) ReadLog(_ context.Context, r *pb.ReadLogRequest) (*pb.ReadLogResponse, error) {
	f, err := v.ledFile(r.GetBucket())
	if err != nil {
		return nil, err
	}

	from := f.resumeAt(catalog.LogPosition{
		Offset: catalog.LogOffset(r.GetOffset()), Epoch: catalog.LeaderEpoch(r.GetRecordEpoch()),
	})
	rows, end, err := f.readLog(int64(from.Offset))
	if err != nil {
		return nil, statusError(err)
	}
	return &pb.ReadLogResponse{Rows: rows, End: end, Offset: int64(from.Offset), RecordEpoch: int32(from.Epoch)}, nil
}

// logEnd returns the position after the last record. The caller holds b.mu.
func (b *bucketFile) logEnd() catalog.LogPosition {
	n := len(b.epochs)
	if n == 0 {
		return catalog.LogPosition{}
	}
	return catalog.LogPosition{Offset: catalog.LogOffset(n), Epoch: b.epochs[n-1]}
}

// resumeAt returns p if the log has that position. Otherwise, it returns a position up to which the
// log is known to equal the one that p came from. One leader wrote all records of an epoch, so two
// logs that have any of them agree up to the end of the shorter one. Nothing is known about other
// logs.
func (b *bucketFile) resumeAt(p catalog.LogPosition) catalog.LogPosition {
	b.mu.RLock()
	defer b.mu.RUnlock()

	first, hasEpoch := slices.BinarySearch(b.epochs, p.Epoch)
	if !hasEpoch || p.Offset <= catalog.LogOffset(first) {
		return catalog.LogPosition{}
	}

	epochEnd, _ := slices.BinarySearch(b.epochs, p.Epoch+1)
	return catalog.LogPosition{Offset: min(p.Offset, catalog.LogOffset(epochEnd)), Epoch: p.Epoch}
}

// readLog returns rows starting at the given offset, along with the log end offset. All returned rows
// are on disk.
func (b *bucketFile) readLog(from int64) ([]*pb.Row, int64, error) {
	b.mu.RLock()
	defer b.mu.RUnlock()

	end := int64(len(b.positions))
	switch {
	case b.err != nil:
		return nil, 0, b.err
	case from < 0 || from > end:
		return nil, 0, &catalog.Error{
			Code: catalog.ErrLogOffsetOutOfRange, Message: fmt.Sprintf("log offset %d is not in 0..%d", from, end),
		}
	case from == end:
		return nil, end, nil
	}

	to := from + 1
	for to < end && b.position(to+1)-b.positions[from] <= maxLogRead {
		to++
	}

	raw := make([]byte, b.position(to)-b.positions[from])
	if _, err := b.file.ReadAt(raw, b.positions[from]); err != nil {
		return nil, 0, fmt.Errorf("%w: %w", catalog.ErrStorage, err)
	}

	rows := make([]*pb.Row, 0, to-from)
	for len(raw) > 0 {
		n, key, r := decodeRecord(raw)
		if n == 0 {
			return nil, 0, fmt.Errorf("%w: the row at log offset %d is corrupt", catalog.ErrStorage, from+int64(len(rows)))
		}
		rows = append(rows, rowToProto(key, r))
		raw = raw[n:]
	}
	return rows, end, nil
}

// position returns the file position of the row at a log offset. For the log end offset, it returns
// the position at which the next row will be written.
func (b *bucketFile) position(offset int64) int64 {
	if offset == int64(len(b.positions)) {
		return b.size
	}
	return b.positions[offset]
}

// ReadLog calls f for each row in a bucket's log after a position, and returns the position at which
// to resume. If the log has gone back and no longer has the position, ReadLog continues from an
// earlier one, so it may repeat rows but never skips any. It stops at the log end offset that the
// first response reports. The partition p must come from a layout of the table. ReadLog calls the
// bucket's leader without retries. After an error, all rows before the returned position have been
// delivered, and the caller can resume there with a new layout.
func (t *Table) ReadLog(
	ctx context.Context, table catalog.TableID, p *routing.LayoutPartition, bucket int32, from catalog.LogPosition,
	f func(offset int64, r *pb.Row) error,
) (catalog.LogPosition, error) {
	route := routing.Route{Table: table, Partition: p.ID, Bucket: bucket, Count: p.Count, In: p}
	conn, err := t.conn(route.Addr())
	if err != nil {
		return from, err
	}

	end := int64(-1) // unknown until the first response
	for {
		req := &pb.ReadLogRequest{Bucket: bucketOf(&route), Offset: int64(from.Offset), RecordEpoch: int32(from.Epoch)}
		got, err := pb.NewBucketLogClient(conn).ReadLog(ctx, req, grpc.MaxCallRecvMsgSize(2*maxRow))
		if err != nil {
			return from, errorOf(err)
		}

		from = catalog.LogPosition{
			Offset: catalog.LogOffset(got.GetOffset()),
			Epoch:  catalog.LeaderEpoch(got.GetRecordEpoch()),
		}
		for _, r := range got.GetRows() {
			if err := f(int64(from.Offset), r); err != nil {
				return from, err
			}
			from.Offset++
			from.Epoch = catalog.LeaderEpoch(r.GetLeaderEpoch())
		}

		if end < 0 {
			end = got.GetEnd()
		}
		if int64(from.Offset) >= end || len(got.GetRows()) == 0 {
			return from, nil
		}
	}
}
