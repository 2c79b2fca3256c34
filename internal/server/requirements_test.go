package server_test

import (
	"errors"
	"fmt"
	"math"
	"reflect"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/base/opcode"
	"github.com/stavedb/stave/internal/protocol/wire"
	"github.com/stavedb/stave/internal/server"
	"github.com/stavedb/stave/internal/testing/testkit"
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

func TestRequirements_EveryChangeHasAnAuditRule(t *testing.T) {
	for typ, required := range server.Requirements {
		isChange := wire.Mutates(reflect.New(typ.Elem()).Interface()) && !required.IsLocal()
		if isChange && !required.HasAuditRule() {
			t.Errorf("%s has no audit rule; set one in requirements.go", typ)
		}
		if required.IsPrivileged() && !required.IsAlwaysAudited() {
			t.Errorf("%s needs the admin or operator role, so it must always be audited", typ)
		}
	}
}

// A command is described in several layers. This test names the step of CONTRIBUTING.md that a new command lacks.
func TestCommands_HaveEveryStep(t *testing.T) {
	// Clients cannot send these on a Commands stream, because each has a handler of its own.
	handledSeparately := []catalog.Kind{
		opcode.RegisterClient, opcode.UnregisterClient, opcode.AttachSession, opcode.WriteZnodes, opcode.WriteZnodesPart,
	}

	for number := range math.MaxUint8 + 1 {
		kind := catalog.Kind(number)
		hasOpcode := kind.String() != fmt.Sprint("Kind", number)
		if !hasOpcode || slices.Contains(handledSeparately, kind) {
			continue
		}
		if step := missingStep(kind); step != "" {
			t.Errorf("%s: %s", kind, step)
		}
	}
}

// missingStep returns the first thing that remains to be done for a command, or "".
func missingStep(kind catalog.Kind) string {
	cmd, err := state.NewCommand(kind, func(any) error { return nil })
	if err != nil {
		return "add a row to the command table in catalog/state/command.go"
	}

	commands := (&pb.Command{}).ProtoReflect()
	member := commands.Descriptor().Fields().ByNumber(protoreflect.FieldNumber(kind))
	switch {
	case !state.IsPublic(cmd) && member == nil:
		return ""
	case !state.IsPublic(cmd):
		return "it is in api/stave/v1/commands.proto, so mark it as public in catalog/state/command.go"
	case member == nil:
		return fmt.Sprintf("add its request to api/stave/v1/commands.proto, as field %d", kind)
	}

	req, ok := commands.NewField(member).Message().Interface().(wire.Request)
	if !ok {
		return "add the field \"ClientRef client\" to its request"
	}
	if !hasMethod(member.Message()) {
		return "add an RPC for its request to a service in api/stave/v1"
	}
	if _, err := wire.CommandOf(req); errors.Is(err, catalog.ErrUnknownCommand) {
		return "add a case to commandFromProto in internal/protocol/wire/command_convert.go"
	}
	if _, err := wire.RequestFromCommand(cmd); err != nil {
		return "add a case to commandToProto in internal/protocol/wire/command_convert.go"
	}
	if _, ok := server.Requirements[reflect.TypeOf(req)]; !ok {
		return "add its permission to internal/server/requirements.go"
	}
	return ""
}

// hasMethod reports whether an RPC of the API takes the given request.
func hasMethod(request protoreflect.MessageDescriptor) bool {
	for _, service := range server.Services {
		found, err := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(service.ServiceName))
		if err != nil {
			continue
		}

		methods := found.(protoreflect.ServiceDescriptor).Methods()
		for i := range methods.Len() {
			if methods.Get(i).Input() == request {
				return true
			}
		}
	}
	return false
}

// The requirements map must have an entry for every server method, and for every command and read
// on a stream. Each entry's scope function must accept the request.
func TestRequirements_CoverEveryMethod(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		rows := map[reflect.Type]string{}
		want := func(m protoreflect.MessageDescriptor, sender string) {
			mt := testkit.Must(protoregistry.GlobalTypes.FindMessageByName(m.FullName()))(t)
			req := mt.New().Interface()
			typ := reflect.TypeOf(req)
			n, ok := server.Requirements[typ]
			if !ok {
				t.Errorf("%s: %s has no entry in requirements", sender, m.FullName())
				return
			}

			if other, twice := rows[typ]; twice && !strings.HasPrefix(sender, "stream") {
				t.Errorf("%s and %s share a request type, so they cannot have separate entries in requirements", sender, other)
			}

			rows[typ] = sender
			n.ComputeScope(state.New(), req)
		}

		for _, name := range testserver.NewNode(t, nil).ServiceNames() {
			service := testkit.Must(protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(name)))(t)
			methods := service.(protoreflect.ServiceDescriptor).Methods()
			for i := range methods.Len() {
				// the other methods take the same message
				if m := methods.Get(i); name != "grpc.health.v1.Health" || m.Name() == "Check" {
					want(m.Input(), string(m.FullName()))
				}
			}
		}

		for _, m := range []proto.Message{&pb.Command{}, &pb.Read{}} {
			fields := m.ProtoReflect().Descriptor().Oneofs().Get(0).Fields()
			for i := range fields.Len() {
				want(fields.Get(i).Message(), "stream: "+string(fields.Get(i).Name()))
			}
		}

		for typ := range server.Requirements {
			if rows[typ] == "" {
				t.Errorf("requirements has an entry for %s, but no method accepts that type", typ)
			}
		}
	})
}
