package admin

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/plural"
)

// ReshardChoice says which rows a recovery serves for the reshards that were committed after the restored state; see
// catalog.ReshardUndecided. The zero value makes no choice. To choose for one table or partition, send a
// catalog.ReshardTable with Adopt or Cancel.
type ReshardChoice uint8

// Choices for Recovery.Reshards.
const (
	// ServeSuccessors repeats each commit. No row is lost.
	ServeSuccessors ReshardChoice = 1 + iota
	// ServeSources gives up the rows that were written after each commit. They are deleted after the grace period.
	// A source that may have been deleted or lost, in whole or in part, also needs Recovery.AllowEmpty.
	//
	// It covers the reshards in RecoveryPlan.Reshards or, if the cluster knows of none yet, the first ones that Recover
	// finds. Another reshard can become undecided later, through an undrop or a late server. Recover then stops for it.
	ServeSources
)

// reshardDecision is a choice, and the reshards that it covers.
type reshardDecision struct {
	choice     ReshardChoice
	allowEmpty bool
	// givenUp has the sources whose successors the operator has given up. It is set once.
	givenUp map[catalog.ObjectRef]bool
}

// cover returns those of the sources for which the operator has not made a choice.
func (d *reshardDecision) cover(sources []*pb.Bucket) (uncovered []*pb.Bucket) {
	switch d.choice {
	case ServeSuccessors:
		return nil // it loses no row
	case ServeSources:
		if len(d.givenUp) == 0 {
			d.givenUp = map[catalog.ObjectRef]bool{}
			for _, source := range sources {
				d.givenUp[bucketRef(source).Object()] = true
			}
		}
	}
	return slices.DeleteFunc(slices.Clone(sources), func(b *pb.Bucket) bool { return d.givenUp[bucketRef(b).Object()] })
}

// planReshards returns the names of the undecided reshards, and lets the decision cover them.
func (a *Admin) planReshards(ctx context.Context, d *reshardDecision) (names []string, err error) {
	buckets, err := retryValue(ctx, a, "list the undecided reshards", func(ctx context.Context) ([]*pb.Bucket, error) {
		return a.settledBuckets(ctx, &pb.ListBucketsRequest{Leaderless: true})
	})
	if err != nil {
		return nil, err
	}

	sources := undecidedSources(buckets)
	d.cover(sources)
	for _, source := range sources {
		names = append(names, describeObject(source))
	}
	return names, nil
}

// undecidedSources returns the first bucket of each undecided reshard's source.
func undecidedSources(buckets []*pb.Bucket) []*pb.Bucket {
	return slices.DeleteFunc(slices.Clone(buckets), func(b *pb.Bucket) bool {
		return b.GetSuccessorBuckets() == 0 || b.GetBucket() != 0
	})
}

// maxNamedReshards limits the sources in an error message.
const maxNamedReshards = 5

// checkNoUndecided returns a permanent error if a bucket waits for a decision that the recovery's plan did not cover. A
// server that has only a successor can report its reshard late, and an undrop can bring back a bucket that has lost its rows.
func (a *Admin) checkNoUndecided(ctx context.Context) error {
	buckets, err := a.settledBuckets(ctx, &pb.ListBucketsRequest{Leaderless: true})
	if err != nil {
		return err
	}
	if sources := undecidedSources(buckets); len(sources) > 0 {
		return undecidedReshards(sources)
	}

	for _, b := range buckets {
		if state := b.GetState(); state.GetReady() && state.GetRecovery() == pb.Recovery_RECOVERY_MANUAL {
			return invalidf("%s has started to wait for an operator meanwhile; repeat the recovery", describeBucket(b))
		}
	}
	return nil
}

func isUndecided(err error) bool {
	rejection, ok := errors.AsType[*catalog.Error](err)
	return ok && rejection.Reason == ReasonReshardUndecided
}

// decideReshards returns nil if none of the buckets belongs to an undecided reshard. Otherwise, it applies the choice, and
// returns a transient error, because the buckets change. A successor may turn out to have been resharded too.
func (a *Admin) decideReshards(
	ctx context.Context, buckets []*pb.Bucket, reports logReports, d *reshardDecision,
) error {
	sources := undecidedSources(buckets)
	if len(sources) == 0 {
		return nil
	}
	if uncovered := d.cover(sources); len(uncovered) > 0 {
		return undecidedReshards(uncovered)
	}
	if d.choice == ServeSources && !d.allowEmpty {
		if err := checkSourcesHaveRows(buckets, reports); err != nil {
			return err
		}
	}

	counts := map[catalog.ObjectRef]int32{} // no bucket of a source has a leader
	for _, b := range buckets {
		counts[bucketRef(b).Object()]++
	}

	for _, source := range sources {
		if err := a.decideReshard(ctx, source, counts[bucketRef(source).Object()], d.choice); err != nil {
			return fmt.Errorf("decide the reshard of %s: %w", describeObject(source), err)
		}
	}
	return notYet("the replicas of %s have not reported their logs again", describeObject(sources[0]))
}

// checkSourcesHaveRows returns an error unless each bucket of the undecided sources has a complete log. Giving up a
// successor cannot be undone, and it has the only copy of the rows that its source has lost.
func checkSourcesHaveRows(buckets []*pb.Bucket, reports logReports) error {
	buckets = slices.DeleteFunc(slices.Clone(buckets), func(b *pb.Bucket) bool { return b.GetSuccessorBuckets() == 0 })

	keepers := map[catalog.ObjectRef][]int32{}
	for _, b := range buckets {
		// The reused ID of another object does not excuse a report, which may show a deletion.
		own := reports
		own.reused = reports.reused.of(describeObject(b))
		isComplete, err := own.areComplete(b)
		if err != nil {
			return err
		}
		if !isComplete && len(own.reused) > 0 {
			return own.reused.err()
		}

		source := bucketRef(b).Object()
		for _, l := range b.GetState().GetLogs() {
			if l.GetOffset() > 0 && !slices.Contains(keepers[source], l.GetServerId()) {
				keepers[source] = append(keepers[source], l.GetServerId())
			}
		}
	}

	for _, b := range buckets {
		if !isKept(b.GetState(), keepers[bucketRef(b).Object()]) {
			return &catalog.Error{Code: catalog.ErrInvalidArgument, Reason: ReasonNoSurvivingCopy, Message: fmt.Sprintf(
				"%s may have lost rows from before its reshard, such as those of bucket %d, so its successor was not given up; "+
					"serve the successor, which has all rows", describeObject(b), b.GetBucket())}
		}
	}
	return nil
}

// isKept reports whether a source's bucket has a surviving log, and no sign of a deletion. A server deletes all of its
// logs of a source together, so only the keepers, which have a row in any of them, are known not to have done so.
func isKept(b *pb.BucketState, keepers []int32) bool {
	hasCopy := false
	for _, l := range b.GetLogs() {
		hasOldDirectory := slices.Contains(b.GetSuspect(), l.GetServerId())
		if hasOldDirectory && !slices.Contains(keepers, l.GetServerId()) {
			return false
		}
		hasCopy = hasCopy || hasOldDirectory || l.GetOffset() > 0
	}
	return hasCopy
}

func (a *Admin) decideReshard(ctx context.Context, source *pb.Bucket, buckets int32, choice ReshardChoice) error {
	table, err := pb.NewCatalogClient(a.client).GetTable(ctx, &pb.GetTableRequest{Table: source.GetTable()})
	if err != nil {
		return err
	}

	cmd := catalog.ReshardTable{
		Table: source.GetTable(), TableID: catalog.Some(catalog.TableID(source.GetTableId())),
		Adopt: choice == ServeSuccessors, Cancel: choice == ServeSources,
	}
	if cmd.Cancel {
		cmd.Buckets = buckets
	}

	keys := table.GetTable().GetPartitionKeys()
	for i, value := range strings.SplitN(source.GetPartition(), "$", len(keys)) {
		cmd.Partition = append(cmd.Partition, catalog.Property{Key: keys[i], Value: value})
	}
	if _, err := a.client.Do(ctx, cmd); err != nil {
		return err
	}

	if cmd.Adopt {
		a.reportf("%s continues with the %s of its successor", describeObject(source),
			plural.Count(source.GetSuccessorBuckets(), "bucket"))
	} else {
		a.reportf("%s continues with its rows from before the reshard", describeObject(source))
	}
	return nil
}

func undecidedReshards(sources []*pb.Bucket) error {
	var names []string
	for _, b := range sources[:min(len(sources), maxNamedReshards)] {
		names = append(names, fmt.Sprintf("%s (to %s)", describeObject(b), plural.Count(b.GetSuccessorBuckets(), "bucket")))
	}
	if len(sources) > maxNamedReshards {
		names = append(names, fmt.Sprintf("and %d more", len(sources)-maxNamedReshards))
	}

	return &catalog.Error{Code: catalog.ErrInvalidArgument, Reason: ReasonReshardUndecided, Message: fmt.Sprintf(
		"these were resharded after the state that was restored, so their restored rows are outdated and are not served: %s; "+
			"repeat the recovery, and either serve the successors, which have all rows, "+
			"or serve the sources, which gives up the rows that were written since",
		strings.Join(names, ", "),
	)}
}
