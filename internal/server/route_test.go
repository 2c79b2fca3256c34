package server_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testserver"
)

// routesOf returns the route of each row as "partition bucket/count", or its error code.
func routesOf(s *testserver.Node, r *pb.RouteRequest) []string {
	s.T.Helper()
	var out []string
	for _, o := range testkit.Must(s.Catalog.Route(s.Ctx(), r))(s.T).GetOutcomes() {
		if e := o.GetError(); e != nil {
			out = append(out, e.GetCode())
			continue
		}
		v := o.GetRoute()
		out = append(out, fmt.Sprintf("%s %d/%d", v.GetPartition(), v.GetBucket(), v.GetBucketCount()))
	}
	return out
}

// Each row has its own outcome, which is either an error or a bucket. The bucket is computed from
// the bucket count of the row's partition, even after a rescale.
func TestCatalog_Route(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.NewNode(t, nil)
		testkit.Must(s.Placement.RegisterServer(s.Ctx(), &pb.RegisterServerRequest{
			ServerId: 1, DirectoryId: "d1", Listeners: []string{"t1:9123"}, TtlMs: 600_000,
		}))(t)

		s.OrdersTable(4)
		testkit.Must(s.Catalog.CreatePartitions(s.Ctx(), &pb.CreatePartitionsRequest{
			Table: "shop.orders", Partitions: testserver.Dts("old"),
		}))(t)

		testkit.Must(s.Catalog.RescaleTable(s.Ctx(), &pb.RescaleTableRequest{Table: "shop.orders", Buckets: 7}))(t)
		testkit.Must(s.Catalog.CreatePartitions(s.Ctx(), &pb.CreatePartitionsRequest{
			Table: "shop.orders", Partitions: testserver.Dts("new"),
		}))(t)

		r := &pb.RouteRequest{Table: "shop.orders", Explain: true, Rows: []string{
			`{"a":7,"dt":"old"}`, `{"dt":"new","a":7}`, `{"a":7,"dt":"none"}`, `{"a":"x","dt":"old"}`, `{"dt":"old"}`, `{`, ``,
			`{"a":7,"dt":"a b"}`, `{"a":8,"dt":"old"}`,
		}}
		want := []string{
			"old 2/4", "new 1/7", "PARTITION_NOT_EXISTS", "INVALID_ARGUMENT", "INVALID_ARGUMENT", "INVALID_ARGUMENT",
			"INVALID_ARGUMENT", "INVALID_ARGUMENT", "old 0/4",
		}

		if d := cmp.Diff(want, routesOf(s, r)); d != "" {
			t.Errorf("routes (-want +got):\n%s", d)
		}

		for _, o := range testkit.Must(s.Catalog.Route(s.Ctx(), r))(t).GetOutcomes() {
			v := o.GetRoute()
			if v == nil {
				continue
			}

			e := v.GetExplanation()
			validLeader := v.GetLeader().GetServerId() == 1 && v.GetLeader().GetListeners()[0] == "t1:9123"
			validLayout := v.GetLayoutEpoch() == 1 && v.PartitionId != nil
			wantBucket := max(e.GetHash(), -e.GetHash()) % v.GetBucketCount()
			namesPartition := strings.Contains(e.GetBucketCountSource(), v.GetPartition())
			if !validLeader || !validLayout || v.GetBucket() != wantBucket || !namesPartition {
				t.Errorf("%v", v)
			}
		}

		for _, tt := range []struct {
			r    *pb.RouteRequest
			code catalog.Code
			want string
		}{
			{&pb.RouteRequest{Table: "shop.orders"}, catalog.ErrInvalidArgument, "rows is empty, must have 1 to 1024"},
			{
				&pb.RouteRequest{Table: "shop.orders", Rows: make([]string, 1025)}, catalog.ErrTooLarge,
				"rows has 1025 entries, must have 1 to 1024",
			},
			{&pb.RouteRequest{Table: "shop.none", Rows: r.GetRows()}, catalog.ErrTableNotExist, "shop.none"},
		} {
			_, err := s.Catalog.Route(s.Ctx(), tt.r)
			if err := wantCode(t, err, tt.code); !strings.Contains(err.Error(), tt.want) {
				t.Errorf("error = %v, want it to contain %q", err, tt.want)
			}
		}
	})
}

// A few missing partitions are created in one command. Each is created once and gets the table's
// bucket count. If a partition value is invalid or a limit is reached, only the affected rows fail.
func TestCatalog_Route_CreatePartitions(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.NewNode(t, nil)
		s.OrdersTable(4)
		testkit.Must(s.Catalog.CreatePartitions(s.Ctx(), &pb.CreatePartitionsRequest{
			Table: "shop.orders", Partitions: testserver.Dts("old"),
		}))(t)

		testkit.Must(s.Catalog.RescaleTable(s.Ctx(), &pb.RescaleTableRequest{Table: "shop.orders", Buckets: 7}))(t)
		before := s.Node.State().Revision()
		r := &pb.RouteRequest{Table: "shop.orders", CreatePartitions: true, Rows: []string{
			`{"a":7,"dt":"new"}`, `{"a":7,"dt":"old"}`, `{"a":7,"dt":"__x"}`, `{"a":7,"dt":"other"}`,
			`{"a":8,"dt":"new"}`, `{"dt":"unused"}`,
		}}

		want := []string{"new 1/7", "old 2/4", "PARTITION_SPEC_INVALID_EXCEPTION", "other 1/7", "new 5/7", "INVALID_ARGUMENT"}
		for range 2 {
			if d := cmp.Diff(want, routesOf(s, r)); d != "" {
				t.Errorf("routes (-want +got):\n%s", d)
			}
			if n := s.Node.State().Revision() - before; n != 1 {
				t.Errorf("routing used %d commands, want 1", n)
			}
		}

		testkit.Must(s.Cluster.SetLimits(s.Ctx(), &pb.SetLimitsRequest{Limits: &pb.Limits{Partitions: 3}}))(t)
		r.Rows = []string{`{"a":7,"dt":"fourth"}`, `{"a":7,"dt":"old"}`}
		if d := cmp.Diff([]string{"PARTITION_MAX_NUM_EXCEPTION", "old 2/4"}, routesOf(s, r)); d != "" {
			t.Errorf("above the limit (-want +got):\n%s", d)
		}
	})
}

// Routing rows requires the Reader role. Creating partitions requires the Writer role.
func TestCatalog_Route_Permissions(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.Start(t, testserver.Options{TLS: true})
		ann := s.At(s.Nodes[0], "ann")
		bob := s.At(s.Nodes[0], "bob")
		s.OK(ann.CreateDatabase("shop"), ann.Grant("bob reader shop"))
		testkit.Must(ann.Catalog.CreateTable(s.Ctx(), &pb.CreateTableRequest{
			Table: "shop.orders", Columns: []*pb.NewColumn{{Name: "a", Type: "INT"}, {Name: "dt", Type: "STRING"}},
			PartitionKeys: []string{"dt"}, BucketKeys: []string{"a"},
		}))(t)

		r := &pb.RouteRequest{Table: "shop.orders", Rows: []string{`{"a":7,"dt":"x"}`}}
		testkit.Must(bob.Catalog.Route(s.Ctx(), r))(t)
		r.CreatePartitions = true
		_, err := bob.Catalog.Route(s.Ctx(), r)
		wantCode(t, err, catalog.ErrAuthorization)
		_, err = bob.Catalog.RoutePartition(s.Ctx(), &pb.RoutePartitionRequest{Table: "shop.orders", Name: "x", Create: true})
		wantCode(t, err, catalog.ErrAuthorization)
		_, err = bob.Catalog.EnsureLayout(s.Ctx(), &pb.EnsureLayoutRequest{Table: "shop.orders", Names: []string{"x"}})
		wantCode(t, err, catalog.ErrAuthorization)
		s.OK(ann.Grant("bob writer shop"))
		if o := testkit.Must(bob.Catalog.Route(s.Ctx(), r))(t).GetOutcomes()[0]; o.GetRoute().GetPartition() != "x" {
			t.Errorf("outcome for a writer = %v, want a route to partition x", o)
		}
	})
}

// Partition lists can omit assignments, and server lists can include bucket counts.
func TestLists_AssignmentAndCountOptions(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.NewNode(t, nil)
		for id := range int32(2) {
			testkit.Must(s.Placement.RegisterServer(s.Ctx(), &pb.RegisterServerRequest{
				ServerId: id + 1, DirectoryId: "d" + string('1'+id), Listeners: []string{"t:9123"}, TtlMs: 600_000,
			}))(t)
		}

		s.OrdersTable(4)
		testkit.Must(s.Catalog.CreatePartitions(s.Ctx(), &pb.CreatePartitionsRequest{
			Table: "shop.orders", Partitions: testserver.Dts("a", "b"),
		}))(t)

		for _, omit := range []bool{false, true} {
			stream, err := s.Catalog.ListPartitions(s.Ctx(), &pb.ListPartitionsRequest{
				Table: "shop.orders", OmitAssignment: omit,
			})
			for _, p := range all(t, stream, err)[0].GetPartitions() {
				if p.GetBucketCount() != 4 || p.GetLayoutEpoch() != 0 || (p.GetAssignment() == nil) != omit ||
					len(p.GetSpec()) != 1 {
					t.Errorf("with omit_assignment = %t, the partition has unexpected fields: %v", omit, p)
				}
			}
		}

		for _, count := range []bool{false, true} {
			stream, err := s.Placement.ListServers(s.Ctx(), &pb.ListServersRequest{BucketCounts: count})
			sum := uint32(0)
			for _, l := range all(t, stream, err)[0].GetBucketCounts() {
				if 2*l.GetLeaders() != l.GetReplicas() {
					t.Errorf("server counts = %v, want half as many leaders as replicas at replication factor 2", l)
				}
				sum += l.GetLeaders()
			}
			if want := map[bool]uint32{true: 8}[count]; sum != want {
				t.Errorf("with bucket_counts = %t, the total leader count is %d, want %d", count, sum, want)
			}
		}
	})
}

// A row that the lake would put in another bucket is rejected, and the other rows are still routed.
func TestCatalog_Route_LakeValue(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.NewNode(t, nil)
		s.OrdersTable(4)
		testkit.Must(s.Catalog.CreateTable(s.Ctx(), &pb.CreateTableRequest{
			Table: "shop.events", Columns: []*pb.NewColumn{{Name: "at", Type: "TIMESTAMP(6)"}}, BucketKeys: []string{"at"},
			Properties: map[string]string{catalog.PropLakeFormat: "paimon"},
		}))(t)
		got := routesOf(s, &pb.RouteRequest{Table: "shop.events", Rows: []string{`{}`, `{"at":"2026-01-01T00:00:00"}`}})
		if d := cmp.Diff([]string{"INVALID_ARGUMENT", " 0/1"}, got); d != "" {
			t.Errorf("routes (-want +got):\n%s", d)
		}
	})
}

const backfillDays = 365

// newBackfillNode returns a node with a table whose partitions have 64 buckets of 3 replicas.
func newBackfillNode(t *testing.T) *testserver.Node {
	t.Helper()
	s := testserver.NewNode(t, nil)
	for id := range int32(3) {
		testkit.Must(s.Placement.RegisterServer(s.Ctx(), &pb.RegisterServerRequest{
			ServerId: id, DirectoryId: fmt.Sprint("d", id), Listeners: []string{"t:9123"}, TtlMs: 600_000,
		}))(t)
	}

	testkit.Must(s.Catalog.CreateDatabase(s.Ctx(), &pb.CreateDatabaseRequest{Name: "shop"}))(t)
	testkit.Must(s.Catalog.CreateTable(s.Ctx(), &pb.CreateTableRequest{
		Table: "shop.orders", Columns: []*pb.NewColumn{{Name: "a", Type: "INT"}, {Name: "dt", Type: "STRING"}},
		PartitionKeys: []string{"dt"}, BucketKeys: []string{"a"}, Buckets: new(int32(64)),
		ReplicationFactor: 3,
	}))(t)
	return s
}

// backfill routes one row per day. It checks that the first rows are routed and that all others
// fail with the given code, and returns the number of routed rows.
func backfill(s *testserver.Node, code string) (routed int) {
	s.T.Helper()
	r := &pb.RouteRequest{Table: "shop.orders", CreatePartitions: true}
	for day := range backfillDays {
		r.Rows = append(r.Rows, fmt.Sprintf(`{"a":7,"dt":"day%d"}`, day))
	}

	for day, got := range routesOf(s, r) {
		isRouted := strings.HasPrefix(got, fmt.Sprintf("day%d ", day)) && strings.HasSuffix(got, "/64")
		switch {
		case isRouted && day == routed:
			routed++
		case got != code:
			s.T.Fatalf("day %d: outcome = %q after %d routed rows, want %q", day, got, routed, code)
		}
	}
	return routed
}

func TestCatalog_Route_Backfill(t *testing.T) {
	for name, tc := range map[string]struct {
		limits      *pb.Limits
		routed      int
		code        string // of the other rows
		maxCommands int
	}{
		"default limits":            {routed: backfillDays, maxCommands: 3},
		"ten partitions at a time":  {&pb.Limits{Replicas: 10 * 64 * 3}, backfillDays, "", 70},
		"one partition is too much": {&pb.Limits{Replicas: 64*3 - 1}, 0, "TOO_LARGE", 10},
		"partition limit":           {&pb.Limits{Partitions: 350}, 350, "PARTITION_MAX_NUM_EXCEPTION", 20},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				s := newBackfillNode(t)
				if tc.limits != nil {
					testkit.Must(s.Cluster.SetLimits(s.Ctx(), &pb.SetLimitsRequest{Limits: tc.limits}))(t)
				}

				before := s.Node.State().Revision()
				if got := backfill(s, tc.code); got != tc.routed {
					t.Errorf("%d rows were routed, want %d", got, tc.routed)
				}
				if got := int(s.Node.State().Revision() - before); got > tc.maxCommands {
					t.Errorf("routing used %d commands, want at most %d", got, tc.maxCommands)
				}
			})
		})
	}
}

// If the quota rejects a later part, the rows of the earlier parts are routed, and another call
// continues the backfill.
func TestCatalog_Route_BackfillExceedsQuota(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newBackfillNode(t)
		setLimits := func(l *pb.Limits) {
			testkit.Must(s.Cluster.SetLimits(s.Ctx(), &pb.SetLimitsRequest{Database: "shop", Limits: l}))(t)
		}

		setLimits(&pb.Limits{Replicas: 10 * 64 * 3, Bytes: 256 << 10})
		if got := backfill(s, "NO_SPACE"); got == 0 || got == backfillDays {
			t.Errorf("%d of %d rows were routed, want only those that fit in the quota", got, backfillDays)
		}

		setLimits(&pb.Limits{Bytes: 64 << 20})
		backfill(s, "")
	})
}
