package history

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
	"github.com/stavedb/stave/internal/testing/tabletserver"
)

// dropScope is what a drop names.
type dropScope uint8

const (
	dropsTable dropScope = iota
	dropsPartition
	dropsDatabase
	dropScopes
)

const (
	// shortGrace is a grace period that often ends before the undrop.
	shortGrace = tabletserver.TTL
	// longGrace is a grace period that does not end in a run, although the clocks skip hours.
	longGrace = "1000h"
)

func (s *Subject) grace() string {
	if s.expires {
		return shortGrace.String()
	}
	return longGrace
}

// drop drops the object that has the name, if there is one.
func (s *Subject) drop(ctx context.Context, cl *client.Client) (err error) {
	s.firstDrop.CompareAndSwap(nil, new(time.Now()))

	switch s.scope {
	case dropsPartition:
		err = cl.DropPartition(ctx, s.table, s.partition)
	case dropsDatabase:
		_, err = cl.Do(ctx, catalog.DropDatabase{Name: s.database, Cascade: true, IfExists: true})
	default:
		err = cl.DropTable(ctx, s.table)
	}
	if isAbsent(err) {
		return nil
	}
	if err != nil {
		return err
	}

	s.history.addAction(s, "drop")
	s.history.setOngoing(s, duringDrop, true)
	s.history.setOngoing(s, duringReshard, false)
	return nil
}

// listWaiting lists what waits for its deletion in a table. Without one, it lists the whole cluster's, with their copies.
func listWaiting(ctx context.Context, cl *client.Client, table string) ([]*pb.WaitingObject, error) {
	request := &pb.ListDroppedRequest{Table: table, CountCopies: table == ""}
	chunks, err := client.Collect[pb.ListDroppedResponse](ctx, cl, pb.Catalog_ListDropped_FullMethodName, request)

	var objects []*pb.WaitingObject
	for _, chunk := range chunks {
		objects = append(objects, chunk.GetObjects()...)
	}
	return objects, err
}

func idOf(o catalog.ObjectRef) uint64 {
	if o.Partition.Set {
		return uint64(o.Partition.V)
	}
	return uint64(o.Table)
}

// selection names the subject in an undrop or a purge. After a reshard, only the list of drops has its ID.
func (s *Subject) selection(ctx context.Context, cl *client.Client) (catalog.Undrop, error) {
	if s.scope == dropsDatabase {
		return catalog.Undrop{Database: s.database}, nil
	}

	selection := catalog.Undrop{Table: s.table, Partition: s.partition, ID: catalog.Some(idOf(s.first.Object))}
	if !s.mayBeResharded.Load() {
		return selection, nil
	}

	waiting, err := listWaiting(ctx, cl, s.table)
	for _, w := range waiting {
		isRival := func(other *Subject) bool { return other.original == s && idOf(other.first.Object) == w.GetId() }
		canReturn := w.GetCause() == pb.WaitingCause_WAITING_CAUSE_DROPPED && w.GetPartition() == s.partition
		if canReturn && !slices.ContainsFunc(s.history.Subjects(), isRival) {
			selection.ID.V = max(selection.ID.V, w.GetId())
		}
	}
	return selection, err
}

func (s *Subject) undrop(ctx context.Context, cl *client.Client, replace bool) error {
	cmd, err := s.selection(ctx, cl)
	if err != nil {
		return err
	}

	cmd.Replace = replace
	for {
		result, err := cl.Do(ctx, cmd)
		if err != nil || !result.More {
			return err
		}
	}
}

// purge has no effect if the subject is not waiting.
func (s *Subject) purge(ctx context.Context, cl *client.Client) error {
	before, err := s.currentTimeline(ctx, cl)
	if err != nil {
		return err
	}
	u, err := s.selection(ctx, cl)
	if err != nil {
		return err
	}

	s.mayBePurged.Store(true)
	purged, err := purgeAll(ctx, cl, catalog.Purge{Database: u.Database, Table: u.Table, Partition: u.Partition, ID: u.ID})
	if purged {
		s.purged = before
		s.history.countEffect("purged")
		s.history.addAction(s, "purge")
		s.history.setOngoing(s, duringDrop, false)
		s.history.setOngoing(s, duringKeptSource, false)
	}
	return err
}

// purgeAll repeats a purge until it is complete, and reports whether it has found anything.
func purgeAll(ctx context.Context, cl *client.Client, cmd catalog.Purge) (purged bool, err error) {
	for {
		result, err := cl.Do(ctx, cmd)
		if err != nil {
			return false, err
		}

		purged = purged || result.Deleted > 0
		if !result.More {
			return purged, nil
		}
	}
}

// mistypeGrace sets a grace period of milliseconds for the table of a dropped partition, and records a violation of rule 5.
func (s *Subject) mistypeGrace(ctx context.Context, cl *client.Client) error {
	before, err := s.currentTimeline(ctx, cl)
	if err != nil {
		return err
	}
	waiting, err := listWaiting(ctx, cl, s.table)
	if err != nil || !slices.ContainsFunc(waiting, func(w *pb.WaitingObject) bool { return !w.GetIsHeld() }) {
		return err
	}

	_, err = cl.Do(ctx, catalog.AlterTable{
		Table: s.table, Set: []catalog.Property{{Key: catalog.PropGracePeriod, Value: "72ms"}},
	})
	if rejection, ok := errors.AsType[*catalog.Error](err); ok && rejection.Reason == catalog.ReasonExpiryNotConfirmed {
		s.history.countEffect("grace-guarded")
		return nil
	}
	if isAbsent(err) {
		return nil
	}

	// The catalog may have gone back to a state in which nothing waits.
	s.mayBePurged.Store(true)
	if now, readErr := s.currentTimeline(ctx, cl); err == nil && readErr == nil && now == before {
		s.history.Violation("at %s, the grace period of %s was shortened without consent", seconds(s.history.now()), s)
	}
	return nil
}

// mayBeReleased reports whether the servers may have been told to delete the rows.
func (s *Subject) mayBeReleased() bool {
	if s.mayBePurged.Load() {
		return true
	}
	dropTime := s.firstDrop.Load()
	if !s.expires || dropTime == nil {
		return false
	}

	const clockError = tabletserver.TTL / 4 // the cluster time advances in steps
	counts := s.cluster.Counts()
	hasClockJumped := counts["clock-jump"] > 0 || counts["clock-skip"] != s.clockSkips
	return hasClockJumped || time.Since(*dropTime) >= shortGrace-clockError
}

// checkpoint is a moment of a run, by the ledger's era and the cluster's number of events.
type checkpoint struct{ era, events int }

func (s *Subject) now() checkpoint {
	return checkpoint{era: s.history.currentEra(), events: s.cluster.EventCount()}
}

// mayBeDestroyed reports whether a fault has destroyed acknowledged rows since the creation.
func (s *Subject) mayBeDestroyed() bool { return s.mayBeDestroyedSince(s.start) }

// mayBeDestroyedSince reports whether a fault has destroyed acknowledged rows, or several disks have lost files between
// two repairs. A steady subject is repaired before each round of faults, and the ledger allows for its eras.
func (s *Subject) mayBeDestroyedSince(then checkpoint) bool {
	isOtherEra := then.era%2 == 1 || then.era != s.history.currentEra()
	return s.isDropped && (isOtherEra || damagedDisks(s.cluster, then.events) > 1)
}

// isDamaged is like mayBeDestroyed, for the rows that are still required. A restore can bring back the state of a
// bucket from before its repair.
func (s *Subject) isDamaged() bool {
	repaired := s.repaired.Load()
	if repaired == nil || hasGoneBack(s.cluster, s.start.events) {
		return s.mayBeDestroyed()
	}
	return s.mayBeDestroyedSince(*repaired)
}

// recordRepair gives up the rows that may have been destroyed since the last repair, so that later ones are required again.
func (s *Subject) recordRepair() {
	last := cmp.Or(s.repaired.Load(), &s.start)
	if s.mayBeDestroyedSince(*last) {
		s.history.addLoss(Loss{Owner: s.id, At: s.history.now(), IsTotal: true})
		s.repaired.Store(new(s.now()))
	}
}

// mayLackRows reports whether the operator may find that no server has a row of a bucket.
func (s *Subject) mayLackRows(b catalog.BucketRef) bool {
	showsRow := func(op Op) bool {
		return op.Rows.Append != nil && op.Rows.Object.Bucket(catalog.BucketID(op.Rows.Bucket)) == b
	}
	mayBeEmpty := s.isDropped && !slices.ContainsFunc(s.history.servedCalls(s.id), showsRow)
	isGivenUp := slices.ContainsFunc(s.listLosses(), func(l Loss) bool { return l.IsTotal && l.Source == b.Object() })
	return mayBeEmpty || isGivenUp || s.mayBeReleased() || s.mayBeDestroyed()
}

// isExcused reports whether the log that has served a call may lack rows. Released rows are only missing with the operator's consent: to an
// empty bucket, to a successor whose disks have all been renewed, or to the election of a replica that was late to delete them.
func (s *Subject) isExcused(call *RowCall) bool {
	if !s.mayBeReleased() {
		return s.isDamaged()
	}

	isRecovery := func(e cluster.Event) bool { return e.Kind == "stave-recover" }
	hasRows := call.Append != nil || len(call.Scan.Rows) > 0
	mayBeElected := hasRows && slices.ContainsFunc(s.cluster.Events()[s.start.events:], isRecovery)
	mayBeAdopted := s.mayBeResharded.Load() && s.cluster.Counts()["serve-successors"] > 0
	hasConsent := s.mayBeEmptied.Load() || mayBeElected || mayBeAdopted
	return hasConsent || s.mayBeDestroyed()
}

// damagedDisks returns the most servers that have lost files between two repairs, since the cluster had the given number
// of events.
func damagedDisks(c *cluster.Cluster, events int) (most int) {
	damaged := map[string]bool{}
	for _, e := range c.Events()[events:] {
		losesUnsynced := e.Kind == "power-loss" && c.NoSync()
		losesFiles := e.Kind == "wipe" || e.Kind == "restore-dir" || losesUnsynced
		host := strings.TrimPrefix(e.Text, e.Kind+" ")
		if losesFiles && slices.Contains(c.Tablets(), host) {
			damaged[host] = true
		}

		most = max(most, len(damaged))
		if e.Kind == fullyReplicated {
			clear(damaged)
		}
	}
	return most
}

// bringBack undrops the subject, and applies all rules. It returns an error until that is served, or need not return.
func (s *Subject) bringBack(ctx context.Context, cl *client.Client) error {
	live, err := s.find(ctx, cl)
	if err == nil && live.timeline == s.purged && !s.mayBeResharded.Load() { // otherwise, that may have been its source
		s.history.Violation("at %s, %s exists after its purge", seconds(s.history.now()), s)
	}
	if !isAbsent(err) {
		return s.readAll(ctx, cl)
	}

	replace := errors.Is(err, errNameTaken) && s.scope != dropsDatabase
	undropErr := s.undrop(ctx, cl, replace)
	now, err := s.currentTimeline(ctx, cl)
	if err != nil {
		return err
	}

	switch {
	case isAbsent(undropErr) && now != s.created && !s.isInAllRestores():
		return nil
	case isAbsent(undropErr) && s.mayBeReleased():
		if !s.mayBePurged.Load() {
			s.history.countEffect("grace-ended")
		}
		s.history.setOngoing(s, duringDrop, false)
		return nil
	case undropErr != nil:
		return fmt.Errorf("undrop %s: %w", s, undropErr)
	case now == s.purged:
		s.history.Violation("at %s, %s was undropped after its purge", seconds(s.history.now()), s)
	}

	s.undrops.Add(1)
	s.history.countEffect("undropped")
	s.history.addAction(s, "undrop")
	if replace {
		s.history.countEffect("undrop-replaced")
	}
	return s.readAll(ctx, cl)
}

// isInAllRestores reports whether the catalog has only gone back to snapshots in which the subject is live.
func (s *Subject) isInAllRestores() bool {
	h := s.history
	counts := s.cluster.Counts()
	if counts["revert"]+counts["new-group"] > 0 || h.pendingRestores.Load() > 0 {
		return false
	}

	h.mu.Lock()
	defer h.mu.Unlock()
	later := slices.DeleteFunc(slices.Clone(h.Restores), func(r Restored) bool {
		return r.Outcome != Unknown && r.Return < s.createdAt
	})
	lacksSubject := func(r Restored) bool { return r.State.Placement(s.first.Object) == nil }
	return len(later) > 0 && !slices.ContainsFunc(later, lacksSubject) // the CLI's restores are not recorded
}

func (s *Subject) checkIfPresent(ctx context.Context, cl *client.Client) error {
	if err := s.readAll(ctx, cl); !isAbsent(err) {
		return err
	}
	return nil
}

// hasGoneBack reports whether the catalog has been replaced since the cluster had the given number of events.
func hasGoneBack(c *cluster.Cluster, events int) bool {
	return slices.ContainsFunc(c.Events()[events:], func(e cluster.Event) bool {
		return e.Kind == "restore" || e.Kind == "revert" || e.Kind == "new-group"
	})
}

// fullyReplicated is the event of a cluster in which no bucket lacks a copy, whether it is dropped or not.
const fullyReplicated = "fully-replicated"

// awaitFullReplication records fullyReplicated if that becomes true. Frozen and stranded buckets prevent it.
func awaitFullReplication(ctx context.Context, c *cluster.Cluster, h *History) {
	err := pollTablets(ctx, c, 2*tabletserver.TTL, func(ctx context.Context, cl *client.Client, _ []bool) error {
		status, err := pb.NewClusterClient(cl).Status(ctx, &pb.StatusRequest{Consistency: &pb.Consistency{
			Level: pb.ConsistencyLevel_CONSISTENCY_LEVEL_LINEARIZABLE,
		}})
		if err != nil {
			return err
		}
		if counts := status.GetCounts(); counts.GetLeaderlessBuckets()+counts.GetUnderReplicatedBuckets() > 0 {
			return errors.New("a bucket lacks a copy")
		}

		waiting, err := listWaiting(ctx, cl, "")
		for _, o := range waiting {
			if o.GetCopies().GetFrozenBuckets() > 0 && !hasGoneBack(c, 0) {
				h.Violation("at %s, %v is not repaired, although the catalog has never gone back", seconds(h.now()), o)
				return nil
			}
			if o.GetCopies().GetLaggingBuckets()+o.GetCopies().GetFrozenBuckets() > 0 {
				return fmt.Errorf("%v lacks a copy", o)
			}
		}
		return err
	})
	if err != nil {
		return
	}

	c.Record(fullyReplicated, "every bucket has all of its copies")
	for _, s := range h.Subjects() {
		s.recordRepair()
	}
}
