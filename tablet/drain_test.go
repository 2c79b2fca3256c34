package tablet

import (
	"context"
	"path/filepath"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/testkit"
)

func TestDrain_WaitsOnlyForSuccessorsThatAreNeeded(t *testing.T) {
	type situation struct {
		leader catalog.ServerID
		isr    serverIDs
		isDown bool // server 3
		want   time.Duration
	}
	cases := map[string]situation{
		"full ISR":          {leader: 1, isr: serverIDs{1, 2, 3}},
		"needed leader":     {leader: 1, isr: serverIDs{1, 2}, want: defaultDrainTimeout / 2},
		"needed follower":   {leader: 2, isr: serverIDs{1, 2}, want: defaultDrainTimeout / 2},
		"outside the ISR":   {leader: 2, isr: serverIDs{2, 3}},
		"no leader":         {leader: catalog.NoServer, isr: serverIDs{1, 2}},
		"successor is down": {leader: 1, isr: serverIDs{1, 2}, isDown: true},
	}
	isolateEach(t, Config{}, cases, func(t *testing.T, s *isolated, c situation) {
		s.script.servers[2].Live = !c.isDown
		s.activation.State.ISR = c.isr
		s.elect(c.leader, 5)

		start := time.Now()
		testkit.NoError(t, s.drainer.drain())
		wantEqual(t, "duration", time.Since(start), c.want)
		wantError(t, s.Check(testRequest), errClosing)
		wantEqual(t, "commands", s.script.takeCommands(), []catalog.Command{
			catalog.ElectLeaders{Reason: catalog.ElectControlledShutdown, Server: catalog.Some[catalog.ServerID](1), Stopped: 1},
			syscmd.ReportServer{Server: 1, Incarnation: 1, Checkpoint: 1},
		})
	})
}

func TestDrain_FinishesAppendsInFlight(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		s.leadInSync()
		appending := s.startAppend(1)
		draining := inBackground(t, s.drainer.drain)
		s.startAppend(1).wantResult(errClosing)
		draining.wantBlocked()

		s.acknowledgeUpTo(2, 1)
		s.acknowledgeUpTo(3, 1)
		appending.wantResult(nil)
		draining.wantResult(nil)
	})
}

func TestDrain_FailedHandoverIsHarmlessOnlyForLastServer(t *testing.T) {
	type situation struct {
		raftLeader         string
		statusErr, listErr error
		isPeerAlive        bool
		want               error
	}
	cases := map[string]situation{
		"last server":     {},
		"Raft has leader": {raftLeader: "n1", want: errInjected},
		"peer is alive":   {isPeerAlive: true, want: errInjected},
		"no status":       {statusErr: errInjected, want: errInjected},
		"no server list":  {listErr: errInjected, want: errInjected},
	}
	isolateEach(t, Config{}, cases, func(t *testing.T, s *isolated, c situation) {
		s.script.servers = s.script.servers[:2]
		s.script.servers[1].Live = c.isPeerAlive
		s.script.listErr = c.listErr
		s.script.respond = func(any) (proto.Message, error) {
			return &pb.StatusResponse{Header: &pb.ResponseHeader{Leader: &pb.LeaderHint{NodeId: c.raftLeader}}}, c.statusErr
		}
		s.script.reject(errInjected)
		wantError(t, s.drainer.drain(), c.want)
	})
}

func TestDrain_ShutdownFileNamesIncarnation(t *testing.T) {
	cfg := Config{Store: SharedStore{}, ShutdownFile: filepath.Join(t.TempDir(), "stopped")}
	isolate(t, cfg, func(t *testing.T, s *isolated) {
		wantEqual(t, "stopped before the drain", s.drainer.hasRecordedShutdown(1), false)

		// Without a lease, the command could drain a newer process.
		s.setLeaseValidity(0)
		wantError(t, s.drainer.drain(), ErrLeaseExpired)
		wantEqual(t, "commands", s.script.takeCommands(), nil)
		wantEqual(t, "stopped", s.drainer.hasRecordedShutdown(1), true)
		wantEqual(t, "next incarnation has stopped", s.drainer.hasRecordedShutdown(2), false)

		s.registeredAs(&catalog.Server{Incarnation: 1, Live: true})
		inBackground(t, func() error {
			_, err := s.awaitPredecessor(t.Context(), new(error))
			return err
		}).wantResult(nil)
	})
}

func TestDrain_ContinuesWhenLastAppendIsCanceled(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		s.leadInSync()
		ctx, cancel := context.WithCancel(t.Context())
		appending := inBackground(t, func() error {
			_, err := s.Append(ctx, testRequest, Log.AppendMarker)
			return err
		})
		draining := inBackground(t, s.drainer.drain)
		draining.wantBlocked()

		cancel()
		appending.wantResult(catalog.ErrOutcomeUnknown)
		draining.wantResult(nil)
	})
}
