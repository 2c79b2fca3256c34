package admin

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
)

// reusedID is a table or partition whose replicas are offline, because their storage has orphans with the same ID.
// Only an operator can decide which rows to give up.
type reusedID struct {
	object  string // as in "partition p of table db.t"
	servers []catalog.ServerID
}

type reusedIDs []reusedID

// findReusedIDs returns the orphans of live servers that occupy one of their assigned buckets. A server lists those
// first, so it has at least one entry if any of its replicas is affected.
func (a *Admin) findReusedIDs(ctx context.Context, servers map[catalog.ServerID]*catalog.Server) (reusedIDs, error) {
	holders := map[catalog.BucketRef][]catalog.ServerID{}
	for _, id := range serversWithOrphans(servers) {
		for _, ref := range servers[id].Orphans {
			holders[ref] = append(holders[ref], id)
		}
	}
	if len(holders) == 0 {
		return nil, nil
	}

	buckets, err := a.settledBuckets(ctx, &pb.ListBucketsRequest{})
	if err != nil {
		return nil, err
	}

	var found reusedIDs
	for _, b := range buckets {
		for _, id := range holders[bucketRef(b)] {
			if slices.Contains(b.GetState().GetReplicas(), int32(id)) {
				found = found.with(describeObject(b), id)
			}
		}
	}
	return found, nil
}

func serversWithOrphans(servers map[catalog.ServerID]*catalog.Server) []catalog.ServerID {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(servers)), func(id catalog.ServerID) bool {
		return !servers[id].Live || len(servers[id].Orphans) == 0
	})
}

func describeObject(b *pb.Bucket) string {
	if b.GetPartition() == "" {
		return "table " + b.GetTable()
	}
	return fmt.Sprintf("partition %s of table %s", b.GetPartition(), b.GetTable())
}

func (r reusedIDs) with(object string, server catalog.ServerID) reusedIDs {
	i := slices.IndexFunc(r, func(x reusedID) bool { return x.object == object })
	if i < 0 {
		return append(r, reusedID{object: object, servers: []catalog.ServerID{server}})
	}

	r[i].servers = append(r[i].servers, server)
	slices.Sort(r[i].servers)
	return r
}

// of returns the entry of one object, if there is one.
func (r reusedIDs) of(object string) reusedIDs {
	return slices.DeleteFunc(slices.Clone(r), func(x reusedID) bool { return x.object != object })
}

// affects reports whether a server has such a replica.
func (r reusedIDs) affects(server int32) bool {
	return slices.ContainsFunc(r, func(x reusedID) bool { return slices.Contains(x.servers, catalog.ServerID(server)) })
}

// err returns the error that names the operator's choices, or nil if the list is empty.
func (r reusedIDs) err() error {
	if len(r) == 0 {
		return nil
	}

	var places []string
	for _, x := range r {
		places = append(places, fmt.Sprintf("%s on tablet servers %v", x.object, x.servers))
	}
	message := "these replicas are offline, because their storage has the rows of a table or partition that had the " +
		"same ID before the cluster went back: " + strings.Join(places, ", ") + "; no rows were deleted. " +
		"To read the forgotten rows again, run 'stave snapshot restore' with a backup that has their table or " +
		"partition, which discards all later changes. To give them up, drop and purge each listed table or partition, which " +
		"also gives up its own rows, and create it again; with local disks, tablet.Server.DeleteOrphans on the listed " +
		"servers deletes only the orphans. Then run 'stave recover' again"
	return &catalog.Error{Code: catalog.ErrInvalidArgument, Reason: ReasonReusedID, Message: message}
}

// checkNoReusedIDs returns a permanent error if a replica cannot come online without an operator's choice.
func (a *Admin) checkNoReusedIDs(ctx context.Context) error {
	servers, err := a.servers(ctx)
	if err != nil {
		return err
	}
	reused, err := a.findReusedIDs(ctx, servers)
	if err != nil {
		return err
	}
	return reused.err()
}

// reviewOrphans reports the rows that the recovered cluster does not serve. A bucket can have a leader and a full ISR
// before its servers have looked at their storage, which they do between their registration and their next renewal.
func (a *Admin) reviewOrphans(ctx context.Context) error {
	before, err := retryValue(ctx, a, "read the tablet servers", a.servers)
	if err != nil {
		return err
	}

	return a.retry(ctx, "find the rows that the cluster does not know", func(ctx context.Context) error {
		servers, err := a.servers(ctx)
		if err != nil {
			return err
		}
		for _, id := range slices.Sorted(maps.Keys(servers)) {
			if servers[id].Live && !hasRenewed(before[id], servers[id]) {
				return notYet("tablet server %d has not renewed its lease yet", id)
			}
		}
		if err := a.checkNoReusedIDs(ctx); err != nil {
			return err
		}
		if err := a.checkNoUndecided(ctx); err != nil {
			return err
		}

		if ids := serversWithOrphans(servers); len(ids) > 0 {
			a.reportf("tablet servers %v keep rows of tables or partitions that the cluster does not know; "+
				"to read them again, run 'stave snapshot restore' with a backup that has those", ids)
		}
		return nil
	})
}
