package tablet

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/feed"
	"github.com/stavedb/stave/internal/protocol/guard"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/routing"
)

// countingLog is a store with one log that keeps only its length. All records have epoch 1.
type countingLog struct {
	LogStore
	Log
	end atomic.Int64
}

func (l *countingLog) Open(routing.TableBucket) (Log, error) { return l, nil }

func (l *countingLog) End() catalog.LogOffset { return catalog.LogOffset(l.end.Load()) }

func (*countingLog) EpochAt(catalog.LogOffset) (catalog.LeaderEpoch, error) { return 1, nil }

func (*countingLog) TakeIOError() error { return nil }

func (*countingLog) Sync() error { return nil }

func (*countingLog) Close() error { return nil }

// BenchmarkAppend measures the leader's work for one row with two followers, without any I/O.
func BenchmarkAppend(b *testing.B) {
	log := &countingLog{}
	s := &isolated{Server: newServer(b.Context(), &scriptedCluster{}, Config{ID: 1, Logs: log, Dir: b.TempDir()})}
	testkit.NoError(b, s.openStorage(b.Context()))
	defer s.stopWork()

	reg := &registration{guard: guard.New(), deadline: time.Now().Add(time.Hour)}
	s.table.reg = reg
	s.table.active = true
	state := catalog.BucketState{Ready: true, Leader: 1, LeaderEpoch: 1, ISR: serverIDs{1, 2, 3}, MinISR: 2}
	testkit.NoError(b, s.table.apply(reg, &feed.Step{
		Revision: 1, Epochs: []feed.TableEpoch{{Table: testRef.Table}},
		Activations: []feed.Activation{{Bucket: testRef, Table: "db.t", Count: 1, Replicas: state.ISR, State: state}},
	}))
	for s.Check(testRequest) != nil {
		time.Sleep(time.Millisecond)
	}

	s.wg.Go(func() { replicateInstantly(s.Server) })
	for b.Loop() {
		_, err := s.Append(b.Context(), testRequest, func(Log, catalog.LeaderEpoch) error {
			log.end.Add(1)
			return nil
		})
		testkit.NoError(b, err)
	}
}

// replicateInstantly acknowledges the whole log for each follower that is due, until the server stops.
func replicateInstantly(s *Server) {
	read := func(Log, catalog.LogOffset, catalog.LogOffset) error { return nil }
	for s.ctx.Err() == nil {
		changes, _ := s.Changes(s.ctx)
		for _, change := range changes {
			for _, id := range change.Due {
				in, _ := s.Prepare(s.ctx, testBucket, id, read)
				pos := Position{
					Bucket: testBucket, Epoch: 1, Follower: catalog.Lease{ID: id, Incarnation: 1},
					End: in.End, LastEpoch: 1, Committed: in.Committed,
				}
				if in.End == 0 {
					pos.LastEpoch = noEpoch
				}
				_ = s.Acknowledge(s.ctx, pos)
			}
		}
	}
}
