package server_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testserver"
)

// When a tablet server's buckets are moved, the new server is notified of its replicas before the
// old replicas are removed. The old server is notified of each replica that it must delete, and an
// acknowledged deletion is not sent again.
func TestRebalance(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.NewNode(t, nil)
		ctx := timeout(t, time.Minute)
		var incs [3]uint64 // by server
		for id := int32(1); id <= 2; id++ {
			reg, err := s.Placement.RegisterServer(ctx, &pb.RegisterServerRequest{
				ServerId: id, DirectoryId: "d", Listeners: []string{"h:1"}, TtlMs: 60_000,
			})
			testkit.Must(reg, err)(t)
			incs[id] = reg.GetServer().GetIncarnation()
			if id == 1 { // all buckets are placed on the first server
				testkit.Must(s.Catalog.CreateDatabase(ctx, &pb.CreateDatabaseRequest{Name: "d"}))(t)
				two := int32(2)
				testkit.Must(s.Catalog.CreateTable(ctx, &pb.CreateTableRequest{
					Table: "d.t", Columns: []*pb.NewColumn{{Name: "a", Type: "INT"}}, Buckets: &two,
				}))(t)
			}
		}

		_, err := s.Placement.CancelRebalance(ctx, &pb.CancelRebalanceRequest{})
		wantCode(t, err, catalog.ErrNoRebalanceInProgress)
		_, err = s.Placement.PlanRebalance(ctx, &pb.PlanRebalanceRequest{MaxMoves: -1})
		wantCode(t, err, catalog.ErrInvalidArgument)
		if r, err := s.Placement.GetRebalance(ctx, &pb.GetRebalanceRequest{}); err != nil || r.GetRebalance() != nil {
			t.Fatalf("GetRebalance before the first plan = %v, %v, want no rebalance", r, err)
		}

		testkit.Must(s.Placement.TagServers(ctx, &pb.TagServersRequest{
			ServerIds: []int32{1}, Tag: pb.ServerTag_SERVER_TAG_PERMANENT_OFFLINE,
		}))(t)

		old, err := s.Placement.Feed(ctx, &pb.FeedRequest{ServerId: 1, Incarnation: incs[1]})
		testkit.Must(old, err)(t)
		fresh, err := s.Placement.Feed(ctx, &pb.FeedRequest{ServerId: 2, Incarnation: incs[2]})
		testkit.Must(fresh, err)(t)
		nextStep(t, old)
		nextStep(t, fresh)

		plan, err := s.Placement.PlanRebalance(ctx, &pb.PlanRebalanceRequest{})
		if err != nil || len(plan.GetMoves()) != 2 || plan.GetCopies() != 2 {
			t.Fatalf("PlanRebalance() = %v, %v, want 2 moves and 2 copies", plan, err)
		}

		r, err := s.Placement.StartRebalance(ctx, &pb.StartRebalanceRequest{Id: "r", Moves: plan.GetMoves(), InFlight: 1})
		if err != nil || !slices.Equal(r.GetPhases(), []pb.MovePhase{
			pb.MovePhase_MOVE_PHASE_COPYING, pb.MovePhase_MOVE_PHASE_WAITING,
		}) {
			t.Fatalf("started rebalance = %v, error %v, want one move copying and one waiting", r, err)
		}

		_, err = s.Placement.PlanRebalance(ctx, &pb.PlanRebalanceRequest{})
		wantCode(t, err, catalog.ErrRebalanceFailure)
		// Report the new server as in sync for each replica that it is assigned.
		synced := map[int32]bool{}
		for len(synced) < 2 {
			for _, a := range nextStep(t, fresh).GetActivations() {
				b := a.GetState()
				if b.GetLeader() != 1 || !slices.Equal(b.GetReplicas(), []int32{2, 1}) || synced[a.GetBucket().GetBucket()] {
					continue
				}

				r, err := s.Placement.AdjustISR(ctx,
					&pb.AdjustISRRequest{ServerId: 1, Incarnation: incs[1], Changes: []*pb.ISRChange{{
						Bucket: a.GetBucket(), LeaderEpoch: b.GetLeaderEpoch(), BucketEpoch: b.GetBucketEpoch(), Isr: []int32{1, 2},
						Added: []*pb.Lease{{ServerId: 2, Incarnation: incs[2]}},
					}}})
				if err != nil || r.GetResult().GetBucketCodes()[0] != 0 {
					t.Fatalf("reporting %v as in sync returned %v, %v, want success", a, r, err)
				}
				synced[a.GetBucket().GetBucket()] = true
			}
		}

		// The old server is sent each deletion once.
		ack := &pb.AckDeletionsRequest{ServerId: 1, Incarnation: incs[1]}
		for len(ack.GetObjects()) < 2 {
			for _, d := range nextStep(t, old).GetDeletions() {
				if d.Bucket == nil || d.GetBucket() != int32(len(ack.GetObjects())) {
					t.Fatalf("got deletion %v after earlier deletions %v, want each bucket once and in order", d, ack.GetObjects())
				}
				ack.Objects = append(ack.Objects, &pb.DeletionAck{TableId: d.GetTableId(), Bucket: d.Bucket})
			}
		}

		again := func() []*pb.Deletion {
			t.Helper()
			f, err := s.Placement.Feed(ctx, &pb.FeedRequest{ServerId: 1, Incarnation: incs[1]})
			testkit.Must(f, err)(t)
			return nextStep(t, f).GetDeletions()
		}

		if got := again(); len(got) != 2 {
			t.Errorf("a new feed reports deletions %v, want both", got)
		}

		testkit.Must(s.Placement.AckDeletions(ctx, ack))(t)
		if got := again(); len(got) != 0 {
			t.Errorf("acknowledged deletions were sent again: %v", got)
		}

		end, err := s.Placement.GetRebalance(ctx, &pb.GetRebalanceRequest{})
		if err != nil || end.GetRebalance().GetStatus() != pb.RebalanceStatus_REBALANCE_STATUS_COMPLETED ||
			len(end.GetPhases()) != 0 {
			t.Errorf("final rebalance = %v, error %v, want it completed with no phases", end, err)
		}
		testkit.Must(s.Placement.UnregisterServer(ctx, &pb.UnregisterServerRequest{ServerId: 1}))(t)
	})
}

func TestServers_DirectoriesAreHiddenFromNarrowRoles(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s, incarnation := startTabletPrincipals(t)
		n := s.Nodes[0]
		disk := &pb.Disk{Level: pb.DiskLevel_DISK_LEVEL_FULL, Directory: "/data/secret", SizeBytes: 100, ReserveBytes: 10}
		report := &pb.ReportServerRequest{ServerId: 1, Incarnation: incarnation, Disk: disk}
		testkit.Must(s.At(n, "host").Servers.ReportServer(s.Ctx(), report))(t)

		server := fmt.Sprint(s.At(n, "stray").Servers.GetServer(s.Ctx(), &pb.GetServerRequest{ServerId: 1}))
		if strings.Contains(server, "secret") {
			t.Errorf("a tablet principal without a server reads the directory of another's: %s", server)
		}
	})
}

// The warnings of a server name its replicas.
func TestServers_WarningsRevealNoOtherDatabase(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s, incarnation := startTabletPrincipals(t)
		n := s.Nodes[0]
		ann := s.At(n, "ann")
		s.OK(ann.Grant("bob reader shop"), ann.Grant("idle reader shop"))
		testkit.Must(s.At(n, "host").Servers.ReportServer(s.Ctx(), &pb.ReportServerRequest{
			ServerId: 1, Incarnation: incarnation, Warnings: []string{"table secret.users is damaged"},
		}))(t)

		for _, name := range []string{"bob", "idle"} {
			response := testkit.Must(s.At(n, name).Servers.GetServer(s.Ctx(), &pb.GetServerRequest{ServerId: 1}))(t)
			if warnings := fmt.Sprint(response.GetServer().GetWarnings()); strings.Contains(warnings, "secret") {
				t.Errorf("%s may only read the database shop, but sees the warnings %s", name, warnings)
			}
		}
	})
}
