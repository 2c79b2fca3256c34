package server_test

import (
	"fmt"
	"testing"

	"github.com/google/go-cmp/cmp"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/testing/protocmp"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/wire"
	"github.com/stavedb/stave/internal/server"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testserver"
)

// Each write method returns its declared response type. The compiler cannot check this, because
// write methods have no handlers.
func TestWrites_ReturnDeclaredType(t *testing.T) {
	writes := 0
	for _, d := range server.Services {
		methods := testkit.Must(protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(d.ServiceName)))(t).(protoreflect.ServiceDescriptor).Methods()
		for i := range methods.Len() {
			m := methods.Get(i)
			req, ok := testkit.Must(protoregistry.GlobalTypes.FindMessageByName(m.Input().FullName()))(t).New().Interface().(wire.Request)
			if !ok {
				continue
			}
			writes++
			if got := server.EmptyResponse(req).ProtoReflect().Descriptor(); got != m.Output() {
				t.Errorf("%s returns a %s, want %s", m.FullName(), got.Name(), m.Output().Name())
			}
		}
	}

	if want := (&pb.Command{}).ProtoReflect().Descriptor().Oneofs().Get(0).Fields().Len(); writes != want {
		t.Errorf("found %d write methods, want one for each of the %d commands", writes, want)
	}
}

// Every write response contains the object as of the write's revision or later.
func TestCatalog_WritesReturnObject(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.NewNode(t, nil)
		db := testkit.Must(s.Catalog.CreateDatabase(s.Ctx(), &pb.CreateDatabaseRequest{Name: "shop", Comment: "c"}))(t)
		if db.GetDatabase().GetComment() != "c" || !db.GetResult().GetChanged() ||
			db.GetHeader().GetRevision() < db.GetResult().GetRevision() {
			t.Errorf("CreateDatabase() = %v, want the new database as of the write's revision", db)
		}

		comment := "d"
		alt := testkit.Must(s.Catalog.AlterDatabase(s.Ctx(), &pb.AlterDatabaseRequest{Name: "shop", Comment: &comment}))(t)
		if alt.GetDatabase().GetComment() != "d" {
			t.Errorf("AlterDatabase() = %v, want the new comment", alt)
		}

		table := s.OrdersTable(4)
		if table.GetPath() != "shop.orders" || table.GetBucketCount() != 4 {
			t.Errorf("created table = %v, want shop.orders with 4 buckets", table)
		}

		before := testkit.Must(s.Catalog.CreatePartitions(s.Ctx(), &pb.CreatePartitionsRequest{
			Table: "shop.orders", Partitions: testserver.Dts("a", "b"),
		}))(t)
		res := testkit.Must(s.Catalog.RescaleTable(s.Ctx(), &pb.RescaleTableRequest{Table: "shop.orders", Buckets: 8}))(t)
		if res.GetTable().GetBucketCount() != 8 || res.GetTable().GetLayoutEpoch() != 1 {
			t.Errorf("unexpected message after the rescale: %v", res)
		}

		after := testkit.Must(s.Catalog.CreatePartitions(s.Ctx(), &pb.CreatePartitionsRequest{
			Table: "shop.orders", Partitions: testserver.Dts("c"),
		}))(t)
		var got []string
		for _, p := range append(before.GetPartitions(), after.GetPartitions()...) {
			got = append(got, fmt.Sprintf("%s=%d@%d", p.GetName(), p.GetBucketCount(), p.GetLayoutEpoch()))
		}

		if d := cmp.Diff([]string{"a=4@0", "b=4@0", "c=8@1"}, got); d != "" {
			t.Error(d)
		}

		drop := &pb.DropPartitionsRequest{Table: "shop.orders", Partitions: testserver.Dts("a")}
		testkit.Must(s.Catalog.DropPartitions(s.Ctx(), drop))(t)
		testkit.Must(s.Catalog.DropTable(s.Ctx(), &pb.DropTableRequest{Table: "shop.orders"}))(t)
		testkit.Must(s.Catalog.DropDatabase(s.Ctx(), &pb.DropDatabaseRequest{Name: "shop"}))(t)
		_, err := s.Catalog.GetDatabase(s.Ctx(), &pb.GetDatabaseRequest{Name: "shop"})
		wantCode(t, err, catalog.ErrDatabaseNotExist)
	})
}

// If a registered client repeats a sequence number, it gets the same result, and the command takes
// effect only once.
func TestCatalog_RetriedSequence(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.NewNode(t, nil)
		s.OrdersTable(4)
		id := testkit.Must(s.Cluster.RegisterClient(s.Ctx(), &pb.RegisterClientRequest{Name: "test"}))(t).GetClientId()
		var first *pb.TableResponse
		for i := range 10 {
			r := testkit.Must(s.Catalog.RescaleTable(s.Ctx(), &pb.RescaleTableRequest{
				Client: &pb.ClientRef{ClientId: id, Sequence: 1}, Table: "shop.orders", Buckets: 8,
			}))(t)
			if i == 0 {
				first = r
			}
			if d := cmp.Diff(first.GetResult(), r.GetResult(), protocmp.Transform()); d != "" {
				t.Fatalf("attempt %d returned a different result: %s", i, d)
			}
			if r.GetTable().GetLayoutEpoch() != 1 {
				t.Fatalf("attempt %d: layout epoch = %d, want 1", i, r.GetTable().GetLayoutEpoch())
			}
		}
	})
}

// A follower forwards a write to the leader. The follower's response is read from a state that
// includes the write, and contains the leader's address.
func TestCluster_WriteAtFollower(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		cluster := testserver.Start(t, testserver.Options{Size: 3})
		leader, followers := testserver.LeaderOf(t, cluster.Nodes)
		for _, f := range followers {
			r := testkit.Must(f.Catalog.CreateDatabase(f.Ctx(), &pb.CreateDatabaseRequest{Name: "db_" + f.ID}))(t)
			if r.GetDatabase().GetName() != "db_"+f.ID {
				t.Errorf("the response from %s does not contain the database: %v", f.ID, r)
			}
			if got, want := r.GetHeader().GetLeader(), leader.ID+":7401"; got.GetAddress() != want ||
				got.GetNodeId() != leader.ID {
				t.Errorf("%s: leader hint is %v, want %s", f.ID, got, want)
			}

			for _, level := range []*pb.Consistency{
				nil,
				{
					Level: pb.ConsistencyLevel_CONSISTENCY_LEVEL_AT_LEAST, MinRevision: r.GetHeader().GetRevision(),
					Incarnation: r.GetHeader().GetIncarnation(),
				},
			} {
				get := &pb.GetDatabaseRequest{Name: "db_" + f.ID, Consistency: level}
				testkit.Must(leader.Catalog.GetDatabase(leader.Ctx(), get))(t)
			}

			_, err := f.Cluster.RemoveMember(f.Ctx(), &pb.RemoveMemberRequest{NodeId: "unknown"})
			wantCode(t, err, catalog.ErrInvalidArgument) // only the leader can tell
		}
	})
}
