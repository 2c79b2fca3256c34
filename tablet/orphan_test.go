package tablet

import (
	"context"
	"testing"
	"time"

	bolterrors "go.etcd.io/bbolt/errors"
	"google.golang.org/protobuf/proto"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/feed"
	"github.com/stavedb/stave/internal/protocol/wire"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// registeredAs makes the cluster return a record for this server.
func (s *isolated) registeredAs(record *catalog.Server) {
	s.script.respond = func(request any) (proto.Message, error) {
		if _, ok := request.(*pb.GetServerRequest); !ok {
			return nil, nil
		}
		if record == nil {
			return nil, errInjected
		}
		return &pb.ServerResponse{Server: wire.ServerToProto(record)}, nil
	}
}

func TestDeleteOrphans_NeedsConfirmationForCurrentLease(t *testing.T) {
	type obstacle struct {
		raise func(*isolated, *catalog.Server)
		want  error
	}
	cases := map[string]obstacle{
		"lease lapsed":     {func(s *isolated, _ *catalog.Server) { s.setLeaseValidity(0) }, ErrLeaseExpired},
		"lease expired":    {func(_ *isolated, r *catalog.Server) { r.Live = false }, ErrLeaseExpired},
		"registered again": {func(_ *isolated, r *catalog.Server) { r.Incarnation++ }, ErrLeaseExpired},
		"report fails":     {func(s *isolated, _ *catalog.Server) { s.script.reject(errInjected) }, errInjected},
		"query fails":      {func(s *isolated, _ *catalog.Server) { s.registeredAs(nil) }, errInjected},
		"deletion hangs":   {func(s *isolated, _ *catalog.Server) { s.stored.hang("delete") }, context.DeadlineExceeded},
		"lease lapses during the query": {func(s *isolated, _ *catalog.Server) {
			respond := s.script.respond
			s.script.respond = func(request any) (proto.Message, error) {
				s.setLeaseValidity(0)
				return respond(request)
			}
		}, ErrLeaseExpired},
	}
	isolateEach(t, Config{}, cases, func(t *testing.T, s *isolated, c obstacle) {
		record := catalog.Server{ID: 1, Incarnation: 1, Live: true, Orphans: []catalog.BucketRef{testRef}}
		s.registeredAs(&record)
		c.raise(s, &record)

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		wantError(t, s.DeleteOrphans(ctx), c.want)
		s.stored.wantCalls()
	})
}

func TestOrphans_AreReportedUntilClusterKnowsThem(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		s.stored.records = epochs{1}
		s.follow(0)
		wantEqual(t, "unassigned replicas", testkit.Must(s.deleter.listUnassigned())(t), nil)

		s.send(feed.Step{Snapshot: true})
		s.setLeaseValidity(0)
		s.wg.Go(func() { s.deleter.reportOrphans(s.ctx, s.reg) })
		pass(defaultTTL)
		wantEqual(t, "commands without a lease", s.script.takeCommands(), nil)

		s.script.reject(errInjected)
		s.setLeaseValidity(time.Hour)
		pass(defaultTTL)
		want := []catalog.Command{
			syscmd.ReportUnassigned{
				Server:      1,
				Incarnation: 1,
				Replicas:    []catalog.BucketRef{testRef},
				Creations:   []uint64{s.activation.Creation},
			},
		}
		wantEqual(t, "commands", s.script.takeCommands(), want)
		pass(3 * defaultTTL)
		wantEqual(t, "commands after a failure", s.script.takeCommands(), want)
	})
}

// An empty inventory would withdraw the orphans that were reported earlier.
func TestOrphans_UnreadableDirectoryIsNotReportedAsEmpty(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		testkit.NoError(t, s.dir.db.Close())
		wantError(t, s.DeleteOrphans(t.Context()), bolterrors.ErrDatabaseNotOpen)
		wantEqual(t, "commands", s.script.takeCommands(), nil)
	})
}
