package server_test

import (
	"errors"
	"fmt"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"google.golang.org/protobuf/testing/protocmp"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/memnet"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testserver"
	"github.com/stavedb/stave/raftnode"
)

func putCommand(seq uint64, key string) *pb.SequencedCommand {
	return &pb.SequencedCommand{
		Sequence: seq, Command: &pb.Command{Command: &pb.Command_Put{Put: &pb.PutRequest{Key: key, Value: []byte(key)}}},
	}
}

// outcomes receives n outcomes, in the order of the commands.
func outcomes(t *testing.T, s pb.Cluster_CommandsClient, n int) []*pb.CommandOutcome {
	t.Helper()
	var out []*pb.CommandOutcome
	for len(out) < n {
		m, err := s.Recv()
		if err != nil {
			t.Fatalf("the stream failed after %d of %d outcomes: %v", len(out), n, err)
		}
		out = append(out, m.GetOutcomes()...)
	}
	return out
}

// The commands of a message are executed in order, and each has an outcome. A rejected or malformed
// command does not close the stream, and a retry gets the same result.
func TestCommands_OrderAndOutcomes(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		nodes := testserver.Start(t, testserver.Options{Size: 3}).Nodes
		for i, s := range nodes {
			id := testkit.Must(s.Cluster.RegisterClient(s.Ctx(), &pb.RegisterClientRequest{}))(t).GetClientId()
			list := []*pb.SequencedCommand{
				{Sequence: 1, Command: &pb.Command{
					Command: &pb.Command_CreateDatabase{CreateDatabase: &pb.CreateDatabaseRequest{Name: fmt.Sprintf("db%d", i)}},
				}},
				{Sequence: 2, Command: &pb.Command{
					Command: &pb.Command_CreateDatabase{CreateDatabase: &pb.CreateDatabaseRequest{Name: fmt.Sprintf("db%d", i)}},
				}},
				{Sequence: 3, Command: &pb.Command{}},
			}

			for seq := uint64(4); seq < 3000; seq++ {
				list = append(list, putCommand(seq, fmt.Sprintf("k%d", seq)))
			}

			var first []*pb.CommandOutcome
			for try := range 2 {
				stream := testkit.Must(s.Cluster.Commands(s.Ctx()))(t)
				for from := 0; from < len(list); from += 100 {
					if err := stream.Send(&pb.CommandsRequest{
						ClientId: id, Commands: list[from:min(from+100, len(list))],
					}); err != nil {
						t.Fatal(err)
					}
				}

				if err := stream.CloseSend(); err != nil {
					t.Fatal(err)
				}

				got := outcomes(t, stream, len(list))
				if _, err := stream.Recv(); !errors.Is(err, io.EOF) {
					t.Errorf("the stream failed with %v", err)
				}

				var last uint64
				for j, o := range got {
					if o.GetSequence() != uint64(j+1) {
						t.Fatalf("outcome at index %d has sequence %d, want outcomes in order", j, o.GetSequence())
					}
					if j%100 == 0 { // a new message
						last = 0
					}
					if r := o.GetResult(); r != nil {
						if r.GetRevision() <= last {
							t.Fatalf("sequence %d has revision %d, want more than %d", j+1, r.GetRevision(), last)
						}
						last = r.GetRevision()
					}
				}

				rejection := got[1].GetResult().GetRejection()
				if catalog.Code(rejection.GetDetail().GetCode()) != catalog.ErrDatabaseAlreadyExist {
					t.Errorf("outcome of the duplicate CreateDatabase = %v, want ErrDatabaseAlreadyExist", got[1])
				}
				if c := catalog.Code(got[2].GetError().GetDetail().GetCode()); c != catalog.ErrInvalidArgument {
					t.Errorf("outcome of an unset command = %v, want ErrInvalidArgument", got[2])
				}
				if try == 0 {
					first = got
				} else if d := cmp.Diff(first, got, protocmp.Transform()); d != "" {
					t.Errorf("the retry returned different outcomes: %s", d)
				}
			}
		}
	})
}

// Without a leader, each command fails with an error that makes the client try another node.
func TestCommands_NoLeader(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		cluster := testserver.Start(
			t,
			testserver.Options{Size: 3, Tune: func(c *testserver.Config) { c.RequestTimeout = 2 * time.Second }},
		)
		leader, followers := testserver.LeaderOf(t, cluster.Nodes)
		stream := testkit.Must(leader.Cluster.Commands(leader.Ctx()))(t)
		if err := stream.Send(&pb.CommandsRequest{Commands: []*pb.SequencedCommand{putCommand(7, "a")}}); err != nil {
			t.Fatal(err)
		}
		if o := outcomes(t, stream, 1)[0]; o.GetSequence() != 7 || o.GetResult().GetVersion() != 1 {
			t.Errorf("outcome of the put = %v, want sequence 7 and version 1", o)
		}

		for _, f := range followers {
			if err := f.Node.Close(); err != nil {
				t.Fatal(err)
			}
		}

		if err := stream.Send(&pb.CommandsRequest{
			Commands: []*pb.SequencedCommand{putCommand(8, "b"), putCommand(9, "c")},
		}); err != nil {
			t.Fatal(err)
		}

		for _, o := range outcomes(t, stream, 2) {
			err := api.ErrorFromProto(o.GetError())
			if !raftnode.EndsBatch(err) {
				t.Errorf("outcome of sequence %d = %v, want a retryable error", o.GetSequence(), err)
			}
		}
	})
}

func TestCommands_InvalidMessages(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.NewNode(t, nil)
		for name, msgs := range map[string][]*pb.CommandsRequest{
			"another client":    {{ClientId: 1}, {ClientId: 2}},
			"without a client":  {{Ack: 0}, {ClientId: 1}},
			"client given late": {{}, {ClientId: 3, Ack: 1}},
		} {
			stream := testkit.Must(s.Cluster.Commands(s.Ctx()))(t)
			for _, m := range msgs {
				if err := stream.Send(m); err != nil {
					break // the stream is already closed
				}
			}
			t.Log(name)
			_, err := stream.Recv()
			wantCode(t, err, catalog.ErrInvalidArgument)
		}

		stream := testkit.Must(s.Cluster.Commands(s.Ctx()))(t)
		if err := stream.Send(&pb.CommandsRequest{
			ClientId: 999, Commands: []*pb.SequencedCommand{putCommand(0, "a"), putCommand(1, "a")},
		}); err != nil {
			t.Fatal(err)
		}

		got := outcomes(t, stream, 2)
		for i, want := range []catalog.Code{catalog.ErrInvalidArgument, catalog.ErrClientExpired} {
			if c := catalog.Code(got[i].GetError().GetDetail().GetCode()); c != want {
				t.Errorf("outcome %d = %v, want %s", i, got[i], want)
			}
		}
	})
}

const commitTime = 100 * time.Millisecond

// distantLeader returns a leader that needs commitTime to commit an entry, and one of its followers.
func distantLeader(t *testing.T, tune func(*testserver.Config)) (leader, follower *testserver.Node) {
	net := memnet.New()
	cluster := testserver.Start(t, testserver.Options{Size: 3, Network: net, Tune: tune})
	leader, followers := testserver.LeaderOf(t, cluster.Nodes)
	time.Sleep(5 * time.Second) // until the leader's own commands are done
	for _, f := range followers {
		net.Delay(leader.ID, f.ID, commitTime)
	}
	return leader, followers[0]
}

// sendAlone sends a command in its own message, and lets the server process it.
func sendAlone(t *testing.T, s pb.Cluster_CommandsClient, c *pb.SequencedCommand) {
	t.Helper()
	if err := s.Send(&pb.CommandsRequest{Commands: []*pb.SequencedCommand{c}}); err != nil {
		t.Fatal(err)
	}
	synctest.Wait()
}

// The batches of a stream overlap, on the leader and on a follower. Closing the sending side loses no outcome.
func TestCommands_BatchesOverlap(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		leader, follower := distantLeader(t, nil)
		for node, roundTrips := range map[*testserver.Node]time.Duration{leader: 1, follower: 2} {
			const batches = 2
			stream := testkit.Must(node.Cluster.Commands(node.Ctx()))(t)
			start := time.Now()
			for i := range uint64(batches) {
				sendAlone(t, stream, putCommand(i+1, "k"))
			}
			testkit.NoError(t, stream.CloseSend())

			for i, o := range outcomes(t, stream, batches) {
				if o.GetSequence() != uint64(i+1) || o.GetResult().GetVersion() == 0 {
					t.Errorf("node %s: outcome %d = %v", node.ID, i+1, o)
				}
			}
			if took := time.Since(start); took >= 2*roundTrips*commitTime {
				t.Errorf("node %s: %d batches took %s, and one takes %s", node.ID, batches, took, roundTrips*commitTime)
			}
			if _, err := stream.Recv(); !errors.Is(err, io.EOF) {
				t.Errorf("the stream failed with %v", err)
			}
		}
	})
}

// A server that is stopping sends the outcomes of the batches in flight, and submits no others.
func TestCommands_StopFinishesBatches(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		l, _ := distantLeader(t, nil)
		stream := testkit.Must(l.Cluster.Commands(l.Ctx()))(t)
		sendAlone(t, stream, putCommand(1, "early"))
		l.Srv.Handlers.Stop()
		sendAlone(t, stream, putCommand(2, "late"))

		if o := outcomes(t, stream, 1)[0]; o.GetResult().GetVersion() != 1 {
			t.Errorf("outcome = %v, want success", o)
		}
		_, err := stream.Recv()
		wantCode(t, err, catalog.ErrUnavailable)

		time.Sleep(time.Second)
		if _, ok := l.Node.State().KeyValue("late"); ok {
			t.Error("a command was submitted after Stop")
		}
	})
}

// Outcomes arrive in order, even if a later batch finishes first. Errors do not close the stream.
func TestCommands_ErrorsAmongBatches(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		l, _ := distantLeader(t, func(c *testserver.Config) { c.RequestTimeout = commitTime / 2 })
		stream := testkit.Must(l.Cluster.Commands(l.Ctx()))(t)
		for range 2 {
			sendAlone(t, stream, putCommand(1, "k"))
			sendAlone(t, stream, &pb.SequencedCommand{Sequence: 2, Command: &pb.Command{}})
			sendAlone(t, stream, putCommand(3, "k"))
			for i, o := range outcomes(t, stream, 3) {
				if o.GetSequence() != uint64(i+1) || o.GetError() == nil {
					t.Errorf("outcome %d = %v, want an error", i+1, o)
				}
			}
		}
	})
}

// A burst waits on its stream. If it were all submitted at once, it would fill the leader's queue and time
// out there.
func TestCommands_BurstWaits(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		l, _ := distantLeader(t, func(c *testserver.Config) { c.RequestTimeout = 20 * commitTime })
		stream := testkit.Must(l.Cluster.Commands(l.Ctx()))(t)
		const count = 24
		go func() {
			for i := range uint64(count) {
				c := putCommand(i+1, "k")
				c.GetCommand().GetPut().Value = make([]byte, 400<<10)
				if stream.Send(&pb.CommandsRequest{Commands: []*pb.SequencedCommand{c}}) != nil {
					return
				}
			}
		}()

		for _, o := range outcomes(t, stream, count) {
			if o.GetResult().GetVersion() == 0 {
				t.Fatalf("outcome = %v, want success", o)
			}
		}
	})
}
