package server_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/server"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testserver"
	"github.com/stavedb/stave/internal/testing/testwire"
)

// A watch includes only objects that its caller may read. It is canceled when a permission is
// revoked, even if no event follows.
func TestAccess_Watch(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.Start(t, testserver.Options{TLS: true})
		ann := s.At(s.Nodes[0], "ann")
		bob := s.At(s.Nodes[0], "bob")
		s.OK(ann.Grant("bob reader shop"), ann.Grant("bob reader lake"),
			ann.CreateDatabase("secret"), ann.CreateDatabase("shop"))
		for _, busy := range []bool{false, true} {
			w := testkit.Must(bob.Watch.Watch(s.Ctx(), &pb.WatchRequest{Snapshot: true}))(t)
			seen := func(want string) {
				t.Helper()
				for {
					m := testkit.Must(w.Recv())(t)
					text := m.String()
					if strings.Contains(text, "secret") {
						t.Fatalf("bob received data that he may not read: %s", text)
					}
					if strings.Contains(text, want) {
						return
					}
				}
			}

			seen(`name:"shop"`)
			s.OK(ann.CreateTable("secret.t"), ann.CreateTable("shop.t"))
			seen(`path:"shop.t"`)
			only := testkit.Must(bob.Watch.Watch(s.Ctx(), &pb.WatchRequest{Filter: &pb.WatchFilter{Database: "shop"}}))(t)
			testkit.Must(only.Recv())(t)
			s.OK(ann.Revoke("bob reader lake"))
			if busy {
				s.OK(ann.CreateTable("shop.u"))
			}

			var err error
			for start := time.Now(); err == nil; _, err = w.Recv() {
				if time.Since(start) > 2*time.Second {
					t.Fatal("the watch was not canceled")
				}
			}

			wantCode(t, err, catalog.ErrAuthorization)
			s.OK(func() error {
				_, err := ann.Catalog.DropTable(s.Ctx(), &pb.DropTableRequest{Table: "shop.t"})
				return err
			}())

			// the loop only waits
			for m := testkit.Must(only.Recv())(t); !strings.Contains(m.String(), "DropTable"); m = testkit.Must(only.Recv())(t) {
			}

			s.OK(ann.Revoke("bob reader shop"))
			if _, err = only.Recv(); err == nil {
				_, err = only.Recv()
			}

			wantCode(t, err, catalog.ErrAuthorization)
			_, _ = ann.Catalog.DropTable(s.Ctx(), &pb.DropTableRequest{Table: "shop.u", IfExists: true})
			_, _ = ann.Catalog.DropTable(s.Ctx(), &pb.DropTableRequest{Table: "secret.t"})
			s.OK(ann.Grant("bob reader shop"), ann.Grant("bob reader lake"))
		}

		wantCode(t, func() error {
			w := testkit.Must(bob.Watch.Watch(s.Ctx(), &pb.WatchRequest{Filter: &pb.WatchFilter{Table: "secret.t"}}))(t)
			_, err := w.Recv()
			return err
		}(), catalog.ErrAuthorization)

		s.OK(ann.Grant("tab tablet"))
		wantCode(t, func() error {
			w := testkit.Must(s.At(s.Nodes[0], "tab").Watch.Watch(s.Ctx(), &pb.WatchRequest{}))(t)
			_, err := w.Recv()
			return err
		}(), catalog.ErrAuthorization)
	})
}

// A watch must not include objects that the caller may no longer read, even if the node has not
// applied the revocation yet.
func TestAccess_WatchBehindRevocation(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.Start(t, testserver.Options{Size: 3, TLS: true})
		nodes := s.Sorted()
		ann := s.At(nodes[0], "ann")
		bob := s.At(nodes[1], "bob")
		s.OK(ann.Grant("bob reader shop"), ann.Grant("bob reader secret"),
			ann.CreateDatabase("shop"), ann.CreateDatabase("secret"))
		bob.Databases()
		s.Net.Delay(nodes[0].Srv.ID, nodes[1].Srv.ID, 100*time.Millisecond)
		s.OK(ann.Revoke("bob reader secret"))
		w := testkit.Must(bob.Watch.Watch(s.Ctx(), &pb.WatchRequest{}))(t)
		testkit.Must(w.Recv())(t)
		s.OK(ann.CreateTable("secret.t"), ann.CreateTable("shop.t"))
		for {
			m, err := w.Recv()
			if err != nil {
				wantCode(t, err, 0)
			}
			if strings.Contains(m.String(), "secret") {
				t.Fatalf("bob received data that he may not read: %s", m)
			}
			if strings.Contains(m.String(), "shop.t") {
				return
			}
		}
	})
}

// Each command and each read on a stream is authorized individually. A caller cannot use another
// principal's client record to write.
func TestAccess_Streams(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.Start(t, testserver.Options{TLS: true})
		ann := s.At(s.Nodes[0], "ann")
		bob := s.At(s.Nodes[0], "bob")
		s.OK(ann.Grant("bob admin shop"))
		client := func(p *testserver.Principal) uint64 {
			return testkit.Must(p.Cluster.RegisterClient(s.Ctx(), &pb.RegisterClientRequest{}))(t).GetClientId()
		}

		create := func(seq uint64, db string) *pb.SequencedCommand {
			return &pb.SequencedCommand{Sequence: seq, Command: testwire.Command(&pb.CreateDatabaseRequest{Name: db})}
		}
		codes := func(id uint64, cmds ...*pb.SequencedCommand) (out []catalog.Code) {
			c := testkit.Must(bob.Cluster.Commands(s.Ctx()))(t)
			s.OK(c.Send(&pb.CommandsRequest{ClientId: id, Commands: cmds}))
			for _, o := range testkit.Must(c.Recv())(t).GetOutcomes() {
				out = append(out, catalog.Code(o.GetError().GetDetail().GetCode()))
			}
			return out
		}

		if got := codes(client(bob), create(1, "secret"), create(2, "shop"), create(3, "x")); !slices.Equal(got,
			[]catalog.Code{catalog.ErrAuthorization, 0, catalog.ErrAuthorization}) {
			t.Errorf("outcomes = %v, want only the second command to be allowed", got)
		}

		theirs := client(ann)
		if got := codes(theirs, create(1, "shop")); !slices.Equal(got, []catalog.Code{catalog.ErrClientExpired}) {
			t.Errorf("outcomes with ann's client record = %v, want ErrClientExpired", got)
		}

		_, err := bob.Catalog.DropDatabase(s.Ctx(), &pb.DropDatabaseRequest{
			Name: "shop", Client: &pb.ClientRef{ClientId: theirs, Sequence: 1},
		})
		wantCode(t, err, catalog.ErrClientExpired)
		r := testkit.Must(bob.Cluster.Reads(s.Ctx()))(t)
		s.OK(r.Send(&pb.ReadsRequest{Reads: []*pb.Read{
			{Read: &pb.Read_Database{Database: &pb.GetDatabaseRequest{Name: "shop"}}}, {
				Read: &pb.Read_Get{Get: &pb.GetRequest{Key: "k"}},
			},
		}}))

		out := testkit.Must(r.Recv())(t).GetOutcomes()
		if out[0].GetDatabase() == nil || catalog.Code(out[1].GetError().GetDetail().GetCode()) != catalog.ErrAuthorization {
			t.Errorf("read outcomes = %v, want the first allowed and the second denied", out)
		}
	})
}

// A caller can keep commands queued by not reading the responses. Those commands must not be
// executed after the caller's permission is revoked.
func TestAccess_QueuedCommands(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		s := testserver.Start(t, testserver.Options{TLS: true})
		ann := s.At(s.Nodes[0], "ann")
		bob := s.At(s.Nodes[0], "bob")
		s.OK(ann.Grant("bob admin shop"))
		c := testkit.Must(bob.Cluster.Commands(s.Ctx()))(t)
		m := &pb.CommandsRequest{}
		for range server.MessageCommands { // the responses to these commands fill the flow control window
			m.Commands = append(m.Commands, &pb.SequencedCommand{
				Command: testwire.Command(&pb.DropTableRequest{Table: "shop." + strings.Repeat("t", 150)}),
			})
		}

		const fillers = 3
		for range fillers {
			s.OK(c.Send(m))
		}
		create := &pb.SequencedCommand{Command: testwire.Command(&pb.CreateDatabaseRequest{Name: "shop"})}
		s.OK(c.Send(&pb.CommandsRequest{Commands: []*pb.SequencedCommand{create}}))
		time.Sleep(time.Second)
		s.OK(ann.Revoke("bob admin shop"))
		var last *pb.CommandOutcome
		for n := 0; n <= fillers*server.MessageCommands; {
			out := testkit.Must(c.Recv())(t).GetOutcomes()
			n += len(out)
			last = out[len(out)-1]
		}

		if code := catalog.Code(last.GetError().GetDetail().GetCode()); code != catalog.ErrAuthorization {
			t.Errorf("outcome of the last command = %v, want ErrAuthorization", last)
		}
	})
}
