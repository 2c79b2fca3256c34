package rpc_test

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	healthpb "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testserver"
)

func TestTurnstile_RenewalsPassWaitingRequests(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.NewNode(t, smallBudget)
		id := testkit.Must(s.Cluster.RegisterClient(s.Ctx(), &pb.RegisterClientRequest{}))(t).GetClientId()
		turnstile := s.Srv.API.Limits().Turnstile
		resume := turnstile.Hold()

		put := make(chan error, 1)
		go func() {
			_, err := s.KV.Put(s.Ctx(), &pb.PutRequest{Key: "k"})
			put <- err
		}()
		watch := testkit.Must(pb.NewWatchClient(s.Conn).Watch(s.Ctx(), &pb.WatchRequest{}))(t)
		commands := testkit.Must(s.Cluster.Commands(s.Ctx()))(t)
		if err := commands.Send(&pb.CommandsRequest{Commands: []*pb.SequencedCommand{sizedPut("k", 1)}}); err != nil {
			t.Fatal(err)
		}
		reads := testkit.Must(s.Cluster.Reads(s.Ctx()))(t)
		get := &pb.Read{Read: &pb.Read_Get{Get: &pb.GetRequest{Key: "k"}}}
		if err := reads.Send(&pb.ReadsRequest{Reads: []*pb.Read{get}}); err != nil {
			t.Fatal(err)
		}

		// All calls share one connection.
		testkit.Must(s.Cluster.RenewClient(s.Ctx(), &pb.RenewClientRequest{ClientId: id}))(t)
		testkit.Must(pb.NewPlacementClient(s.Conn).KeepAlive(s.Ctx(), &pb.KeepAliveRequest{Leases: []*pb.Lease{{}}}))(t)
		testkit.Must(healthpb.NewHealthClient(s.Conn).Check(s.Ctx(), &healthpb.HealthCheckRequest{}))(t)
		synctest.Wait()
		if n := turnstile.Waiting(); n != 4 {
			t.Errorf("%d requests wait, want 4", n)
		}

		resume()
		if err := <-put; err != nil {
			t.Fatal(err)
		}
		testkit.Must(watch.Recv())(t)
		testkit.Must(commands.Recv())(t)
		testkit.Must(reads.Recv())(t)
	})
}

func TestTurnstile_ExpiredRequestsNeverStart(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.NewNode(t, smallBudget)
		turnstile := s.Srv.API.Limits().Turnstile
		resume := turnstile.Hold()

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := s.KV.Put(ctx, &pb.PutRequest{Key: "k"}); err == nil {
			t.Error("the put succeeded")
		}

		put := sizedPut("k", 1)
		put.TimeoutMs = 1000
		commands := testkit.Must(s.Cluster.Commands(s.Ctx()))(t)
		if err := commands.Send(&pb.CommandsRequest{Commands: []*pb.SequencedCommand{put}}); err != nil {
			t.Fatal(err)
		}
		written := testkit.Must(commands.Recv())(t).GetOutcomes()[0]

		get := &pb.Read{Read: &pb.Read_Get{Get: &pb.GetRequest{Key: "k"}}, TimeoutMs: 1000}
		reads := testkit.Must(s.Cluster.Reads(s.Ctx()))(t)
		if err := reads.Send(&pb.ReadsRequest{Reads: []*pb.Read{get}}); err != nil {
			t.Fatal(err)
		}
		read := testkit.Must(reads.Recv())(t).GetOutcomes()[0]

		for _, e := range []*pb.Error{written.GetError(), read.GetError()} {
			if code := api.CodeOf(api.ErrorFromProto(e)); code != catalog.ErrRequestTimeOut {
				t.Errorf("outcome = %v, want REQUEST_TIME_OUT", e)
			}
		}
		if n := turnstile.Waiting(); n != 0 {
			t.Errorf("%d requests still wait", n)
		}

		resume()
		time.Sleep(time.Second)
		if _, exists := s.Node.State().KeyValue("k"); exists {
			t.Error("an expired put was executed")
		}
	})
}

// Waiting requests are charged, but must not take the memory that renewals need.
func TestTurnstile_RenewalsFitBesideWaitingRequests(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.NewNode(t, func(c *testserver.Config) { c.RequestBytes = 2 << 20 })
		id := testkit.Must(s.Cluster.RegisterClient(s.Ctx(), &pb.RegisterClientRequest{}))(t).GetClientId()
		turnstile := s.Srv.API.Limits().Turnstile
		resume := turnstile.Hold()
		defer resume()

		for sent := 0; turnstile.Waiting() == sent; sent++ { // until one is rejected
			go func() { _, _ = s.KV.Put(s.Ctx(), &pb.PutRequest{Key: "k"}) }()
			synctest.Wait()
		}

		testkit.Must(s.Cluster.RenewClient(s.Ctx(), &pb.RenewClientRequest{ClientId: id}))(t)
		testkit.Must(pb.NewPlacementClient(s.Conn).KeepAlive(s.Ctx(), &pb.KeepAliveRequest{Leases: []*pb.Lease{{}}}))(t)
	})
}

// The response to a batch of reads may take several messages, none of which answers the next batch.
func TestTurnstile_BatchBehindLargeResponseGetsHeartbeats(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		const largeReads = 32
		s := testserver.NewNode(t, nil)
		testkit.Must(s.KV.Put(s.Ctx(), &pb.PutRequest{Key: "k", Value: make([]byte, catalog.MaxValueBytes)}))(t)
		reads := testkit.Must(s.Cluster.Reads(s.Ctx()))(t)
		send := func(count int) {
			get := &pb.Read{Read: &pb.Read_Get{Get: &pb.GetRequest{Key: "k"}}}
			if err := reads.Send(&pb.ReadsRequest{Reads: slices.Repeat([]*pb.Read{get}, count)}); err != nil {
				t.Fatal(err)
			}
			time.Sleep(time.Second)
		}

		send(largeReads) // flow control holds back most of the response
		resume := s.Srv.API.Limits().Turnstile.Hold()
		defer resume()
		send(1)
		for received := 0; received < largeReads; {
			received += len(testkit.Must(reads.Recv())(t).GetOutcomes())
		}

		time.Sleep(5 * time.Second)
		synctest.Wait()
		if n := s.Srv.API.WaitingConns(); n != 1 {
			t.Errorf("%d connections get heartbeats, want 1", n)
		}
	})
}
