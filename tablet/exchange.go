package tablet

import (
	"context"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/routing"
)

// Instruction tells a follower what to do with its log. It comes from [Server.Prepare] on the leader, and goes to
// [Server.Apply] on the follower. Send all fields, in any encoding. It may be lost, repeated or delayed.
//
// Unstable: this type may change until a production server replicates with it.
type Instruction struct {
	Bucket routing.TableBucket
	// Epoch is the sender's leader epoch.
	Epoch  catalog.LeaderEpoch
	Action Action
	// From and LastEpoch are the end of the follower's log as the leader knows it. A follower whose log ends
	// elsewhere ignores the action.
	From      catalog.LogOffset
	LastEpoch catalog.LeaderEpoch
	// Start, End and Committed are the bounds and the high watermark of the leader's log.
	Start, End, Committed catalog.LogOffset
	// For ActionAppend, the records start at From, end at Until or earlier, and all have RecordEpoch.
	Until       catalog.LogOffset
	RecordEpoch catalog.LeaderEpoch
	// For ActionTruncate, CommonEpoch is the leader's highest epoch that is not above LastEpoch, or -1, and
	// CommonEnd is the offset at which it ends (Kafka's KIP-279).
	CommonEpoch catalog.LeaderEpoch
	CommonEnd   catalog.LogOffset
}

// Action is the kind of an [Instruction]. Only ActionAppend comes with records.
//
// Unstable: this type may change until a production server replicates with it.
type Action uint8

// The actions.
const (
	ActionNone     Action = iota // there is nothing to send
	ActionProbe                  // the leader needs the follower's Position
	ActionAppend                 // the follower lacks records
	ActionCommit                 // only the high watermark has advanced, and the response is optional
	ActionTruncate               // the follower has records that the leader lacks
	ActionReset                  // the leader has trimmed the follower's next record
)

// Position says how far a follower has durably stored a log. It comes from [Server.Apply] or [Server.Position] on the
// follower, and goes to [Server.Acknowledge] on the leader. Send all fields, in any encoding. It may be lost, repeated
// or delayed.
//
// Unstable: this type may change until a production server replicates with it.
type Position struct {
	Bucket routing.TableBucket
	// Epoch is the leader epoch that the sender follows.
	Epoch catalog.LeaderEpoch
	// Follower and Assignment identify the replica. After a change of either, it may have lost records.
	Follower   catalog.Lease
	Assignment catalog.BucketEpoch
	// Offline is set while the replica cannot take records. End, LastEpoch and Committed are then zero.
	Offline bool
	// End is the offset of the next record. LastEpoch is the epoch of the record before it, or -1 if there is none.
	End       catalog.LogOffset
	LastEpoch catalog.LeaderEpoch
	// Committed is the high watermark as far as the follower knows.
	Committed catalog.LogOffset
	// These fields are those of the follower's [Server.Disk] if that is full, and otherwise zero.
	DiskLevel               catalog.DiskLevel `since:"1"`
	FreeBytes, ReserveBytes int64             `since:"1"`
}

// Change is the current state of a replica that needs the application's attention.
//
// Unstable: this type may change until a production server replicates with it.
type Change struct {
	Bucket routing.TableBucket
	// Leader is this server, the server that it follows, or catalog.NoServer if the replica is stopped or deleted.
	Leader catalog.ServerID
	// Committed is the end of the rows that [Server.ReadReplica] returns.
	Committed catalog.LogOffset
	// Due lists the followers for which [Server.Prepare] has an instruction. It is empty unless this server leads.
	Due []catalog.ServerID
	// Awaited lists those among Due that commits wait for. Serve them before followers that are catching up.
	Awaited []catalog.ServerID
	// NewPosition is set if this server follows, and its [Server.Position] has changed without an instruction.
	// Sending it is optional, and saves the wait for the leader's next probe. A leader does not probe an idle bucket,
	// so it would otherwise only find a follower with a hung disk by waiting for it in the bucket's next append.
	NewPosition bool
}

// Changes waits until replicas have changed, and returns each of them once. Call it in a loop on one goroutine,
// which must not wait for a peer or a disk. A replica is returned again, about ten times per Config.MaxLag, for as
// long as a follower is behind, so a failed exchange needs no retry. An idle replica is never returned.
//
// A bucket may be returned while its exchange is in flight. Remember that, and start another exchange afterward.
//
// It fails only if ctx is done, or with the result of [Server.Err] once the server has stopped.
//
// Unstable: this method may change until a production server replicates with it.
func (s *Server) Changes(ctx context.Context) ([]Change, error) {
	for {
		var changes []Change
		for id := range s.replicas.host.changed.take(false) {
			change := Change{Bucket: id, Leader: catalog.NoServer}
			if r, err := s.replicas.find(id); err == nil {
				r.describeChange(&change)
			}
			changes = append(changes, change)
		}
		if len(changes) > 0 {
			return changes, nil
		}

		select {
		case <-s.replicas.host.changed.wake:
		case <-s.done:
			return nil, s.cause
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
}

func (r *replica) describeChange(c *Change) {
	r.mu.Lock()
	defer r.mu.Unlock()

	c.Committed = r.state.committed
	if r.state.role.kind != stopped {
		c.Leader = r.state.latest.State.Leader
	}

	switch {
	case r.follower != nil:
		c.NewPosition = r.follower.hasNewPosition
		r.follower.hasNewPosition = false
	case r.isLeading():
		r.leader.listDue(c)
	}
}
