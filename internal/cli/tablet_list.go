package cli

import (
	"context"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
)

// tabletServer is the JSON of a tablet server, with values derived from other rows of the same
// state. They are absent if those rows were not read.
type tabletServer struct {
	api.Server
	// Leaders and Replicas count buckets.
	Leaders  *int `json:"leaders,omitempty"`
	Replicas *int `json:"replicas,omitempty"`
	// LeaseAgeMS is the time on the lease clock since the last renewal that is in the replicated
	// state.
	LeaseAgeMS *int64 `json:"lease_age_ms,omitempty"`
}

func (a *app) showServers(v any, list ...tabletServer) error {
	g := newGrid("SERVER", "STATE", "LEADERS", "REPLICAS", "LEASE AGE", "TTL", "TAG", "LISTENERS", "RACK", "INCARNATION", "DIRECTORY", "REVISION")
	for _, s := range list {
		age := ""
		if s.LeaseAgeMS != nil {
			age = millis(*s.LeaseAgeMS).String()
		}
		g.add(s.ServerID, serverState(s.Server), orDash(s.Leaders), orDash(s.Replicas), age, millis(s.TTLMS), strings.ReplaceAll(s.Tag, "_", "-"),
			join(s.Listeners), s.Rack, s.Incarnation, s.DirectoryID, s.Revision)
	}
	return a.show(v, g)
}

func millis(n int64) time.Duration { return time.Duration(n) * time.Millisecond }

func serverState(s api.Server) string {
	switch {
	case !s.Live:
		return "expired"
	case s.ShuttingDown:
		return "draining"
	}
	return "live"
}

func (a *app) tabletList() *cobra.Command {
	return a.verb(&cobra.Command{
		Use: "list", Short: "List all tablet servers with the buckets they hold",
		Long: `List all tablet servers with the buckets they hold and lead, from one state. The lease
age counts from the last renewal that was replicated; leaders keep fresher ones in
memory. With --consistency stale or at-least only the records are read, and nothing
is counted.`,
		Example: "  stave tablet list",
	}, func(ctx context.Context, s *connection, _ []string) (err error) {
		var list []tabletServer
		if read := a.read(); read == nil {
			list, err = s.countedServers(ctx)
		} else {
			req := &pb.ListServersRequest{Consistency: read}
			list, err = rows(ctx, s, pb.Placement_ListServers_FullMethodName, req, (*pb.ListServersResponse).GetServers,
				func(v *pb.Server) tabletServer { return tabletServer{Server: api.ServerJSON(v)} })
		}
		if err != nil {
			return err
		}
		return a.showServers(list, list...)
	})
}

// countedServers reads records and placements from one linearizable state: the snapshot at the
// beginning of a watch.
func (s *connection) countedServers(ctx context.Context) ([]tabletServer, error) {
	w, err := s.Watch(ctx, client.WatchOptions{Snapshot: true, Filter: client.WatchFilter{Kinds: []catalog.ObjectKind{
		catalog.ObjectCluster, catalog.ObjectTable, catalog.ObjectPartition, catalog.ObjectServer,
	}}})
	if err != nil {
		return nil, err
	}
	defer w.Close() //nolint:errcheck // it only waits
	for {
		b, err := w.Next(ctx)
		if err != nil {
			return nil, err
		}
		if b.Snapshot {
			return countServers(b.Objects), nil
		}
	}
}

func countServers(rows []*pb.Object) []tabletServer {
	leaders, replicas := map[int32]int{}, map[int32]int{}
	count := func(p *pb.Assignment) {
		for _, b := range p.GetBuckets() {
			if b.Leader != nil {
				leaders[b.GetLeader()]++
			}
			for _, id := range b.GetReplicas() {
				replicas[id]++
			}
		}
	}
	var lease int64
	var servers []*pb.Server
	for _, row := range rows {
		count(row.GetTable().GetAssignment())
		count(row.GetPartition().GetAssignment())
		if c := row.GetCluster(); c != nil {
			lease = c.GetLeaseClockMs()
		}
		if v := row.GetServer(); v != nil {
			servers = append(servers, v)
		}
	}
	out := []tabletServer{}
	for _, v := range servers {
		led, held, age := leaders[v.GetServerId()], replicas[v.GetServerId()], lease-v.GetRenewTimeMs()
		out = append(out, tabletServer{Server: api.ServerJSON(v), Leaders: &led, Replicas: &held, LeaseAgeMS: &age})
	}
	return out
}
