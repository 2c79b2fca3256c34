package tablet

import (
	"fmt"
	"slices"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/feed"
	"github.com/stavedb/stave/routing"
)

// phase is the condition of a replica's log, whatever its role. Only an online log leads, follows or is read.
//
//	unopened -> online <-> resetting, conflicting
//	unopened <-> foreign, online
//	unopened, online -> failed -> failureReported -> unopened, deleting
//	any -> deleting, closed
type phase uint8

const (
	unopened phase = iota
	online
	resetting       // it is copying the leader's state
	conflicting     // it has committed records that the leader lacks
	foreign         // its records belong to another table or partition with the same ID
	failed          // it has returned an error, and the cluster does not know yet
	failureReported // the cluster knows of the failure, so it can be repaired
	deleting        // a new replica replaces it afterward, if the bucket is still assigned
	closed
)

// replicaState is what a replica knows about its bucket in any role. Its methods only read it.
type replicaState struct {
	// bounds is a copy of the log's, which can be read while the log is in use.
	bounds
	// committed is the high watermark as far as this replica knows: the records before it are committed.
	committed catalog.LogOffset

	phase phase
	role  role
	// latest is the bucket's most recent state from the feed.
	latest feed.Activation

	// stallTime is when this server last requested a successor.
	stallTime time.Time
	// hasConflict is set from a conflict until it is resolved. It is stored, because a leader that has trimmed its log
	// no longer shows the conflict.
	hasConflict bool
}

func (s *replicaState) isInISR(id catalog.ServerID) bool {
	return slices.Contains(s.latest.State.ISR, id)
}

// hasMinISR reports whether the ISR is large enough to commit.
func (s *replicaState) hasMinISR() bool {
	return len(s.latest.State.ISR) >= int(s.latest.State.MinISR)
}

// checkISR returns an error if the ISR is too small to commit.
func (s *replicaState) checkISR(id routing.TableBucket) error {
	if s.hasMinISR() {
		return nil
	}

	state := &s.latest.State
	return &catalog.Error{
		Code:  catalog.ErrNotEnoughReplicas,
		Limit: uint64(state.MinISR),
		Size:  uint64(len(state.ISR)),
		Message: fmt.Sprintf(
			"%s has in-sync replicas %v, but needs %d of %v",
			id,
			state.ISR,
			state.MinISR,
			s.latest.Replicas,
		),
	}
}

// isDamaged reports whether the log has failed, and awaits its repair.
func (s *replicaState) isDamaged() bool { return s.phase == failed || s.phase == failureReported }

// canRebuild reports whether the bucket can do without a server's replica.
func (s *replicaState) canRebuild(id catalog.ServerID) bool {
	b := catalog.Bucket{BucketState: s.latest.State, Replicas: s.latest.Replicas}
	return b.CanRebuild(id)
}

// hasJustStalled reports whether this server has requested a successor within Config.MaxLag. For that long, it neither
// repeats the request nor reports its log, which would win the election again.
func (s *replicaState) hasJustStalled(cfg *Config) bool { return time.Since(s.stallTime) < cfg.MaxLag }

// mustSyncForReport reports whether an election may be waiting for a log that has unsynced records.
func (s *replicaState) mustSyncForReport() bool {
	isLeaderless := s.role.kind == stopped && s.latest.State.Leader == catalog.NoServer
	return isLeaderless && s.phase == online && s.synced != s.end
}
