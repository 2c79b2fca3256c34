package server_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testserver"
)

// startTabletPrincipals returns a cluster that is resharding the table secret.users. All its replicas are on
// server 1 of the principal host. The principal idle has server 2, and the principal stray has no server.
func startTabletPrincipals(t *testing.T) (s *testserver.Cluster, hostIncarnation uint64) {
	s = testserver.Start(t, testserver.Options{TLS: true})
	n := s.Nodes[0]
	ann := s.At(n, "ann")
	s.OK(ann.Grant("host tablet"), ann.Grant("idle tablet"), ann.Grant("stray tablet"))

	host := testkit.Must(s.At(n, "host").Servers.RegisterServer(s.Ctx(), copyingServer))(t)
	s.OK(ann.CreateDatabase("secret"), ann.CreateTable("secret.users"))
	testkit.Must(ann.Catalog.ReshardTable(s.Ctx(), &pb.ReshardTableRequest{Table: "secret.users", Buckets: 5}))(t)
	testkit.Must(s.At(n, "idle").Servers.RegisterServer(s.Ctx(), &pb.RegisterServerRequest{
		ServerId: 2, DirectoryId: "e", Listeners: []string{"h:2"}, TtlMs: 600_000,
	}))(t)
	return s, host.GetServer().GetIncarnation()
}

// Any tablet principal could read the definition of any table that was being resharded.
func TestTabletRole_ReadsOnlyItsSuccessors(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s, _ := startTabletPrincipals(t)
		const successor, missing = 1, 7
		read := func(caller string, server int32, table uint64) error {
			request := &pb.GetSuccessorRequest{ServerId: server, TableId: table}
			_, err := s.At(s.Nodes[0], caller).Servers.GetSuccessor(s.Ctx(), request)
			return err
		}

		s.OK(read("host", 1, successor))
		wantCode(t, read("stray", 1, successor), catalog.ErrAuthorization)
		wantCode(t, read("stray", 3, successor), catalog.ErrUnknownTableOrBucket)
		wantCode(t, read("idle", 2, successor), catalog.ErrUnknownTableOrBucket)

		hidden := strings.Replace(fmt.Sprint(read("idle", 2, successor)), "1", "7", 1)
		if absent := fmt.Sprint(read("idle", 2, missing)); hidden != absent {
			t.Errorf("a hidden successor returned %q and a missing one %q, want the same error", hidden, absent)
		}
	})
}

// The warnings of a server name its tables, and every tablet principal could list them.
func TestTabletRole_LearnsNoOtherTable(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s, incarnation := startTabletPrincipals(t)
		n := s.Nodes[0]
		testkit.Must(s.At(n, "host").Servers.ReportServer(s.Ctx(), &pb.ReportServerRequest{
			ServerId: 1, Incarnation: incarnation, Warnings: []string{"table secret.users is damaged"},
		}))(t)

		reads := map[string]func(*testserver.Principal) string{
			"GetServer": func(p *testserver.Principal) string {
				return fmt.Sprint(p.Servers.GetServer(s.Ctx(), &pb.GetServerRequest{ServerId: 1}))
			},
			"ListServers": func(p *testserver.Principal) string {
				return fmt.Sprint(testkit.Must(p.Servers.ListServers(s.Ctx(), &pb.ListServersRequest{}))(t).Recv())
			},
			"ListDatabases": func(p *testserver.Principal) string {
				return fmt.Sprint(testkit.Must(p.Catalog.ListDatabases(s.Ctx(), &pb.ListDatabasesRequest{}))(t).Recv())
			},
			"ListTables": func(p *testserver.Principal) string {
				return fmt.Sprint(testkit.Must(p.Catalog.ListTables(s.Ctx(), &pb.ListTablesRequest{}))(t).Recv())
			},
			"ListBuckets": func(p *testserver.Principal) string {
				return fmt.Sprint(testkit.Must(p.Servers.ListBuckets(s.Ctx(), &pb.ListBucketsRequest{}))(t).Recv())
			},
			"GetTable": func(p *testserver.Principal) string {
				return fmt.Sprint(p.Catalog.GetTable(s.Ctx(), &pb.GetTableRequest{TableId: new(uint64(0))}))
			},
			"GetLayout": func(p *testserver.Principal) string {
				return fmt.Sprint(p.Catalog.GetLayout(s.Ctx(), &pb.GetLayoutRequest{TableId: new(uint64(0))}))
			},
			"Status": func(p *testserver.Principal) string {
				return fmt.Sprint(p.Cluster.Status(s.Ctx(), &pb.StatusRequest{QueryMembers: true}))
			},
			"Feed": func(p *testserver.Principal) string {
				request := &pb.FeedRequest{ServerId: 1, Incarnation: incarnation}
				return fmt.Sprint(testkit.Must(p.Servers.Feed(s.Ctx(), request))(t).Recv())
			},
		}
		for name, read := range reads {
			if text := read(s.At(n, "ann")); !strings.Contains(text, "secret") {
				t.Errorf("%s returned %s to an operator, want the database", name, text)
			}
			if text := read(s.At(n, "idle")); strings.Contains(text, "secret") {
				t.Errorf("%s revealed a table to a principal without a replica: %s", name, text)
			}
		}

		if text := reads["GetServer"](s.At(n, "host")); !strings.Contains(text, "damaged") {
			t.Errorf("the owner received %s, want its server's warning", text)
		}
	})
}

// One report stops all rows, and nothing said who had sent it.
func TestTabletRole_HealthNamesReporterOfRollback(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s, _ := startTabletPrincipals(t)
		n := s.Nodes[0]
		ann := s.At(n, "ann")
		report := &pb.ReportRollbackRequest{ServerId: 1, ClusterId: n.Node.State().Cluster().ID, Seen: 1_000_000}

		s.OK(ann.Grant("bob admin"))
		_, err := s.At(n, "bob").Servers.ReportRollback(s.Ctx(), report)
		wantCode(t, err, catalog.ErrAuthorization)

		testkit.Must(s.At(n, "stray").Servers.ReportRollback(s.Ctx(), report))(t)
		testkit.Must(s.At(n, "idle").Servers.ReportRollback(s.Ctx(), report))(t) // it changes nothing

		status := testkit.Must(ann.Cluster.Status(s.Ctx(), &pb.StatusRequest{}))(t)
		namesSender := func(c *pb.Condition) bool {
			return c.GetCode() == "ROLLED_BACK" && strings.Contains(c.GetMessage(), "according to principal stray")
		}
		if !slices.ContainsFunc(status.GetConditions(), namesSender) {
			t.Errorf("the conditions are %v, want ROLLED_BACK with its sender", status.GetConditions())
		}
		if got := status.GetCluster().GetRollback().GetReporter(); got != "stray" {
			t.Errorf("the reporter is %q, want stray", got)
		}
	})
}

// A consumer starts the successor at its ends, so a false end makes it skip rows.
func TestTabletRole_ReportsEndsOnlyForItsSources(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s, _ := startTabletPrincipals(t)
		n := s.Nodes[0]
		report := func(caller string, id catalog.ServerID, end int64) {
			server, _ := n.Node.State().Server(id)
			testkit.Must(s.At(n, caller).Servers.ReportCopies(s.Ctx(), &pb.ReportCopiesRequest{
				ServerId: int32(id), Incarnation: uint64(server.Incarnation),
				Ends: []*pb.SuccessorEnd{{Bucket: &pb.BucketRef{TableId: 1}, End: end}},
			}))(t)
		}

		report("host", 1, 7)
		report("idle", 2, 1_000_000)

		table, _ := n.Node.State().Table("secret.users")
		if end := table.Reshard.SuccessorEnds[0]; end != 7 {
			t.Errorf("the end is %d, want the 7 that the host of the source has reported", end)
		}
	})
}
