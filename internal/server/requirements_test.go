package server_test

import (
	"errors"
	"reflect"
	"testing"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/wire"
	"github.com/stavedb/stave/internal/server"
	"github.com/stavedb/stave/internal/testing/testserver"
)

func TestRequirements_EveryWriteRequiresPermission(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.Start(t, testserver.Options{TLS: true})
		n := s.Nodes[0]
		s.OK(s.At(n, "ann").Grant("ann operator"))
		for typ := range server.Requirements {
			req := reflect.New(typ.Elem()).Interface()
			if _, write := req.(wire.Request); !write && typ != reflect.TypeFor[*pb.UnregisterClientRequest]() &&
				typ != reflect.TypeFor[*pb.RenewClientRequest]() {
				continue
			}
			if _, err := n.Srv.Handlers.AuthorizeAt(n.Node.State(), &server.Caller{Name: "bob"}, req); !errors.Is(err,
				catalog.ErrAuthorization) {
				t.Errorf("%s without permissions returned %v, want ErrAuthorization", typ, err)
			}
		}
	})
}
