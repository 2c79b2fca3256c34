package server_test

import (
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testserver"
	"github.com/stavedb/stave/internal/testing/testwire"
)

// A principal cannot exceed its request rate limit through any API. A caller also cannot exhaust
// another principal's limit, even by sending an invalid token in that principal's name.
func TestLimits_RequestRate(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.Start(t, testserver.Options{TLS: true, Operators: []string{"ann", "bob"}})
		srv := s.Nodes[0].Srv
		srv.Handlers.SetMaxRequests(10)
		ann := s.At(s.Nodes[0], "ann")
		bob := s.At(s.Nodes[0], "bob")
		anonymous := s.At(s.Nodes[0], "")
		list := func(p *testserver.Principal) error {
			l, err := p.Catalog.ListDatabases(s.Ctx(), &pb.ListDatabasesRequest{})
			if err == nil {
				_, err = l.Recv()
			}
			return err
		}

		get := func(p *testserver.Principal) error {
			_, err := p.KV.Get(s.Ctx(), &pb.GetRequest{Key: "k"})
			if api.CodeOf(api.ErrorFromStatus(status.Convert(err))) == catalog.ErrKeyNotExist {
				return nil
			}
			return err
		}

		for range 5 {
			s.OK(list(ann), get(ann))
		}

		wantCode(t, get(ann), catalog.ErrBusy)
		wantCode(t, list(ann), catalog.ErrBusy)
		_, err := ann.Cluster.Status(s.Ctx(), &pb.StatusRequest{})
		s.OK(err)
		commands := testkit.Must(ann.Cluster.Commands(s.Ctx()))(t)
		reads := testkit.Must(ann.Cluster.Reads(s.Ctx()))(t)
		time.Sleep(time.Second)
		m := &pb.CommandsRequest{}
		r := &pb.ReadsRequest{}
		for range 8 {
			m.Commands = append(m.Commands, &pb.SequencedCommand{Command: testwire.Command(&pb.PutRequest{Key: "k"})})
			r.Reads = append(r.Reads, &pb.Read{Read: &pb.Read_Get{Get: &pb.GetRequest{Key: "k"}}})
		}

		s.OK(commands.Send(m))
		busy := 0
		for _, o := range testkit.Must(commands.Recv())(t).GetOutcomes() {
			busy += strings.Count(o.GetError().GetMessage(), "requests per second")
		}

		s.OK(reads.Send(r))
		for _, o := range testkit.Must(reads.Recv())(t).GetOutcomes() {
			busy += strings.Count(o.GetError().GetMessage(), "requests per second")
		}

		if busy != 6 {
			t.Errorf("%d of 16 commands and reads were rejected, want 6", busy)
		}

		forged, _ := api.NewToken("bob")
		for range 20 {
			_, err := anonymous.KV.Get(metadata.AppendToOutgoingContext(s.Ctx(), "authorization", "Bearer "+forged),
				&pb.GetRequest{Key: "k"})
			wantCode(t, err, catalog.ErrAuthenticate)
		}
		s.OK(get(bob))
	})
}
