package faults

import (
	"context"
	"slices"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
	"github.com/stavedb/stave/cmd/internal/chaos/history"
	"github.com/stavedb/stave/internal/testing/tabletserver"
)

// handOverDeaf relies on the servers' MaxLag being half of their TTL. A leader that was elected too early could
// therefore remove the old one from the ISR, and commit, while that one's lease is still valid.
func handOverDeaf(ctx context.Context, t *Target, a args) error {
	c := t.Cluster
	cl, err := c.Client(nil)
	if err != nil {
		return err
	}
	defer func() { _ = cl.Close() }()

	table, _, err := cl.Table(ctx, history.RowTable)
	if err != nil {
		return err
	}

	b := table.Placement.Bucket(a.number)
	needsStandIn := a.word == "elect"
	if needsStandIn && b.Leader == b.Replicas[0] {
		if err := t.displace(ctx, c.Tablets()[b.Leader]); err != nil {
			return err
		}
		table, _, err = cl.Table(ctx, history.RowTable)
		if err != nil {
			return err
		}
		b = table.Placement.Bucket(a.number)
	}
	if b.Leader == catalog.NoServer {
		return nil // another change has come first
	}

	leader := c.Tablets()[b.Leader]
	if a.word == "stall" {
		err = t.stallDeaf(ctx, leader)
	} else {
		err = c.Isolate(leader, false)
	}
	if err != nil {
		return err
	}

	ref := catalog.BucketRef{Table: table.ID, Bucket: catalog.BucketID(a.number)}
	if change := t.plannedChange(a.word, ref, b); change != nil {
		_, err := cl.Do(ctx, change)
		t.Cluster.Tolerate(err)
	}
	if err := history.ProbeOldLeader(ctx, c, t.History, cl, table, int32(a.number)); err != nil {
		return err
	}

	cluster.Sleep(ctx, tabletserver.TTL) // a drain only ends with the server's lease
	return nil
}

// displace restarts a server, so that others lead its buckets until the balancer returns them.
func (t *Target) displace(ctx context.Context, id string) error {
	if err := t.Cluster.Stop(ctx, id); err != nil {
		return err
	}
	if err := t.Cluster.Start(id); err != nil {
		return err
	}
	return history.AwaitISR(ctx, t.Cluster, history.RowReplicas, time.Minute)
}

// stallDeaf makes a leader report that it cannot commit. It stops receiving from the nodes shortly before that.
func (t *Target) stallDeaf(ctx context.Context, leader string) error {
	if err := t.Cluster.Partition(one(leader), t.otherTablets(leader)); err != nil {
		return err
	}
	cluster.Sleep(ctx, tabletserver.TTL/3)
	return t.Cluster.OneWay(leader, true)
}

// plannedChange returns the command that takes a bucket from its leader, or nil if the leader resigns by itself.
func (t *Target) plannedChange(kind string, ref catalog.BucketRef, b catalog.Bucket) catalog.Command {
	switch kind {
	case "elect":
		return catalog.ElectLeaders{Reason: catalog.ElectPreferred, Buckets: []catalog.BucketRef{ref}}
	case "drain":
		return catalog.ElectLeaders{Reason: catalog.ElectControlledShutdown, Server: catalog.Some(b.Leader)}
	case "move":
		// The leader stays as the last replica if there are too few other servers.
		others := t.serverIDs(t.otherTablets(t.Cluster.Tablets()[b.Leader]))
		to := slices.Concat(others, []catalog.ServerID{b.Leader})[:history.RowReplicas]
		return catalog.Reassign{Moves: []catalog.Move{{Bucket: ref, To: to}}}
	}
	return nil
}
