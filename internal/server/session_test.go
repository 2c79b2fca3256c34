package server_test

import (
	"strconv"
	"strings"
	"testing"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/wire"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testserver"
	"github.com/stavedb/stave/internal/testing/testwire"
)

// A session can be renewed, closed or given keys only by an operator or by the principal that
// opened it. Any other caller is told that the session has expired. That error must be
// distinguishable from the expiration of the caller's own client record.
func TestAccess_Sessions(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.Start(t, testserver.Options{TLS: true})
		ann := s.At(s.Nodes[0], "ann")
		bob := s.At(s.Nodes[0], "bob")
		cid := s.At(s.Nodes[0], "cid")
		s.OK(ann.Grant("bob writer"), ann.Grant("cid writer"))
		id := testkit.Must(bob.Cluster.RegisterClient(s.Ctx(), &pb.RegisterClientRequest{TtlMs: 10_000}))(t).GetClientId()
		use := map[string]func(*testserver.Principal) error{
			"renew": func(p *testserver.Principal) error {
				_, err := p.Cluster.RenewClient(s.Ctx(), &pb.RenewClientRequest{ClientId: id})
				return err
			},
			"put": func(p *testserver.Principal) error {
				_, err := p.KV.Put(s.Ctx(), &pb.PutRequest{Key: "k", Session: id})
				return err
			},
			"txn": func(p *testserver.Principal) error {
				_, err := p.KV.Txn(s.Ctx(), &pb.TxnRequest{Ops: []*pb.TxnOp{{Key: "other"}, {Key: "k", Session: id}}})
				return err
			},
			"stream": func(p *testserver.Principal) error {
				c := testkit.Must(p.Cluster.Commands(s.Ctx()))(t)
				s.OK(c.Send(&pb.CommandsRequest{
					Commands: []*pb.SequencedCommand{{Command: testwire.Command(&pb.PutRequest{Key: "k", Session: id})}},
				}))
				res := wire.ResultFromProto(testkit.Must(c.Recv())(t).GetOutcomes()[0].GetResult())
				return res.Err()
			},
		}

		for name, f := range use {
			s.OK(f(bob), f(ann))
			if err := f(cid); err == nil ||
				!strings.Contains(err.Error(), "session "+strconv.FormatUint(id, 10)+" has expired") {
				t.Errorf("%s in another principal's session returned %v, want an expired session error", name, err)
			}
		}

		_, err := cid.Cluster.UnregisterClient(s.Ctx(), &pb.UnregisterClientRequest{ClientId: id})
		wantCode(t, err, catalog.ErrSessionExpired)
		s.OK(use["renew"](bob))
		_, err = ann.Cluster.UnregisterClient(s.Ctx(), &pb.UnregisterClientRequest{ClientId: id})
		s.OK(err)
		wantCode(t, use["renew"](bob), catalog.ErrSessionExpired)
		_, err = bob.KV.Get(s.Ctx(), &pb.GetRequest{Key: "k"})
		wantCode(t, err, catalog.ErrKeyNotExist)
		_, err = bob.Cluster.RenewClient(s.Ctx(), &pb.RenewClientRequest{})
		wantCode(t, err, catalog.ErrInvalidArgument)
	})
}
