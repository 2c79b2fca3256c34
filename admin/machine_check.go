package admin

import (
	"context"
	"fmt"
	"slices"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/plural"
)

// checkReplaceable rejects a replacement that cannot succeed, before anything is changed.
func (a *Admin) checkReplaceable(ctx context.Context, m, replacement Machine, old machineState) error {
	keepsNodeID := m.Node == replacement.Node
	keepsServerID := m.Server.Set && m.Server == replacement.Server
	isRunning := old.node != nil && old.node.Reachable

	if keepsNodeID {
		// An interrupted call may have removed the node, and the new one is added in any case.
		m.Node = ""
	}
	if err := checkIDs(m, old); err != nil {
		return err
	}

	if m.Node != "" && old.node == nil {
		if err := a.checkAlreadyAdded(ctx, m, replacement); err != nil {
			return err
		}
	}

	onlyReplacesNode := keepsNodeID && !replacement.Server.Set && old.interrupted == nil
	switch {
	case isRunning && onlyReplacesNode && !old.node.Voter:
		return invalidf("node %s is a running non-voter, so it was not replaced; stop it first, or promote it", old.node.ID)
	case isRunning && onlyReplacesNode:
		return invalidf("node %s is running as a voter, so it was not replaced; stop it first, unless it is the replacement",
			old.node.ID)
	case isRunning && keepsServerID && !keepsNodeID:
		return invalidf("node %s is running, so the replacement cannot use tablet server ID %d; "+
			"stop the old machine, or specify another ID", m.Node, m.Server.V)
	case keepsServerID:
		return a.checkInPlace(ctx, m.Server.V, old)
	}
	return nil
}

// checkAlreadyAdded is for an old node that is not a member. An interrupted call would have added the new one first.
func (a *Admin) checkAlreadyAdded(ctx context.Context, m, replacement Machine) error {
	members, err := retryValue(ctx, a, "read the members", a.Members)
	if err != nil {
		return err
	}
	if _, isAdded := findMember(members, replacement.Node); !isAdded {
		return invalidf("node %s is not a member; check the ID, or only add %s if it was removed", m.Node, replacement.Node)
	}
	return nil
}

// checkInPlace rejects the replacement of a tablet server that keeps its ID, if that cannot succeed.
func (a *Admin) checkInPlace(ctx context.Context, id catalog.ServerID, old machineState) error {
	awaitsRestore, err := retryValue(ctx, a, "read the status", func(ctx context.Context) (bool, error) {
		status, err := a.latestStatus(ctx, false)
		return status.GetCluster().GetAwaitsRestore(), err
	})
	if err != nil || awaitsRestore { // the servers and the permissions arrive with the snapshot
		return err
	}

	// The lists that show the progress omit the databases that the caller cannot read. This request needs all of them.
	err = a.retry(ctx, "read all buckets", func(ctx context.Context) error {
		_, err := a.placement().GetRebalance(ctx, &pb.GetRebalanceRequest{})
		return err
	})
	if err != nil {
		return err
	}

	isNodeRunning := old.node != nil && old.node.Reachable
	switch {
	case old.server == nil && old.interrupted == nil:
		return a.checkAbandoned(ctx, id)
	case old.server != nil && !isNodeRunning:
		return a.checkCopiesWithout(ctx, old.server)
	}
	return nil
}

// checkAbandoned rejects the ID of a server that is not registered, unless buckets still list it, as after Recover.
func (a *Admin) checkAbandoned(ctx context.Context, id catalog.ServerID) error {
	return a.retry(ctx, fmt.Sprint("find the buckets of tablet server ", id), func(ctx context.Context) error {
		buckets, err := a.settledBuckets(ctx, &pb.ListBucketsRequest{Leaderless: true, UnderReplicated: true})
		if err != nil {
			return err
		}

		listsServer := func(b *pb.Bucket) bool { return slices.Contains(b.GetState().GetReplicas(), int32(id)) }
		if !slices.ContainsFunc(buckets, listsServer) {
			return invalidf("tablet server %d is not registered, and has no replicas; check the ID, or omit it", id)
		}
		return nil
	})
}

// checkCopiesWithout returns an error if a server is down and has the only copy of a bucket. The cluster then does
// not let an empty directory register with its ID.
func (a *Admin) checkCopiesWithout(ctx context.Context, old *catalog.Server) error {
	if old.Storage == catalog.StorageShared {
		return nil
	}

	return a.retry(ctx, fmt.Sprint("check the buckets of tablet server ", old.ID), func(ctx context.Context) error {
		servers, err := a.servers(ctx)
		if err != nil {
			return err
		}
		now := servers[old.ID]
		if now == nil || hasRenewed(old, now) {
			return nil
		}
		if now.Live {
			return notYet("its lease has not expired yet")
		}

		buckets, err := a.settledBuckets(ctx, &pb.ListBucketsRequest{Leaderless: true})
		if err != nil {
			return err
		}
		buckets = slices.DeleteFunc(buckets, func(b *pb.Bucket) bool { return !isOnlyHolder(b.GetState(), old.ID) })
		if len(buckets) > 0 {
			return invalidf("tablet server %d has the only copy of %s, such as %s; "+
				"start it, or run 'stave recover'", old.ID, plural.Count(len(buckets), "bucket"), describeBucket(buckets[0]))
		}
		return nil
	})
}

func isOnlyHolder(b *pb.BucketState, id catalog.ServerID) bool {
	holders := slices.Concat(b.GetIsr(), b.GetEligible(), b.GetSuspect())
	return b.GetReady() && slices.Equal(holders, []int32{int32(id)})
}
