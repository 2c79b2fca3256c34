package server

import (
	"errors"
	"reflect"
	"testing"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/wire"
)

func TestRequirements_EveryWriteRequiresPermission(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newTLSCluster(t, 1)
		n := s.nodes[0]
		s.ok(s.at(n, "ann").grant("ann operator"))
		for typ := range requirements {
			req := reflect.New(typ.Elem()).Interface()
			if _, write := req.(wire.Request); !write && typ != typeOf[pb.UnregisterClientRequest]() &&
				typ != typeOf[pb.RenewClientRequest]() {
				continue
			}
			if _, err := n.srv.authorizeAt(n.node.State(), &caller{name: "bob"}, req); !errors.Is(err,
				catalog.ErrAuthorization) {
				t.Errorf("%s without permissions returned %v, want ErrAuthorization", typ, err)
			}
		}
	})
}
