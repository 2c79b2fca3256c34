// Package pushstore tests package tablet from the outside, with a store that has its own record format and push
// replication. It relies only on the documented API.
package pushstore

import (
	"context"
	"slices"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/tablet"
)

const responseTimeout = 200 * time.Millisecond

// store is one process of a tablet server.
type store struct {
	*tablet.Server
	disk *disk
	// send and respond run a handler on a peer, later and any number of times, or never.
	send, respond func(to catalog.ServerID, handle func(peer *store))
}

// replicate pushes records until the server stops. Each bucket and follower has its own goroutine, which spawn starts.
func (s *store) replicate(ctx context.Context, spawn func(func())) {
	type stream struct {
		bucket   routing.TableBucket
		follower catalog.ServerID
	}
	streams := map[stream]chan struct{}{}
	for {
		changes, err := s.Changes(ctx)
		if err != nil {
			return
		}
		for _, change := range changes {
			for _, follower := range change.Due {
				key := stream{change.Bucket, follower}
				if streams[key] == nil {
					// The buffer remembers a change that arrives during an exchange.
					due := make(chan struct{}, 1)
					defer close(due)
					streams[key] = due
					spawn(func() {
						for range due {
							s.push(ctx, key.bucket, key.follower)
						}
					})
				}
				select {
				case streams[key] <- struct{}{}:
				default:
				}
			}
		}
	}
}

// push performs one exchange. It ignores errors, because Changes reports the follower again.
func (s *store) push(ctx context.Context, bucket routing.TableBucket, follower catalog.ServerID) {
	var records []record
	in, err := s.Prepare(ctx, bucket, follower, readInto(&records))
	if err != nil || in.Action == tablet.ActionNone {
		return
	}

	exchange, finish := context.WithTimeout(ctx, responseTimeout)
	defer finish()
	s.send(follower, func(peer *store) {
		pos, err := peer.Apply(ctx, in, func(log tablet.Log) error { return log.(*file).add(records...) })
		if err != nil {
			return
		}
		peer.respond(s.Config().ID, func(leader *store) {
			_ = leader.Acknowledge(ctx, pos)
			finish()
		})
	})
	if in.Action != tablet.ActionCommit {
		<-exchange.Done()
	}
}

// put returns when the row is committed.
func (s *store) put(ctx context.Context, req routing.Request, row int) error {
	_, err := s.Append(ctx, req, func(log tablet.Log, epoch catalog.LeaderEpoch) error {
		return log.(*file).add(record{epoch: epoch, row: row})
	})
	return err
}

// scan returns the committed rows of the local replica.
func (s *store) scan(ctx context.Context, bucket routing.TableBucket) (state, error) {
	saved := s.disk.load(bucket).state
	var records []record
	if err := s.ReadReplica(ctx, bucket, saved.next, readInto(&records)); err != nil {
		return state{}, err
	}
	return saved.with(records), nil
}

// compact moves the committed rows from the log to the derived state.
func (s *store) compact(ctx context.Context, bucket routing.TableBucket) error {
	next := s.disk.load(bucket).state.next
	err := s.ReadReplica(ctx, bucket, next, func(log tablet.Log, from, end catalog.LogOffset) error {
		// Saving the state inside the callback orders it with Truncate, Reset and Delete.
		f := log.(*file)
		records, err := f.read(from, end)
		if err != nil {
			return err
		}
		f.state = f.state.with(records)
		f.disk.update(bucket, func(c *contents) { c.state = f.state })
		next = end
		return nil
	})
	if err != nil {
		return err
	}
	return s.Trim(ctx, bucket, next)
}

func readInto(records *[]record) tablet.ReadFunc {
	return func(log tablet.Log, from, end catalog.LogOffset) (err error) {
		*records, err = log.(*file).read(from, end)
		return err
	}
}

// state is derived from the records before next.
type state struct {
	rows []int
	next catalog.LogOffset
}

func (s state) with(records []record) state {
	s.rows = slices.Clip(s.rows)
	for _, r := range records {
		if !r.marker {
			s.rows = append(s.rows, r.row)
		}
		s.next++
	}
	return s
}
