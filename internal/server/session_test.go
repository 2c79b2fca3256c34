package server

import (
	"strconv"
	"strings"
	"testing"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testwire"
	"github.com/stavedb/stave/internal/wire"
)

// A session can be renewed, closed or given keys only by an operator or by the principal that
// opened it. Any other caller is told that the session has expired. That error must be
// distinguishable from the expiration of the caller's own client record.
func TestAccess_Sessions(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newTLSCluster(t, 1)
		ann, bob, cid := s.at(s.nodes[0], "ann"), s.at(s.nodes[0], "bob"), s.at(s.nodes[0], "cid")
		s.ok(ann.grant("ann operator"), ann.grant("bob writer"), ann.grant("cid writer"))
		id := must(bob.cluster.RegisterClient(s.ctx(), &pb.RegisterClientRequest{TtlMs: 10_000}))(t).GetClientId()
		use := map[string]func(*principal) error{
			"renew": func(p *principal) error {
				_, err := p.cluster.RenewClient(s.ctx(), &pb.RenewClientRequest{ClientId: id})
				return err
			},
			"put": func(p *principal) error {
				_, err := p.kv.Put(s.ctx(), &pb.PutRequest{Key: "k", Session: id})
				return err
			},
			"txn": func(p *principal) error {
				_, err := p.kv.Txn(s.ctx(), &pb.TxnRequest{Ops: []*pb.TxnOp{{Key: "other"}, {Key: "k", Session: id}}})
				return err
			},
			"stream": func(p *principal) error {
				c := must(p.cluster.Commands(s.ctx()))(t)
				s.ok(c.Send(&pb.CommandsRequest{
					Commands: []*pb.SequencedCommand{{Command: testwire.Command(&pb.PutRequest{Key: "k", Session: id})}},
				}))
				res := wire.ResultFromProto(must(c.Recv())(t).GetOutcomes()[0].GetResult())
				return res.Err()
			},
		}
		for name, f := range use {
			s.ok(f(bob), f(ann))
			if err := f(cid); err == nil ||
				!strings.Contains(err.Error(), "session "+strconv.FormatUint(id, 10)+" has expired") {
				t.Errorf("%s in another principal's session returned %v, want an expired session error", name, err)
			}
		}
		_, err := cid.cluster.UnregisterClient(s.ctx(), &pb.UnregisterClientRequest{ClientId: id})
		wantCode(t, err, catalog.ErrSessionExpired)
		s.ok(use["renew"](bob))
		_, err = ann.cluster.UnregisterClient(s.ctx(), &pb.UnregisterClientRequest{ClientId: id})
		s.ok(err)
		wantCode(t, use["renew"](bob), catalog.ErrSessionExpired)
		_, err = bob.kv.Get(s.ctx(), &pb.GetRequest{Key: "k"})
		wantCode(t, err, catalog.ErrKeyNotExist)
		_, err = bob.cluster.RenewClient(s.ctx(), &pb.RenewClientRequest{})
		wantCode(t, err, catalog.ErrInvalidArgument)
	})
}
