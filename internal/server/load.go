package server

import (
	"context"
	"time"

	"google.golang.org/protobuf/proto"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/raftnode"
)

// addLoad adds the leader's recent writes and the members' disk syncs to a status.
func addLoad(ctx context.Context, out *pb.StatusResponse, activity map[string]raftnode.Activity) {
	for _, m := range out.GetMembers() {
		a, responded := activity[m.GetMember().GetNodeId()]
		if !responded {
			continue
		}
		if a.Syncs.Count > 0 {
			m.LogSyncUs = proto.Uint64(meanMicros(a.Syncs.Time, a.Syncs.Count))
		}
		if m.GetLeader() {
			out.Writes = writeLoad(ctx, a.Writes)
		}
	}
}

// writeLoad omits the accounts of others, unless the caller may read all databases. An account's name and traffic
// reveal who uses a database, and how much.
func writeLoad(ctx context.Context, load raftnode.WriteLoad) *pb.WriteLoad {
	seesAll := CallerPermissions(ctx).Allows(catalog.Reader, catalog.AllDatabases)
	out := &pb.WriteLoad{
		PeriodMs: uint64(load.Period.Milliseconds()), Total: accountLoad(load.Total), OwnAccountOnly: !seesAll,
	}
	for _, u := range load.Busiest {
		if seesAll || u.Account == CallOf(ctx).Account() {
			out.BusiestAccounts = append(out.BusiestAccounts, accountLoad(u))
		}
	}
	return out
}

func accountLoad(u raftnode.WriteUsage) *pb.AccountLoad {
	return &pb.AccountLoad{
		Account: u.Account, Commands: uint64(u.Commands), Bytes: uint64(u.Bytes), Work: uint64(u.Work),
		QueueUs:       meanMicros(u.Times.Queue, u.Commands),
		ReplicationUs: meanMicros(u.Times.Replication, u.Commands),
		ApplyUs:       meanMicros(u.Times.Apply, u.Commands),
	}
}

func meanMicros(total time.Duration, count int64) uint64 {
	return uint64(total.Microseconds() / max(count, 1))
}
