package cli

import (
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
)

// routeAnswer is the JSON of a route.
type routeAnswer struct {
	Table       string       `json:"table"`
	TableID     uint64       `json:"table_id"`
	PartitionID *uint64      `json:"partition_id,omitempty"`
	Partition   string       `json:"partition"`
	Bucket      int32        `json:"bucket"`
	BucketCount int32        `json:"bucket_count"`
	LayoutEpoch uint64       `json:"layout_epoch"`
	Leader      *routeLeader `json:"leader"`
	Explain     *routeReason `json:"explain,omitempty"`
}

type routeLeader struct {
	ServerID    int32    `json:"server_id"`
	Listeners   []string `json:"listeners"`
	LeaderEpoch int32    `json:"leader_epoch"`
}

type routeReason struct {
	Format     string   `json:"format"`
	KeyColumns []string `json:"key_columns"`
	Key        string   `json:"key"`
	Function   string   `json:"function"`
	Hash       int32    `json:"hash"`
	Why        string   `json:"why"`
}

func (a *app) routeCommand() *cobra.Command {
	var r pb.RouteRequest
	c := a.verb(&cobra.Command{
		Use: "route DB.T", Short: "Tell the one bucket of a row",
		Long: `Tell the partition and the bucket that a row belongs to, by the partition's own bucket
count, and who leads the bucket. With --create a missing partition is created.`,
		Example: `  stave route shop.orders --row '{"a":1,"dt":"2026-11-30"}' --explain`,
	}, func(ctx context.Context, s *connection, args []string) error {
		if len(r.Rows) != 1 {
			return usagef("--row is given %d times, want one row, as a JSON object of its columns; POST /v1/tables/%s:route takes many", len(r.Rows), args[0])
		}
		r.Consistency, r.Table = a.read(), args[0]
		v, err := s.route(ctx, &r)
		if err != nil {
			return err
		}
		if err := a.show(v, v.grid()); err != nil || v.Explain == nil || a.json() {
			return err
		}
		x := v.Explain
		return a.print(fmt.Sprintf("\nkey = %s (%s, encoded as in %s tables)\nhash = %s = %d\nbucket = %s mod %d = %d\n%s\n",
			x.Key, oneLine(strings.Join(x.KeyColumns, ", ")), x.Format, x.Function, x.Hash, magnitude(x.Hash), v.BucketCount, v.Bucket, x.Why))
	})
	c.Flags().StringArrayVar(&r.Rows, "row", nil, `the row as a JSON object, such as '{"a":1,"dt":"2026-11-30"}'; columns that are no key may be left out`)
	c.Flags().BoolVar(&r.CreatePartitions, "create", false, "create the partition if it does not exist")
	c.Flags().BoolVar(&r.Explain, "explain", false, "show the encoded key, the function and where the count comes from")
	return c
}

// magnitude formats the absolute value of a hash, from which the bucket is computed. Paimon's
// hashes may be negative.
func magnitude(hash int32) string {
	if hash < 0 {
		return fmt.Sprintf("|%d|", hash)
	}
	return fmt.Sprint(hash)
}

func (s *connection) route(ctx context.Context, req *pb.RouteRequest) (*routeAnswer, error) {
	res, err := s.catalog.Route(ctx, req)
	if err != nil {
		return nil, err
	}
	if len(res.GetOutcomes()) != 1 {
		return nil, fmt.Errorf("%d outcomes for one row", len(res.GetOutcomes()))
	}
	if e := res.GetOutcomes()[0].GetError(); e != nil {
		err := api.ErrorFromProto(&pb.Error{Name: e.GetCode(), Message: e.GetMessage()})
		switch {
		case isCode(err, catalog.ErrInvalidArgument):
			return nil, usagef("--row: %s", e.GetMessage())
		case isCode(err, catalog.ErrPartitionNotExists) && !req.GetCreatePartitions():
			return nil, &catalog.Error{Code: catalog.ErrPartitionNotExists, Message: e.GetMessage() + "; --create creates it"}
		}
		return nil, err
	}
	r := res.GetOutcomes()[0].GetRoute()
	out := &routeAnswer{
		Table: req.GetTable(), TableID: res.GetTableId(), PartitionID: r.PartitionId, Partition: r.GetPartition(),
		Bucket: r.GetBucket(), BucketCount: r.GetBucketCount(), LayoutEpoch: r.GetLayoutEpoch(),
	}
	if v := r.GetLeader(); v != nil {
		out.Leader = &routeLeader{ServerID: v.GetServerId(), Listeners: v.GetListeners(), LeaderEpoch: v.GetLeaderEpoch()}
	}
	if e := r.GetExplanation(); e != nil {
		out.Explain = &routeReason{Format: e.GetFormat(), KeyColumns: e.GetKeyColumns(), Key: e.GetKey(), Function: e.GetFunction(), Hash: e.GetHash(), Why: e.GetBucketCountSource()}
	}
	return out, nil
}

func (r *routeAnswer) grid() *grid {
	g := newGrid("TABLE", "PARTITION", "ID", "BUCKET", "OF", "TABLE EPOCH", "LEADER")
	partition, id, leader := "-", "-", "-"
	if r.PartitionID != nil {
		partition, id = r.Partition, fmt.Sprint(*r.PartitionID)
	}
	if r.Leader != nil {
		leader = fmt.Sprintf("%d (%s)", r.Leader.ServerID, strings.Join(r.Leader.Listeners, ", "))
	}
	g.add(r.Table, partition, id, r.Bucket, r.BucketCount, r.LayoutEpoch, leader)
	return g
}
