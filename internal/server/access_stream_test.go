package server

import (
	"slices"
	"strings"
	"testing"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testwire"
)

// A watch includes only objects that its caller may read. It is canceled when a permission is
// revoked, even if no event follows.
func TestAccess_Watch(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newTLSCluster(t, 1)
		ann, bob := s.at(s.nodes[0], "ann"), s.at(s.nodes[0], "bob")
		s.ok(ann.grant("ann operator"), ann.grant("bob reader shop"), ann.grant("bob reader lake"),
			ann.createDatabase("secret"), ann.createDatabase("shop"))
		for _, busy := range []bool{false, true} {
			w := must(bob.watch.Watch(s.ctx(), &pb.WatchRequest{Snapshot: true}))(t)
			seen := func(want string) {
				t.Helper()
				for {
					m := must(w.Recv())(t)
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
			s.ok(ann.createTable("secret.t"), ann.createTable("shop.t"))
			seen(`path:"shop.t"`)
			only := must(bob.watch.Watch(s.ctx(), &pb.WatchRequest{Filter: &pb.WatchFilter{Database: "shop"}}))(t)
			must(only.Recv())(t)
			s.ok(ann.revoke("bob reader lake"))
			if busy {
				s.ok(ann.createTable("shop.u"))
			}
			var err error
			for start := time.Now(); err == nil; _, err = w.Recv() {
				if time.Since(start) > 2*time.Second {
					t.Fatal("the watch was not canceled")
				}
			}
			wantCode(t, err, catalog.ErrAuthorization)
			s.ok(func() error {
				_, err := ann.catalog.DropTable(s.ctx(), &pb.DropTableRequest{Table: "shop.t"})
				return err
			}())
			//nolint:revive // the loop only waits
			for m := must(only.Recv())(t); !strings.Contains(m.String(), "DropTable"); m = must(only.Recv())(t) {
			}
			s.ok(ann.revoke("bob reader shop"))
			if _, err = only.Recv(); err == nil {
				_, err = only.Recv()
			}
			wantCode(t, err, catalog.ErrAuthorization)
			_, _ = ann.catalog.DropTable(s.ctx(), &pb.DropTableRequest{Table: "shop.u", IfExists: true})
			_, _ = ann.catalog.DropTable(s.ctx(), &pb.DropTableRequest{Table: "secret.t"})
			s.ok(ann.grant("bob reader shop"), ann.grant("bob reader lake"))
		}
		wantCode(t, func() error {
			w := must(bob.watch.Watch(s.ctx(), &pb.WatchRequest{Filter: &pb.WatchFilter{Table: "secret.t"}}))(t)
			_, err := w.Recv()
			return err
		}(), catalog.ErrAuthorization)
		s.ok(ann.grant("tab tablet"))
		wantCode(t, func() error {
			w := must(s.at(s.nodes[0], "tab").watch.Watch(s.ctx(), &pb.WatchRequest{}))(t)
			_, err := w.Recv()
			return err
		}(), catalog.ErrAuthorization)
	})
}

// A watch must not include objects that the caller may no longer read, even if the node has not
// applied the revocation yet.
func TestAccess_WatchBehindRevocation(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newTLSCluster(t, 3)
		nodes := s.sorted()
		ann, bob := s.at(nodes[0], "ann"), s.at(nodes[1], "bob")
		s.ok(ann.grant("ann operator"), ann.grant("bob reader shop"), ann.grant("bob reader secret"),
			ann.createDatabase("shop"), ann.createDatabase("secret"))
		bob.databases()
		s.net.Delay(nodes[0].srv.id, nodes[1].srv.id, 100*time.Millisecond)
		s.ok(ann.revoke("bob reader secret"))
		w := must(bob.watch.Watch(s.ctx(), &pb.WatchRequest{}))(t)
		must(w.Recv())(t)
		s.ok(ann.createTable("secret.t"), ann.createTable("shop.t"))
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
		s := newTLSCluster(t, 1)
		ann, bob := s.at(s.nodes[0], "ann"), s.at(s.nodes[0], "bob")
		s.ok(ann.grant("ann operator"), ann.grant("bob admin shop"))
		client := func(p *principal) uint64 {
			return must(p.cluster.RegisterClient(s.ctx(), &pb.RegisterClientRequest{}))(t).GetClientId()
		}
		create := func(seq uint64, db string) *pb.SequencedCommand {
			return &pb.SequencedCommand{Sequence: seq, Command: testwire.Command(&pb.CreateDatabaseRequest{Name: db})}
		}
		codes := func(id uint64, cmds ...*pb.SequencedCommand) (out []catalog.Code) {
			c := must(bob.cluster.Commands(s.ctx()))(t)
			s.ok(c.Send(&pb.CommandsRequest{ClientId: id, Commands: cmds}))
			for _, o := range must(c.Recv())(t).GetOutcomes() {
				out = append(out, catalog.Code(o.GetError().GetDetail().GetCode()))
			}
			return out
		}
		if got := codes(client(bob), create(1, "secret"), create(2, "shop"), create(3, "x")); !slices.Equal(got,
			[]catalog.Code{catalog.ErrAuthorization, 0, catalog.ErrAuthorization}) {
			t.Errorf("outcomes = %v, want only the second command to be allowed", got)
		}
		theirs := client(ann)
		if got := codes(theirs, create(1, "shop")); !slices.Equal(got, []catalog.Code{catalog.ErrSessionExpired}) {
			t.Errorf("outcomes with ann's client record = %v, want ErrSessionExpired", got)
		}
		_, err := bob.catalog.DropDatabase(s.ctx(), &pb.DropDatabaseRequest{
			Name: "shop", Client: &pb.ClientRef{ClientId: theirs, Sequence: 1},
		})
		wantCode(t, err, catalog.ErrSessionExpired)
		r := must(bob.cluster.Reads(s.ctx()))(t)
		s.ok(r.Send(&pb.ReadsRequest{Reads: []*pb.Read{
			{Read: &pb.Read_Database{Database: &pb.GetDatabaseRequest{Name: "shop"}}}, {
				Read: &pb.Read_Get{Get: &pb.GetRequest{Key: "k"}},
			},
		}}))
		out := must(r.Recv())(t).GetOutcomes()
		if out[0].GetDatabase() == nil || catalog.Code(out[1].GetError().GetDetail().GetCode()) != catalog.ErrAuthorization {
			t.Errorf("read outcomes = %v, want the first allowed and the second denied", out)
		}
	})
}

// A caller can keep commands queued by not reading the responses. Those commands must not be
// executed after the caller's permission is revoked.
func TestAccess_QueuedCommands(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newTLSCluster(t, 1)
		ann, bob := s.at(s.nodes[0], "ann"), s.at(s.nodes[0], "bob")
		s.ok(ann.grant("ann operator"), ann.grant("bob admin shop"))
		c := must(bob.cluster.Commands(s.ctx()))(t)
		m := &pb.CommandsRequest{}
		for range messageCommands - 1 { // the responses to these commands fill the flow control window
			m.Commands = append(m.Commands, &pb.SequencedCommand{
				Command: testwire.Command(&pb.DropTableRequest{Table: "shop." + strings.Repeat("t", 150)}),
			})
		}
		m.Commands = append(m.Commands, &pb.SequencedCommand{
			Command: testwire.Command(&pb.CreateDatabaseRequest{Name: "shop"}),
		})
		s.ok(c.Send(m))
		time.Sleep(time.Second)
		s.ok(ann.revoke("bob admin shop"))
		var last *pb.CommandOutcome
		for n := 0; n < messageCommands; {
			out := must(c.Recv())(t).GetOutcomes()
			n += len(out)
			last = out[len(out)-1]
		}
		if code := catalog.Code(last.GetError().GetDetail().GetCode()); code != catalog.ErrAuthorization {
			t.Errorf("outcome of the last command = %v, want ErrAuthorization", last)
		}
	})
}
