package tablet

import (
	"context"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/feed"
	"github.com/stavedb/stave/routing"
)

// role is the store's role for a bucket, such as leader or follower.
type role struct {
	kind  roleKind
	epoch catalog.LeaderEpoch // zero unless the store is a follower or the leader
}

type roleKind uint8

const (
	stopped roleKind = iota
	following
	leading
	// The role is unknown while a Store call is running, and after a Store call has failed. This is
	// never the desired role.
	unknown
)

// bucket tracks one replica from the time it is assigned until the store has stopped it. bucketTable.mu protects all
// fields.
type bucket struct {
	id routing.TableBucket
	// latest is the bucket's most recent state from the feed. It is only up to date while
	// the assigned field is true.
	latest   feed.Activation
	assigned bool
	// isYieldPostponed is set while latest hides a request to yield; see yieldQueue.
	isYieldPostponed bool
	// keys has the encoders of the bucket's table, or nil until Server.CheckRows needs them.
	keys *routing.TableKeys
	// replica is nil without Config.Logs.
	replica *replica
	// outgoing is the copy of this bucket for a reshard, or nil.
	outgoing *bucketCopy
	// want is the role that the store should have.
	want role
	// wantTime is when want last changed.
	wantTime time.Time
	// have is the role that the store has.
	have role
	// storedCreation is the feed.Activation.Creation that the claim on shared storage last had, or 0.
	storedCreation uint64
	// needsFollow is set when Store.Lead succeeds, and cleared when Store.Follow next succeeds.
	needsFollow bool
	// idle is non-nil while a goroutine has exclusive access to the store for this
	// bucket. That goroutine closes the channel once the bucket has its desired role, or the server
	// has stopped.
	idle chan struct{}
	// cancel, if not nil, interrupts the current Store call or backoff for this bucket.
	cancel context.CancelFunc
}

func (b *bucket) isServing() bool { return b.have.kind == leading && b.have == b.want }

// isKept reports whether the bucket only stays replicated until its deletion.
func (b *bucket) isKept() bool { return b.latest.Kept != feed.NotKept }

// hasStopped reports whether the store has stopped the bucket, or has had as long for that as when a lease expires.
// Check has failed all that time, so a Follow call that hangs or fails does not keep the bucket from other servers.
func (b *bucket) hasStopped(ttl time.Duration) bool {
	return b.want.kind == stopped && (b.have == b.want || time.Since(b.wantTime) >= ttl)
}

func (b *bucket) describe() Replica {
	a := &b.latest
	return Replica{
		Bucket: b.id, Table: a.Table, Partition: a.Partition, Count: a.Count,
		Leader: a.State.Leader, LeaderEpoch: a.State.LeaderEpoch, Replicas: a.Replicas, ISR: a.State.ISR,
		MinISR: a.State.MinISR, IsKept: b.isKept(),
	}
}
