package server_test

import (
	"errors"
	"io"
	"testing"
	"testing/synctest"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/internal/testing/memnet"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testserver"
)

const commitTime = 100 * time.Millisecond

// distantLeader returns a leader that needs commitTime to commit an entry.
func distantLeader(t *testing.T, tune func(*testserver.Config)) *testserver.Node {
	net := memnet.New()
	cluster := testserver.Start(t, testserver.Options{Size: 3, Network: net, Tune: tune})
	leader, followers := testserver.LeaderOf(t, cluster.Nodes)
	time.Sleep(5 * time.Second) // until the leader's own commands are done
	for _, f := range followers {
		net.Delay(leader.ID, f.ID, commitTime)
	}
	return leader
}

// sendAlone sends a command in its own message, and lets the server process it.
func sendAlone(t *testing.T, s pb.Cluster_CommandsClient, c *pb.SequencedCommand, unordered bool) {
	t.Helper()
	if err := s.Send(&pb.CommandsRequest{Commands: []*pb.SequencedCommand{c}, Unordered: unordered}); err != nil {
		t.Fatal(err)
	}
	synctest.Wait()
}

// Two batches overlap only if both are unordered. Closing the sending side loses no outcome.
func TestCommands_OnlyUnorderedBatchesOverlap(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		l := distantLeader(t, nil)
		for _, flags := range [][2]bool{{true, true}, {true, false}, {false, true}, {false, false}} {
			stream := testkit.Must(l.Cluster.Commands(l.Ctx()))(t)
			start := time.Now()
			for i, unordered := range flags {
				sendAlone(t, stream, putCommand(uint64(i+1), "k"), unordered)
			}

			if err := stream.CloseSend(); err != nil {
				t.Fatal(err)
			}

			for i, o := range outcomes(t, stream, 2) {
				if o.GetSequence() != uint64(i+1) || o.GetResult().GetVersion() == 0 {
					t.Errorf("unordered %v: outcome %d = %v", flags, i+1, o)
				}
			}

			if took := time.Since(start); (took < 2*commitTime) != (flags[0] && flags[1]) {
				t.Errorf("unordered %v: two batches took %s, and one takes %s", flags, took, commitTime)
			}
			if _, err := stream.Recv(); !errors.Is(err, io.EOF) {
				t.Errorf("the stream failed with %v", err)
			}
		}
	})
}

// An error closes the stream only after the outcomes of all batches that have started. They arrive in order,
// even if a later batch finishes first. An ordered batch behind them is not proposed.
func TestCommands_ErrorAmongUnorderedBatches(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		l := distantLeader(t, func(c *testserver.Config) { c.RequestTimeout = commitTime / 2 })
		stream := testkit.Must(l.Cluster.Commands(l.Ctx()))(t)
		sendAlone(t, stream, putCommand(1, "k"), true)
		sendAlone(t, stream, &pb.SequencedCommand{Sequence: 2, Command: &pb.Command{}}, true)
		sendAlone(t, stream, putCommand(3, "k"), true)
		sendAlone(t, stream, putCommand(4, "ordered"), false)
		for i, o := range outcomes(t, stream, 3) {
			if o.GetSequence() != uint64(i+1) || o.GetError() == nil {
				t.Errorf("outcome %d = %v, want an error", i+1, o)
			}
		}

		if m, err := stream.Recv(); err == nil || errors.Is(err, io.EOF) {
			t.Errorf("Recv() = %v, %v; want the stream to fail", m, err)
		}

		time.Sleep(time.Second)
		if _, ok := l.Node.State().KeyValue("ordered"); ok {
			t.Error("an ordered command was proposed after an error")
		}
	})
}

// A burst waits on its stream. If it were all submitted at once, it would fill the leader's queue and time
// out there.
func TestCommands_UnorderedBurstWaits(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		l := distantLeader(t, func(c *testserver.Config) { c.RequestTimeout = 20 * commitTime })
		stream := testkit.Must(l.Cluster.Commands(l.Ctx()))(t)
		const count = 24
		go func() {
			for i := range uint64(count) {
				c := putCommand(i+1, "k")
				c.GetCommand().GetPut().Value = make([]byte, 400<<10)
				if stream.Send(&pb.CommandsRequest{Commands: []*pb.SequencedCommand{c}, Unordered: true}) != nil {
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
