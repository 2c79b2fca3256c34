package server

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/stavedb/stave/api"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
)

// maxCreationWait limits the wait for an identical creation, whose caller may be throttled.
const maxCreationWait = time.Second

// creations tracks the partitions that this node's requests are creating. At midnight, every writer
// of a table needs the same partition, and one command is enough. Requests share only the effect of
// that command: if it fails, each proposes its own, with its own permissions.
type creations struct {
	mu      sync.Mutex
	running map[string]chan struct{} // closed when the creation ends
}

// start waits for a running creation of the same partitions. If there is none, it records this one
// as running until the returned function is called.
func (c *creations) start(ctx context.Context, cmd catalog.CreatePartitions) (finish func()) {
	key := fmt.Sprint(cmd.TableID.V, cmd.Specs)
	ended, isFirst := c.join(key)
	if isFirst {
		return func() {
			c.mu.Lock()
			defer c.mu.Unlock()
			delete(c.running, key)
			close(ended)
		}
	}

	select {
	case <-ended:
	case <-time.After(maxCreationWait):
	case <-ctx.Done():
	}
	return func() {}
}

func (c *creations) join(key string) (ended chan struct{}, isFirst bool) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if ended, ok := c.running[key]; ok {
		return ended, false
	}
	if c.running == nil {
		c.running = map[string]chan struct{}{}
	}
	c.running[key] = make(chan struct{})
	return c.running[key], true
}

// hasPartitions reports whether all partitions of cmd exist.
func hasPartitions(st *state.State, cmd catalog.CreatePartitions) bool {
	t, ok := st.Table(cmd.Table)
	if !ok || t.ID != cmd.TableID.V {
		return false
	}

	for _, spec := range cmd.Specs {
		name, err := catalog.PartitionName(t, spec, true)
		if err != nil {
			return false
		}
		if _, exists := st.Partition(t.ID, name); !exists {
			return false
		}
	}
	return true
}

// createAndReread creates the partitions that were missing at revision missingAt. It then calls the
// reread function, passing a state that includes the outcome. If a partition is rejected
// permanently, createAndReread still calls that function, and returns the reason in the rejection
// result.
func (s *service) createAndReread(
	ctx context.Context, cmd catalog.CreatePartitions, missingAt catalog.Revision, reread func(view) error,
) (rejection, err error) {
	finish := s.creations.start(ctx, cmd)
	defer finish() // after the local state includes the outcome

	// Another request may have created the partitions in the meantime.
	if st := s.node.State(); st.Revision() >= missingAt && hasPartitions(st, cmd) {
		return nil, s.withStateAtLeast(ctx, missingAt, reread)
	}

	done, rejection := s.createInParts(ctx, cmd)
	if rejection != nil && api.RetryOf(rejection) != api.RetryNone {
		return nil, done.failure(rejection)
	}

	err = s.withStateAtLeast(ctx, max(done.revision, missingAt), reread)
	if err != nil && done.changed {
		return nil, done.failure(err)
	}
	return rejection, err
}

// creation is the combined effect of the commands that create a request's partitions.
type creation struct {
	revision catalog.Revision // of the last command
	changed  bool             // whether any partition was created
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
