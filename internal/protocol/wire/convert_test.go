package wire

import (
	"errors"
	"fmt"
	"reflect"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/base/opcode"
	"github.com/stavedb/stave/internal/testing/testwire"
)

// overTheWire encodes and decodes a message.
func overTheWire[M proto.Message](t rapid.TB, m M) M {
	t.Helper()
	b, err := proto.Marshal(m)
	if err != nil {
		t.Fatalf("marshal %T: %v", m, err)
	}

	out, ok := m.ProtoReflect().New().Interface().(M)
	if !ok {
		t.Fatalf("cannot create a new %T", m)
	}
	if err := proto.Unmarshal(b, out); err != nil {
		t.Fatalf("unmarshal %T: %v", m, err)
	}
	return out
}

// wrappedCommandToProto converts a command to the message that is sent on a batch stream.
func wrappedCommandToProto(cmd catalog.Command) (*pb.Command, error) {
	req, err := RequestFromCommand(cmd)
	if err != nil {
		return nil, err
	}
	return testwire.Command(req), nil
}

// commandTypes returns the catalog type of each member of the pb.Command oneof. It omits
// CancelWrite, because that command's fields are not part of the API.
func commandTypes(t testing.TB) []reflect.Type {
	t.Helper()
	var out []reflect.Type
	for i := range commandOneof.Fields().Len() {
		member := commandOneof.Fields().Get(i)
		req := (&pb.Command{}).ProtoReflect().NewField(member).Message()
		for j := range req.Descriptor().Fields().Len() {
			if f := req.Descriptor().Fields().Get(j); f.Message() != nil && !f.IsList() && !f.IsMap() {
				req.Mutable(f) // some conversions fail if a message field is unset
			}
		}

		cmd, err := commandFromProto(req.Interface().(Request))
		if err != nil {
			t.Fatalf("%s: %v", member.Name(), err)
		}
		if cmd.Kind() != opcode.CancelWrite {
			out = append(out, reflect.TypeOf(cmd))
		}
	}
	return out
}

// command returns a command of the given type with its fields set.
func (f *filler) command(typ reflect.Type) catalog.Command {
	v := reflect.New(typ).Elem()
	f.fill(v)
	return v.Interface().(catalog.Command)
}

// Every API command is unchanged after a round trip, and its protobuf field number equals its kind.
func TestCommand_RoundTrip(t *testing.T) {
	for _, typ := range commandTypes(t) {
		t.Run(typ.Name(), func(t *testing.T) {
			roundTrip := func(t rapid.TB, f *filler) {
				c := f.command(typ)
				m, err := wrappedCommandToProto(c)
				if err != nil {
					t.Fatalf("convert to proto: %v", err)
				}
				if member := m.ProtoReflect().WhichOneof(commandOneof); catalog.Kind(member.Number()) != c.Kind() {
					t.Fatalf("field number is %d for %s, want its kind %d", member.Number(), member.Name(), c.Kind())
				}

				got, err := CommandOf(RequestOf(overTheWire(t, m)))
				if err != nil {
					t.Fatalf("convert from proto: %v", err)
				}
				if diff := cmp.Diff(c, got, same); diff != "" {
					t.Fatalf("command changed in the round trip (-sent +got):\n%s", diff)
				}
			}

			roundTrip(t, &filler{})
			rapid.Check(t, func(rt *rapid.T) { roundTrip(rt, &filler{t: rt}) })
		})
	}
}

// Every member of the oneof is converted in both directions.
func TestCommand_EveryMember(t *testing.T) {
	fields := (&pb.Command{}).ProtoReflect().Descriptor().Oneofs().Get(0).Fields()
	for i := range fields.Len() {
		m := (&pb.Command{}).ProtoReflect()
		m.Set(fields.Get(i), m.NewField(fields.Get(i)))
		c, ok := m.Interface().(*pb.Command)
		if !ok {
			t.Fatal("the oneof member is not a command")
		}

		req := RequestOf(c)
		if req == nil {
			t.Errorf("RequestOf() = nil for oneof member %s, want a request", fields.Get(i).Name())
			continue
		}
		if !proto.Equal(testwire.Command(req), c) {
			t.Errorf("testwire.Command did not reproduce the command for %s", fields.Get(i).Name())
		}

		cmd, err := CommandOf(RequestOf(c))
		if errors.Is(err, catalog.ErrUnknownCommand) {
			t.Errorf("cannot convert %s to a command: %v", fields.Get(i).Name(), err)
		}
		if err != nil { // an empty message is rejected
			continue
		}
		if cmd.Kind() != catalog.Kind(fields.Get(i).Number()) {
			t.Errorf("%s was converted to the wrong kind %s", fields.Get(i).Name(), cmd.Kind())
		}

		if _, err := wrappedCommandToProto(cmd); err != nil {
			t.Errorf("cannot convert %s back to a request: %v", fields.Get(i).Name(), err)
		}
	}
}

// A client cannot send commands that only a leader proposes.
func TestCommand_NotPartOfTheAPI(t *testing.T) {
	for _, c := range []catalog.Command{
		nil, state.NewTerm{}, state.Checksum{}, state.ExpireClients{}, &catalog.PutKV{},
	} {
		if _, err := wrappedCommandToProto(c); !errors.Is(err, catalog.ErrUnknownCommand) ||
			!strings.Contains(err.Error(), fmt.Sprintf("%T", c)) {
			t.Errorf("converting %T: error = %v, want UNKNOWN_COMMAND", c, err)
		}
	}
}

func rowRoundTrip[R any, P interface {
	*R
	catalog.Object
}](t *testing.T,
) {
	t.Run(P(new(R)).Object().String(), func(t *testing.T) {
		checkFilled(t, func(t rapid.TB, row R) {
			if table, ok := any(&row).(*catalog.Table); ok && len(table.Schemas) == 0 {
				table.Schemas = []catalog.Schema{{ID: 1}}
			}
			if record, ok := any(&row).(*catalog.DroppedObject); ok {
				record.Rows = nil // they stay in the cluster
			}

			m, err := ObjectToProto(P(&row), nil)
			if err != nil {
				t.Fatalf("convert to proto: %v", err)
			}

			m = overTheWire(t, m)
			member := m.ProtoReflect().WhichOneof(m.ProtoReflect().Descriptor().Oneofs().ByName("row"))
			if got := catalog.ObjectKind(member.Number()); got != P(&row).Object() {
				t.Fatalf("kind = %v, want %v", got, P(&row).Object())
			}

			got, err := ObjectFromProto(m)
			if err != nil {
				t.Fatalf("convert from proto: %v", err)
			}
			if diff := cmp.Diff(catalog.Object(P(&row)), got, same); diff != "" {
				t.Fatalf("row changed in the round trip (-sent +got):\n%s", diff)
			}
		})
	})
}

// Every row is unchanged after a round trip.
func TestObject_RoundTrip(t *testing.T) {
	rowRoundTrip[catalog.Cluster](t)
	rowRoundTrip[catalog.Database](t)
	rowRoundTrip[catalog.Table](t)
	rowRoundTrip[catalog.Partition](t)
	rowRoundTrip[catalog.Server](t)
	rowRoundTrip[catalog.Member](t)
	rowRoundTrip[catalog.KeyValue](t)
	rowRoundTrip[catalog.Counter](t)
	rowRoundTrip[catalog.DroppedObject](t)
	rowRoundTrip[catalog.Rebalance](t)
	rowRoundTrip[catalog.Import](t)
}

// A leaderless bucket is still leaderless after a round trip.
func TestPlacement_NoLeader(t *testing.T) {
	p := catalog.NewPlacement([]catalog.Bucket{
		{Replicas: []catalog.ServerID{0}, BucketState: catalog.BucketState{Leader: catalog.NoServer}},
	})
	got := placementFromProto(overTheWire(t, placementToProto(p)))
	if diff := cmp.Diff(p, got, same); diff != "" {
		t.Fatal(diff)
	}
}

// Results are unchanged after a round trip.
func TestResult_RoundTrip(t *testing.T) {
	checkFilled(t, func(t rapid.TB, r catalog.Result) {
		r.Rejection.Code = catalog.ErrTooLarge
		if r.Changed {
			r.Rejection = catalog.Error{}
		}
		if diff := cmp.Diff(r, ResultFromProto(overTheWire(t, ResultToProto(&r))), same); diff != "" {
			t.Fatal(diff)
		}
	})
}

// Events are unchanged after a round trip, even when fragmented. If before_values is not set, the
// only information lost is the previous version of each updated row.
func TestEvent_RoundTrip(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		e := &catalog.Event{Revision: 9, Kind: opcode.DropTable, CommitTime: 7, Actor: "ops"}
		for range rapid.IntRange(1, 4).Draw(t, "changes") {
			before := filled[catalog.Partition](t)
			after := filled[catalog.Partition](t)
			c := catalog.Change{Before: &before, After: &after}
			switch rapid.IntRange(0, 2).Draw(t, "type") {
			case 0:
				c.Before = nil
			case 1:
				c.After = nil
			}
			e.Changes = append(e.Changes, c)
		}

		whole := rapid.Bool().Draw(t, "before")
		m, err := EventToProto(e, whole, nil)
		if err != nil {
			t.Fatal(err)
		}

		cut := rapid.IntRange(0, len(m.Changes)).Draw(t, "cut")
		first := &pb.EventBatch{
			Revision: m.Revision, Command: m.Command, CommandKind: m.CommandKind, CommitTimeMs: m.CommitTimeMs, Actor: m.Actor,
			Changes: m.Changes[:cut:cut], More: true,
		}
		done, err := JoinFragments(first, overTheWire(t, &pb.EventBatch{Revision: m.Revision, Changes: m.Changes[cut:]}))
		if err != nil || !done {
			t.Fatalf("JoinFragments() = %v, %v, want a complete batch", done, err)
		}

		got, err := EventFromProto(first)
		if err != nil {
			t.Fatal(err)
		}

		want := *e
		if !whole {
			want.Changes = nil
			for _, c := range e.Changes {
				if c.After != nil {
					c.Before = nil
				}
				want.Changes = append(want.Changes, c)
			}
		}

		if diff := cmp.Diff(&want, got, same); diff != "" {
			t.Fatal(diff)
		}
	})
}

// If a message has a value that the catalog cannot represent, the conversion fails with an error
// that includes the field name.
func TestConvert_RejectsInvalidValues(t *testing.T) {
	consistency := func(c *pb.Consistency) error { _, err := ConsistencyFromProto(c); return err }
	ref := func(r *pb.ClientRef) error { _, err := refFromProto(r); return err }
	object := func(o *pb.Object) error { _, err := ObjectFromProto(o); return err }
	command := func(c *pb.Command) error { _, err := CommandOf(RequestOf(c)); return err }
	three := uint64(3)
	tests := []struct {
		name  string
		err   error
		code  catalog.Code
		field string
	}{
		{"command not set", command(&pb.Command{}), catalog.ErrInvalidArgument, "command"},
		{"nil command", command(nil), catalog.ErrInvalidArgument, "command"},
		{"no limits", command(&pb.Command{Command: &pb.Command_SetLimits{}}), catalog.ErrInvalidArgument, "limits"},
		{"unknown level", consistency(&pb.Consistency{Level: 9}), catalog.ErrInvalidArgument, "consistency.level is 9"},
		{
			"revision without level", consistency(&pb.Consistency{MinRevision: 3}), catalog.ErrInvalidArgument,
			"consistency.min_revision is 3",
		},
		{"sequence without client", ref(&pb.ClientRef{Sequence: 4}), catalog.ErrInvalidArgument, "client.sequence is 4"},
		{"ack without client", ref(&pb.ClientRef{Ack: 4}), catalog.ErrInvalidArgument, "client.ack is 4"},
		{"client without sequence", ref(&pb.ClientRef{ClientId: 4}), catalog.ErrInvalidArgument, "client.sequence is 0"},
		{"row not set", object(&pb.Object{}), catalog.ErrInvalidArgument, "object.row"},
		{"table without schema", object(&pb.Object{Row: &pb.Object_Table{}}), catalog.ErrInvalidArgument, "table.schemas"},
		{
			"unknown tag", object(&pb.Object{Row: &pb.Object_Server{Server: &pb.Server{Tag: 7}}}),
			catalog.ErrInvalidArgument, "server.tag is 7",
		},
		{
			"negative tag", object(&pb.Object{Row: &pb.Object_Server{Server: &pb.Server{Tag: -1}}}),
			catalog.ErrInvalidArgument, "server.tag is -1",
		},
		{
			"unknown status", object(&pb.Object{Row: &pb.Object_Rebalance{Rebalance: &pb.Rebalance{Status: 6}}}),
			catalog.ErrInvalidArgument, "rebalance.status is 6",
		},
		{
			"attempts above a byte", object(&pb.Object{
				Row: &pb.Object_Dropped{Dropped: &pb.DroppedObject{Pending: []*pb.PendingDeletion{{Attempts: 256}}}},
			}),
			catalog.ErrInvalidArgument, "attempts is 256",
		},
		{
			"oversize", command(&pb.Command{
				Command: &pb.Command_Put{Put: &pb.PutRequest{Value: make([]byte, MaxCommandBytes)}},
			}),
			catalog.ErrTooLarge, "limit of 1048576",
		},
		{
			"oversize import", command(&pb.Command{Command: &pb.Command_Import{Import: &pb.ImportRequest{
				KeyValues: []*pb.ImportKeyValue{{Content: &pb.ImportKeyValue_Value{Value: make([]byte, MaxImportBytes)}}, {}},
			}}}), catalog.ErrTooLarge, "limit of 131072",
		},
		{
			"watch of a database and a table",
			ValidateWatchRequest(&pb.WatchRequest{Filter: &pb.WatchFilter{Database: "a", Table: "a.b"}}),
			catalog.ErrInvalidArgument, "filter.table",
		},
		{
			"watch backwards", ValidateWatchRequest(&pb.WatchRequest{FromRevision: &three, UntilRevision: new(uint64)}),
			catalog.ErrInvalidArgument, "until_revision is 0",
		},
		{
			"watch kinds", ValidateWatchRequest(&pb.WatchRequest{Filter: &pb.WatchFilter{Kinds: []pb.ObjectKind{13}}}),
			catalog.ErrInvalidArgument, "filter.kinds is 13",
		},
	}

	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			if !errors.Is(tt.err, tt.code) || !strings.Contains(tt.err.Error(), tt.field) {
				t.Errorf("error = %v, want %v containing %q", tt.err, tt.code, tt.field)
			}
		})
	}
}

// Invalid bucket counts are passed to the catalog unchanged, because the catalog has its own error
// code for them.
func TestCommand_PassesInvalidCountsThrough(t *testing.T) {
	cmd, ref, err := CommandFromRequest(&pb.RescaleTableRequest{
		Client: &pb.ClientRef{ClientId: 1, Sequence: 2, Ack: 1}, Table: "a.b", Buckets: -4,
	})
	if err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(catalog.Command(catalog.RescaleTable{Table: "a.b", Buckets: -4}), cmd); diff != "" {
		t.Error(diff)
	}
	if want := (Ref{Client: 1, Sequence: 2, Ack: 1}); ref != want {
		t.Errorf("client reference = %+v, want %+v", ref, want)
	}
}

// A Consistency is unchanged after a round trip.
func TestConsistency_RoundTrip(t *testing.T) {
	for _, c := range []Consistency{
		{},
		{Level: AtLeast, Revision: 7},
		{Level: Stale, Incarnation: catalog.Incarnation{Number: 3, Random: 4}},
	} {
		if got, err := ConsistencyFromProto(ConsistencyToProto(c)); err != nil || got != c {
			t.Errorf("after a round trip: got %+v, %v; want %+v", got, err, c)
		}
	}
}
