package server

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stavedb/stave/api"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
)

// maxCreationTurn is how long a creation keeps the next one of the same partition waiting. Its caller may
// be throttled.
const maxCreationTurn = time.Second

// creations makes this node's requests for one partition take turns. At midnight, every writer of a table
// needs the same partition, and one command is enough. The request that has the turn proposes a command only
// if those before it have not settled the matter, so a slow or failed command causes at most one more.
//
// Turns only help while a command can settle the matter for the others. After a rejection that does not apply to
// them, the waiting requests propose their commands concurrently, because each would delay the rest by a commit.
type creations struct {
	mu     sync.Mutex
	queues map[string]*creationQueue
}

// creationQueue is shared by the requests that need one partition.
type creationQueue struct {
	turn     chan struct{} // holds a value while a request has the turn
	requests int           // protected by creations.mu
	rejected atomic.Pointer[rejectedCreation]
}

// rejectedCreation is a creation that the state machine has rejected.
type rejectedCreation struct {
	specs    []catalog.PartitionSpec
	revision catalog.Revision
	reason   error
}

// appliesTo reports whether a creation of the given partitions would have had the same outcome for any caller.
func (r *rejectedCreation) appliesTo(specs []catalog.PartitionSpec) bool {
	isGeneral := isPermanent(r.reason) && !errors.Is(r.reason, catalog.ErrAuthorization)
	return isGeneral && slices.EqualFunc(r.specs, specs, slices.Equal)
}

func isPermanent(err error) bool { return err != nil && api.RetryOf(err) == api.RetryNone }

// awaitTurn waits for the turn to create a partition. If it succeeds, the caller must call finish.
func (c *creations) awaitTurn(
	ctx context.Context, table catalog.TableID, spec catalog.PartitionSpec,
) (q *creationQueue, finish func(), err error) {
	key := fmt.Sprintf("%d %q", table, spec)
	q = c.join(key)
	select {
	case q.turn <- struct{}{}:
	case <-ctx.Done():
		c.leave(key, q)
		return nil, nil, context.Cause(ctx)
	}

	pass := func() { <-q.turn }
	expiry := time.AfterFunc(maxCreationTurn, pass)
	return q, func() {
		if expiry.Stop() {
			pass()
		}
		c.leave(key, q)
	}, nil
}

func (c *creations) join(key string) *creationQueue {
	c.mu.Lock()
	defer c.mu.Unlock()

	if c.queues == nil {
		c.queues = map[string]*creationQueue{}
	}
	if c.queues[key] == nil {
		c.queues[key] = &creationQueue{turn: make(chan struct{}, 1)}
	}
	q := c.queues[key]
	q.requests++
	return q
}

func (c *creations) leave(key string, q *creationQueue) {
	c.mu.Lock()
	defer c.mu.Unlock()

	q.requests--
	if q.requests == 0 {
		delete(c.queues, key)
	}
}

// rejectionAfter returns the latest rejection if it came after the given revision, or nil.
func (q *creationQueue) rejectionAfter(rev catalog.Revision) *rejectedCreation {
	r := q.rejected.Load()
	if r == nil || r.revision <= rev {
		return nil
	}
	return r
}

// hasPartition reports whether a partition of the command's table exists.
func hasPartition(st *state.State, cmd catalog.CreatePartitions, spec catalog.PartitionSpec) bool {
	t, ok := st.Table(cmd.Table)
	if !ok || t.ID != cmd.TableID.V {
		return false
	}
	name, err := catalog.PartitionName(t, spec, true)
	if err != nil {
		return false
	}
	_, exists := st.Partition(t.ID, name)
	return exists
}

// createAndReread creates the partitions that were missing at revision missingAt. It then calls the
// reread function, passing a state that includes the outcome. If a partition is rejected
// permanently, createAndReread still calls that function, and returns the reason in the rejection
// result.
func (s *service) createAndReread(
	ctx context.Context, cmd catalog.CreatePartitions, missingAt catalog.Revision, reread func(view) error,
) (rejection, err error) {
	done, rejection := s.createOnce(ctx, cmd, missingAt)
	if rejection != nil && !done.rejected {
		return nil, done.failure(rejection)
	}

	err = s.withStateAtLeast(ctx, max(done.revision, missingAt), reread)
	if err != nil && done.changed {
		return nil, done.failure(err)
	}
	return rejection, err
}

// createOnce creates the partitions of cmd, unless other requests do. It takes its turn for the first
// partition that is still missing.
func (s *service) createOnce(
	ctx context.Context, cmd catalog.CreatePartitions, missingAt catalog.Revision,
) (creation, error) {
	for _, spec := range cmd.Specs {
		q, finish, err := s.creations.awaitTurn(ctx, cmd.TableID.V, spec)
		if err != nil {
			return creation{}, err
		}
		if hasPartition(s.node.State(), cmd, spec) {
			finish()
			continue
		}

		earlier := q.rejectionAfter(missingAt)
		if earlier == nil {
			defer finish()
			return s.createAndRecord(ctx, q, cmd)
		}

		finish()
		if earlier.appliesTo(cmd.Specs) {
			return creation{revision: earlier.revision, rejected: true}, earlier.reason
		}
		return s.createAndRecord(ctx, q, cmd)
	}
	return creation{}, nil
}

// createAndRecord creates the partitions of cmd, and leaves the outcome where the next request finds it: in the
// node's state, or in q.
func (s *service) createAndRecord(
	ctx context.Context, q *creationQueue, cmd catalog.CreatePartitions,
) (creation, error) {
	done, err := s.createInParts(ctx, cmd)
	done.rejected = isPermanent(err)
	if err != nil && done.applied {
		q.rejected.Store(&rejectedCreation{specs: cmd.Specs, revision: done.revision, reason: err})
	}
	if done.applied {
		_, _ = s.readAtLeast(ctx, done.revision) // the caller reads again, and reports a failure
	}
	return done, err
}

// creation is the combined effect of the commands that create a request's partitions.
type creation struct {
	revision catalog.Revision // of the last command
	changed  bool             // whether any partition was created
	applied  bool             // whether the state machine has applied or rejected the last command
	rejected bool             // whether the failure is permanent
}

// failure returns the error for a request that failed with err after the creation.
func (c creation) failure(err error) error {
	if c.changed { // any other code would imply that no partition was created
		return OutcomeUnknown(err)
	}
	return err
}

// createInParts creates the partitions of cmd in order, in as many commands as the limits require.
// It stops at the first error that a smaller command would not avoid.
//
// The size of a part follows from rejections. A computed size could be outdated by the time the
// command is applied, because the limits, the bucket count and the replication factor can change.
func (s *service) createInParts(ctx context.Context, cmd catalog.CreatePartitions) (creation, error) {
	var done creation
	remaining := cmd.Specs
	size := len(remaining)
	for len(remaining) > 0 {
		size = min(size, len(remaining))
		cmd.Specs = remaining[:size]
		res, err := s.propose(ctx, command{cmd: cmd, partOfCall: true})
		done.revision = max(done.revision, res.Revision)
		done.applied = res.Revision != 0
		done.changed = done.changed || res.Changed

		tooMany := errors.Is(err, catalog.ErrTooLarge) || errors.Is(err, catalog.ErrPartitionMaxNum)
		switch {
		case err == nil:
			remaining = remaining[size:]
		case tooMany && size > 1:
			size = (size + 1) / 2
		default:
			return done, err
		}
	}
	return done, nil
}

// withStateAtLeast calls f with a state at revision rev or later.
func (s *service) withStateAtLeast(ctx context.Context, rev catalog.Revision, f func(view) error) error {
	v, err := s.readAtLeast(ctx, rev)
	if err != nil {
		return err
	}
	return f(v)
}
