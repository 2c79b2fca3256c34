package server_test

import (
	"fmt"
	"strings"
	"testing"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testserver"
)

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

func TestCatalog_EnsureLayout(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newBackfillNode(t)
		ensure := func(names ...string) (*pb.GetLayoutResponse, error) {
			return s.Catalog.EnsureLayout(s.Ctx(), &pb.EnsureLayoutRequest{Table: "shop.orders", Names: names})
		}

		first := testkit.Must(ensure("a", "dt=b", "b", "a"))(t)
		if len(first.GetPartitions()) != 2 || len(first.GetServers()) != 3 {
			t.Fatalf("got %d partitions and %d servers, want 2 and 3", len(first.GetPartitions()), len(first.GetServers()))
		}

		before := s.Node.State().Revision()
		testkit.Must(ensure("b", "a"))(t)
		for _, invalid := range []string{"", "x$y", "__reserved", "other=1"} {
			_, err := ensure("valid", invalid)
			wantCode(t, err, catalog.ErrPartitionSpecInvalid)
		}
		_, err := s.Catalog.EnsureLayout(s.Ctx(), &pb.EnsureLayoutRequest{
			Table: "shop.orders", TableId: new(uint64(77)), Names: []string{"valid"},
		})
		wantCode(t, err, catalog.ErrTableNotExist)
		if after := s.Node.State().Revision(); after != before {
			t.Errorf("existing and invalid partitions changed the revision from %d to %d", before, after)
		}
	})
}
