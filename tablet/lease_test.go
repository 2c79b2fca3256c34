package tablet

import (
	"context"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/protocol/feed"
	"github.com/stavedb/stave/internal/testing/testkit"
)

func TestLease_RenewalCountsOnceFeedHasReachedIt(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		s.leadInSync()
		s.setLeaseValidity(time.Second)
		s.table.recordRenewal(s.reg, renewal{sendTime: time.Now(), revision: s.reg.revision + 2})
		pass(time.Second)
		s.table.recordRenewal(s.reg, renewal{sendTime: time.Now(), revision: s.reg.revision + 3})
		wantEqual(t, "feed stall", s.table.feedStall(s.reg), time.Second)
		s.send(feed.Step{})
		wantError(t, s.Check(testRequest), ErrLeaseExpired)
		wantEqual(t, "feed stall after an update", s.table.feedStall(s.reg), 0)

		// The lease counts from the request, and ends early in case the clock is slow.
		s.send(feed.Step{})
		pass(defaultTTL - defaultTTL/driftShare - time.Second - 1)
		testkit.NoError(t, s.Check(testRequest))
		pass(1)
		wantError(t, s.Check(testRequest), ErrLeaseExpired)
	})
}

func TestLease_KeepAliveRetriesUntilLeaseIsLost(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		start := time.Now()
		var times []time.Duration
		s.script.respond = func(any) (proto.Message, error) {
			times = append(times, time.Since(start))
			switch len(times) {
			case 1, 3:
				return nil, nil
			case 2:
				return nil, catalog.ErrUnavailable
			}
			return &pb.KeepAliveResponse{Lost: []*pb.Lease{{}}}, nil
		}

		wantError(t, s.keepAlive(t.Context(), s.reg, start), catalog.ErrSessionExpired)
		const interval = defaultTTL / 3
		wantEqual(t, "renewal times", times, []time.Duration{
			interval, 2 * interval, 2*interval + interval/4, 3*interval + interval/4,
		})
	})
}

func TestLease_DirectoryIsConfirmedBeforeServing(t *testing.T) {
	cases := map[string]struct{ cause, want error }{
		"permanent error": {catalog.ErrSessionExpired, catalog.ErrSessionExpired},
		"server stops":    {catalog.ErrUnavailable, catalog.ErrUnavailable},
	}
	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			isolate(t, Config{}, func(t *testing.T, s *isolated) {
				s.script.respond = func(any) (proto.Message, error) { return nil, c.cause }
				serving := inBackground(t, func() error { return s.serve(s.reg.lease, renewal{}) })
				if isTransient(c.cause) {
					pass(time.Second)
					serving.wantBlocked()
					s.cancel()
				}
				serving.wantResult(c.want)
			})
		})
	}
}

func TestLease_ClassifiesErrors(t *testing.T) {
	cases := []struct {
		err                                  error
		stopsStart, stopsServer, isLeaseLost bool
	}{
		{catalog.ErrServerIDInUse, true, true, false},
		{client.ErrClosed, true, true, false},
		{catalog.ErrRestored, true, true, false},
		{catalog.ErrInvalidArgument, true, false, false},
		{catalog.ErrSessionExpired, true, false, true},
		{catalog.ErrFenced, true, false, true},
		{catalog.ErrUnavailable, false, false, false},
		{catalog.ErrGracePeriod, false, false, false},
	}
	starting := &Server{table: &bucketTable{ready: make(chan struct{})}}
	started := &Server{table: &bucketTable{ready: make(chan struct{})}}
	close(started.table.ready)
	for _, c := range cases {
		got := []bool{starting.isPermanent(c.err), started.isPermanent(c.err), isLeaseLost(c.err)}
		wantEqual(t, c.err.Error(), got, []bool{c.stopsStart, c.stopsServer, c.isLeaseLost})
	}
}

func TestRegister_WaitsOnlyForPredecessorThatMayServe(t *testing.T) {
	type predecessor struct {
		record *catalog.Server
		want   error
	}
	const own = "tablet-1"
	cases := map[string]predecessor{
		"expired":           {&catalog.Server{DirectoryID: own}, nil},
		"live":              {&catalog.Server{DirectoryID: own, Live: true}, context.DeadlineExceeded},
		"drained":           {&catalog.Server{DirectoryID: own, Live: true, ShuttingDown: true}, nil},
		"drained elsewhere": {&catalog.Server{DirectoryID: "x", Live: true, ShuttingDown: true}, context.DeadlineExceeded},
		"yet to resign": {
			&catalog.Server{DirectoryID: own, Live: true, ShuttingDown: true, Resigns: true}, context.DeadlineExceeded,
		},
		"query fails": {nil, errInjected},
	}
	isolateEach(t, Config{Store: SharedStore{}}, cases, func(t *testing.T, s *isolated, c predecessor) {
		s.registeredAs(c.record)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, err := s.awaitPredecessor(ctx, new(error))
		wantError(t, err, c.want)
	})
}

func TestRegister_ReplacementWaitsForRecovery(t *testing.T) {
	mustAbandon := &catalog.Error{Code: catalog.ErrServerIDInUse, Reason: catalog.ReasonAbandonRequired}
	original := &pb.ClusterState{ClusterId: "a", GroupId: "a"}
	replacement := &pb.ClusterState{ClusterId: "a", GroupId: "b"}

	handle := func(err error, cluster *pb.ClusterState) error {
		return new(Server).handleRejection(t.Context(), err, cluster)
	}

	wantError(t, handle(mustAbandon, replacement), catalog.ErrUnavailable)
	wantError(t, handle(mustAbandon, original), catalog.ErrServerIDInUse)
	wantError(t, handle(&catalog.Error{Code: catalog.ErrServerIDInUse}, replacement), catalog.ErrServerIDInUse)
	wantError(t, handle(errInjected, replacement), errInjected)

	// Another process has registered since this one checked for a predecessor.
	wantError(t, handle(&catalog.Error{Code: catalog.ErrFenced}, original), catalog.ErrUnavailable)
}

func TestStart_ReportsWhyClusterIsUnavailable(t *testing.T) {
	cases := map[string]Config{"local": {}, "shared": {Store: SharedStore{}}}
	for name, cfg := range cases {
		t.Run(name, func(t *testing.T) {
			isolate(t, cfg, func(t *testing.T, s *isolated) {
				testkit.NoError(t, s.stopWork())
				s.script.respond = func(any) (proto.Message, error) { return nil, catalog.ErrUnavailable }
				ctx, cancel := context.WithTimeout(t.Context(), time.Second)
				defer cancel()

				cfg := s.cfg
				cfg.Addr = "s:1"
				_, err := start(ctx, s.script, cfg)
				wantError(t, err, context.DeadlineExceeded)
				wantError(t, err, catalog.ErrUnavailable)
			})
		})
	}
}
