// Package replog is a reference implementation of log replication on the public API of package tablet. The
// application stores records and carries opaque messages:
//
//	ts, err := replog.Start(ctx, c, tablet.Config{ID: 1, Addr: addr, Dir: dir}, myStore)
//	defer ts.Close()
//
//	offset, err := ts.Append(ctx, req, row) // returns when the row is committed
//	next, err := ts.Read(ctx, req, 0, func(offset catalog.LogOffset, row []byte) bool { ... })
//
// Followers fetch. For each server that leads any of its buckets, a follower has one poll for instructions in flight,
// and at most one request with positions. It stops polling while 16 MiB of responses wait for its disk.
//
// This package is unstable: its API and its messages may change in any release.
package replog

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math"
	"sync"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/tablet"
)

// Server is a tablet server that copies its logs. It is the caller of the embedded server's Changes, Prepare, Apply
// and Acknowledge methods. Its methods are safe for concurrent use.
type Server struct {
	*tablet.Server
	store Store
	wg    sync.WaitGroup

	mu       sync.Mutex
	outboxes map[catalog.ServerID]*outbox // by follower
}

// Start is like [tablet.Start], with the logs in store. Config.Logs and Config.Store must be nil.
func Start(ctx context.Context, c *client.Client, cfg tablet.Config, store Store) (*Server, error) {
	if cfg.Logs != nil || cfg.Store != nil || store == nil {
		return nil, errors.New("replog: pass a store, and leave Config.Logs and Config.Store nil")
	}

	cfg.Logs = Adapt(store)
	ts, err := tablet.Start(ctx, c, cfg)
	if err != nil {
		return nil, err
	}
	return Attach(ts), nil
}

// Attach starts copying the logs of a running tablet server. It panics unless that server's Config.Logs is a result of
// [Adapt].
func Attach(ts *tablet.Server) *Server {
	logs := ts.Config().Logs.(adaptedStore)
	s := &Server{Server: ts, store: logs.Store, outboxes: map[catalog.ServerID]*outbox{}}
	s.wg.Go(s.dispatch)
	return s
}

// Close is like [tablet.Server.Close]. Keep the transport running until it returns.
func (s *Server) Close() error {
	err := s.Server.Close()
	s.wg.Wait()
	return err
}

// dispatch passes each change to the peers that it concerns, until the server stops.
func (s *Server) dispatch() {
	f := newFollower(s)
	defer f.close()

	for {
		changes, err := s.Changes(context.Background())
		if err != nil {
			return
		}
		for _, change := range changes {
			f.update(&change)
			for _, id := range change.Due {
				s.outbox(id).add(&change)
			}
		}
	}
}

// Append adds one or more rows, which must not be empty, and returns the offset of the first once they are
// committed. It copies the rows. The errors are those of [tablet.Server.Append].
func (s *Server) Append(ctx context.Context, req routing.Request, rows ...[]byte) (catalog.LogOffset, error) {
	if len(rows) == 0 {
		return 0, &catalog.Error{Code: catalog.ErrInvalidArgument, Message: "Append has 0 rows, want at least 1"}
	}

	records := make([]Record, len(rows))
	for i, row := range rows {
		if len(row) == 0 {
			return 0, &catalog.Error{
				Code: catalog.ErrInvalidArgument, Message: fmt.Sprintf("row %d is empty, want at least 1 byte", i),
			}
		}
		records[i].Data = bytes.Clone(row)
	}

	return s.Server.Append(ctx, req, func(log tablet.Log, epoch catalog.LeaderEpoch) error {
		for i := range records {
			records[i].Epoch = epoch
		}
		return unwrap(log).append(records)
	})
}

// Read calls f for each committed row of the requested bucket, starting at the given offset, until f returns false.
// It returns the offset at which to continue. Offsets increase, but can have gaps. The function f runs without any
// lock of the Server, and must not modify a row. The guarantees and errors are those of [tablet.Server.Read].
func (s *Server) Read(
	ctx context.Context, req routing.Request, from catalog.LogOffset, f func(catalog.LogOffset, []byte) bool,
) (next catalog.LogOffset, err error) {
	return scan(from, f, func(from catalog.LogOffset, read tablet.ReadFunc) error {
		return s.Server.Read(ctx, req, from, read)
	})
}

// ReadReplica is like Read, with the guarantees and errors of [tablet.Server.ReadReplica].
func (s *Server) ReadReplica(
	ctx context.Context, id routing.TableBucket, from catalog.LogOffset, f func(catalog.LogOffset, []byte) bool,
) (next catalog.LogOffset, err error) {
	return scan(from, f, func(from catalog.LogOffset, read tablet.ReadFunc) error {
		return s.Server.ReadReplica(ctx, id, from, read)
	})
}

// scan calls f for the rows that were committed when it read its first batch.
func scan(
	from catalog.LogOffset, f func(catalog.LogOffset, []byte) bool,
	readFrom func(catalog.LogOffset, tablet.ReadFunc) error,
) (catalog.LogOffset, error) {
	for last := catalog.LogOffset(math.MaxInt64); from < last; {
		var records []Record
		err := readFrom(from, func(log tablet.Log, from, end catalog.LogOffset) (err error) {
			last = min(last, end)
			records, err = unwrap(log).read(from, last, MaxMessageBytes)
			return err
		})
		if err != nil || len(records) == 0 {
			return from, err
		}

		for _, r := range records {
			offset := from
			from++
			isMarker := len(r.Data) == 0
			if !isMarker && !f(offset, r.Data) {
				return from, nil
			}
		}
	}
	return from, nil
}
