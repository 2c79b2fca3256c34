package history

import (
	"context"
	"fmt"
	"math"
	"slices"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
)

type setbacks struct{ restarts, failedSwitches uint32 }

// addOrigin records a commit. The origin may be nil.
func (s *Subject) addOrigin(successor catalog.ObjectRef, origin *catalog.Origin) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.successors[successor] || origin == nil {
		return
	}
	s.successors[successor] = true
	s.history.countEffect("reshard-committed")
	s.HurryWriters()
}

func (s *Subject) countSetbacks(reshard *catalog.Reshard) {
	s.mu.Lock()
	defer s.mu.Unlock()

	counted := s.counted[reshard.StartRevision]
	for ; counted.restarts < reshard.Restarts; counted.restarts++ {
		s.history.countEffect("reshard-restarted")
	}
	for ; counted.failedSwitches < reshard.FailedSwitches; counted.failedSwitches++ {
		s.history.countEffect("reshard-unsealed")
	}
	s.counted[reshard.StartRevision] = counted
}

// HurryWriters makes the writers omit their next pauses, so that rows are in flight.
func (s *Subject) HurryWriters() {
	for _, w := range s.writers {
		select {
		case w.burst <- struct{}{}:
		default:
		}
	}
}

// nextReshard returns the command for the reshard in progress, or else for the next one.
func (s *Subject) nextReshard(now SubjectState) catalog.ReshardTable {
	s.mayBeResharded.Store(true)

	next := slices.Index(s.counts, int32(now.Placement.Len())) + 1
	cmd := catalog.ReshardTable{
		Table: s.table, Partition: s.partitionSpec(), Buckets: s.counts[next%len(s.counts)], KeysConfirmed: true,
	}
	if now.Reshard != nil {
		cmd.Buckets = now.Reshard.Buckets
	}
	return cmd
}

// Start starts the reshard that follows a state, without waiting for it.
func (s *Subject) Start(ctx context.Context, cl *client.Client, now SubjectState) error {
	s.HurryWriters()
	if _, err := cl.Do(ctx, s.nextReshard(now)); err != nil {
		return err
	}

	s.history.addAction(s, "reshard")
	s.history.setOngoing(s, duringReshard, true)
	return nil
}

// StartMerge is like Start, for a successor with one bucket. That leaves some servers of the source without a copy.
func (s *Subject) StartMerge(ctx context.Context, cl *client.Client, now SubjectState) error {
	merge := s.nextReshard(now)
	merge.Buckets = 1
	_, err := cl.Do(ctx, merge)
	return err
}

func (s *Subject) cancel(ctx context.Context, cl *client.Client) {
	result, err := cl.Do(ctx, catalog.ReshardTable{Table: s.table, Partition: s.partitionSpec(), Cancel: true})
	if err == nil && result.Changed {
		s.history.countEffect("reshard-canceled")
		s.history.addAction(s, "cancel")
	}
}

// DeleteSources ends the grace period of all sources, and returns once none of them is waiting.
func (s *Subject) DeleteSources(ctx context.Context, cl *client.Client, byPurge bool) error {
	s.isGraceEnded.Store(true)

	if byPurge {
		_, err := purgeAll(ctx, cl, catalog.Purge{Table: s.table})
		return err
	}

	end := catalog.AlterTable{
		Table: s.table, Set: []catalog.Property{{Key: catalog.PropGracePeriod, Value: "0s"}}, MaxExpired: math.MaxUint32,
	}
	if _, err := cl.Do(ctx, end); err != nil {
		return err
	}

	return retry(ctx, "release the sources of "+s.table, func(ctx context.Context) error {
		waiting, err := listWaiting(ctx, cl, s.table)
		if len(waiting) > 0 {
			return fmt.Errorf("%v is waiting", waiting[0])
		}
		return err
	})
}

// mayLackSources reports whether the source of a reshard may have been deleted.
func (s *Subject) mayLackSources() bool {
	mayHaveEnded := s.isGraceEnded.Load() || s.expires || s.mayBePurged.Load()
	return s.mayBeResharded.Load() && mayHaveEnded
}

// giveUpSuccessor excuses the rows that the source of an undecided reshard lacks, if there is one.
func (s *Subject) giveUpSuccessor(ctx context.Context, cl *client.Client) error {
	now, err := s.find(ctx, cl)
	if isAbsent(err) {
		return nil
	}
	if err != nil || now.Reshard == nil || now.Reshard.Phase() != catalog.ReshardUndecided {
		return err
	}

	s.history.addLoss(Loss{Owner: s.id, At: s.history.now(), Source: now.Object, IsTotal: s.mayLackSources()})
	return nil
}

func (s *Subject) listLosses() []Loss { return s.history.lossesOf(s.id) }

// HasChosenSource reports whether the operator has given up the successor of a source.
func (s *Subject) HasChosenSource(source catalog.ObjectRef) bool {
	return slices.ContainsFunc(s.listLosses(), func(l Loss) bool { return l.Source == source })
}

// checkRecovered returns an error unless the rows are fully replicated. A successor's ISRs are hidden, so its reshard
// must end first.
func (s *Subject) checkRecovered(ctx context.Context, cl *client.Client) error {
	now, err := s.Observe(ctx, cl)
	if err != nil {
		return err
	}
	if err := OperatorOf(s.cluster, s.history).recoverIfStranded(ctx, cl); err != nil {
		return err
	}

	for i, b := range now.Placement.Buckets() {
		if b.Leader == catalog.NoServer || len(b.ISR) < RowReplicas {
			return fmt.Errorf("bucket %d of %s is %+v, want a full ISR", i, now.Object, b)
		}
	}
	if now.Reshard != nil && now.Reshard.Successor.Set {
		return fmt.Errorf("the reshard of %s is %+v, want it to end", now.Object, *now.Reshard)
	}
	return nil
}

// recoverSteady waits until the steady subjects can survive the next faults.
func recoverSteady(ctx context.Context, c *cluster.Cluster, h *History) error {
	for _, s := range h.SteadySubjects() {
		err := pollTablets(ctx, c, recoverTimeout, func(ctx context.Context, cl *client.Client, _ []bool) error {
			return s.checkRecovered(ctx, cl)
		})
		if err != nil {
			return fmt.Errorf("%s did not recover: %w", s, err)
		}
	}
	return nil
}

// completeReshard returns once the reshard in progress, or else a new one, is committed.
func (s *Subject) completeReshard(ctx context.Context, cl *client.Client) error {
	now, err := s.Observe(ctx, cl)
	if err != nil {
		return err
	}
	return cl.Reshard(ctx, s.nextReshard(now), s.countSetbacks)
}
