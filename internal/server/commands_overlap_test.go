package server_test

import (
	"errors"
	"io"
	"testing"
	"testing/synctest"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/memnet"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testserver"
)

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
