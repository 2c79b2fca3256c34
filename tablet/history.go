package tablet

import (
	"context"
	"errors"
	"fmt"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/feed"
	"github.com/stavedb/stave/internal/syscmd"
)

// A cluster whose state has gone back, for example to VM images, would issue IDs and epochs again that this server's
// data already has. Two rules keep a number from naming two things:
//
//  1. The server acts on a feed update only after it has acknowledged the update to the cluster, and has then stored
//     its revision. Only this server advances that number in the cluster's record. If the stored one is higher, the
//     cluster has gone back, however far it has advanced since. The server then serves nothing and reports that,
//     which stops the whole cluster until an operator restores it.
//  2. Data is stored together with the feed.Activation.Creation of its table or partition. That covers the IDs which
//     the cluster issued again before the first report.

// clusterHistory is what the server's storage knows about the cluster. Only Server.run and its feed use it after the
// start.
type clusterHistory struct {
	*core
	store historyStore

	origin origin
	// seen is the revision of the last feed update that the server has acted on.
	seen catalog.Revision
}

// historyStore keeps a clusterHistory with the data: in the directory, or in the claims on shared storage.
type historyStore interface {
	// readOrigin returns the origin of the data. For unused data, shared storage records the given one, because other
	// servers may start at the same time. All other storage returns zero.
	readOrigin(ctx context.Context, first origin) (origin, error)
	// setOrigin replaces the origin. The change may only be durable once checkpointer.setIncarnation has succeeded.
	setOrigin(ctx context.Context, o origin) error
	// readSeen returns the revision of each server that uses the storage. This server's may be older than the one that
	// it has saved since it started.
	readSeen(ctx context.Context) (map[catalog.ServerID]catalog.Revision, error)
	// saveSeen durably stores this server's revision, to which the given updates lead.
	saveSeen(ctx context.Context, seen catalog.Revision, steps []feed.Step) error
}

// noRecords is the historyStore of a plain SharedStore, which has no data to protect. Its history ends with the
// process.
type noRecords struct{ origin origin }

func (n *noRecords) readOrigin(context.Context, origin) (origin, error) { return n.origin, nil }

func (n *noRecords) setOrigin(_ context.Context, o origin) error {
	n.origin = o
	return nil
}

func (*noRecords) readSeen(context.Context) (map[catalog.ServerID]catalog.Revision, error) {
	return nil, nil
}

func (*noRecords) saveSeen(context.Context, catalog.Revision, []feed.Step) error { return nil }

// These errors end a registration, because the server cannot follow the feed.
var (
	errCannotRecord  = errors.New("the storage cannot record the state of the cluster")
	errDirectoryHung = fmt.Errorf("%w: a write to Config.Dir hangs; check the disk", errCannotRecord)
)

// changesReplicas reports whether rule 1 applies to a feed update.
func changesReplicas(step feed.Step) bool {
	return step.Snapshot || step.Rows() > len(step.Epochs)+len(step.Past)
}

// recordSteps applies rule 1 to feed updates.
func (h *clusterHistory) recordSteps(ctx context.Context, reg *registration, steps []feed.Step) error {
	seen := max(h.seen, steps[len(steps)-1].Revision)
	_, err := h.client.Do(ctx, syscmd.AckFeed{
		Server: reg.lease.ID, Incarnation: reg.lease.Incarnation, Previous: h.seen, Seen: seen,
	})
	if err != nil {
		return fmt.Errorf("acknowledge revision %d: %w", seen, err)
	}

	if err := h.saveSeen(seen, steps); err != nil {
		return err
	}
	h.seen = seen
	return nil
}

// saveSeen durably stores a revision, and the replica lists in the updates that lead to it.
func (h *clusterHistory) saveSeen(seen catalog.Revision, steps []feed.Step) error {
	if err := h.store.saveSeen(h.ctx, seen, steps); err != nil {
		return fmt.Errorf("%w: %w", errCannotRecord, err)
	}
	return nil
}

// loadSeen reads this server's revision from the storage. Shared storage also has the data of servers which may never
// run again, so it reports the highest of their revisions. The cluster ignores one that it remembers.
func (h *clusterHistory) loadSeen(ctx context.Context) error {
	seen, err := h.store.readSeen(ctx)
	if err != nil {
		return err
	}
	h.seen = max(h.seen, seen[h.cfg.ID])

	report := syscmd.ReportRollback{Server: h.cfg.ID, ClusterID: h.origin.Cluster, Seen: h.seen}
	for id, revision := range seen {
		if revision > report.Seen {
			report.Server = id
			report.Seen = revision
		}
	}
	if report.Server == h.cfg.ID {
		return nil // the registration has this revision
	}

	if _, err := h.client.Do(ctx, report); err != nil {
		return fmt.Errorf("report the revision that tablet server %d has seen: %w", report.Server, err)
	}
	return nil
}

func isRolledBack(err error) bool {
	rejection, ok := errors.AsType[*catalog.Error](err)
	return ok && rejection.Reason == catalog.ReasonRolledBack
}

// reportRollback is called when the cluster has rejected a registration because it has gone back. It returns a transient
// error, so that the server resumes after the restore.
func (h *clusterHistory) reportRollback(ctx context.Context, c *pb.ClusterState, rejection error) error {
	// A copy of the cluster is ahead of all data that it may adopt, and an unrelated cluster must not be stopped.
	if from := h.origin; from.Cluster != "" && from.Cluster != c.GetClusterId() {
		return invalidArgument("the data belongs to cluster %s, and cluster %s cannot adopt it; correct the endpoints, "+
			"or first restore a recent snapshot of the original there, as a copy: %s", from.Cluster, c.GetClusterId(), rejection)
	}

	_, err := h.client.Do(ctx, syscmd.ReportRollback{Server: h.cfg.ID, ClusterID: c.GetClusterId(), Seen: h.seen})
	if err != nil {
		return fmt.Errorf("report that the cluster has gone back: %w", err)
	}
	return &catalog.Error{Code: catalog.ErrUnavailable, Reason: catalog.ReasonRolledBack, Message: rejection.Error()}
}

// describeForeignData explains why rule 2 keeps a replica offline.
func describeForeignData(a *feed.Activation) string {
	name := "table " + a.Table
	if a.Bucket.Partition.Set {
		name = fmt.Sprintf("partition %s of table %s", a.Partition, a.Table)
	}

	return fmt.Sprintf("its storage has rows of another table or partition with the same ID, from before the cluster "+
		"went back. To keep those rows, restore a backup that has them. To delete them, drop and purge %s, and create it again", name)
}
