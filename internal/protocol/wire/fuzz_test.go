package wire

import (
	"bytes"
	"io"
	"testing"

	"github.com/google/go-cmp/cmp"
	spb "google.golang.org/genproto/googleapis/rpc/status"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/opcode"
	"github.com/stavedb/stave/routing"
)

func seed(f *testing.F, m proto.Message) {
	b, err := proto.Marshal(m)
	if err != nil {
		f.Fatal(err)
	}
	f.Add(b)
}

// Every input is either rejected or decoded to a command. A decoded command is unchanged after a
// round trip.
func FuzzCommandOf(f *testing.F) {
	for _, typ := range commandTypes(f) {
		m, err := wrappedCommandToProto((&filler{}).command(typ))
		if err != nil {
			f.Fatal(err)
		}
		seed(f, m)
	}

	f.Fuzz(func(t *testing.T, in []byte) {
		var m pb.Command
		if proto.Unmarshal(in, &m) != nil {
			return
		}

		cmd, err := CommandOf(RequestOf(&m))
		if err != nil {
			if api.CodeOf(err) != catalog.ErrInvalidArgument && api.CodeOf(err) != catalog.ErrTooLarge {
				t.Fatalf("the input was rejected with an unexpected error: %v", err)
			}
			return
		}

		again, err := wrappedCommandToProto(cmd)
		if err != nil {
			t.Fatal(err)
		}

		got, err := CommandOf(RequestOf(again))
		if err != nil {
			t.Fatal(err)
		}
		if diff := cmp.Diff(cmd, got, same); diff != "" {
			t.Fatal(diff)
		}
	})
}

// Any input is either rejected or decoded to an event that can be encoded as JSON.
func FuzzEventFromProto(f *testing.F) {
	table := filled[catalog.Table](nil)
	part := filled[catalog.Partition](nil)
	server := filled[catalog.Server](nil)
	plan := filled[catalog.Rebalance](nil)
	dropped := filled[catalog.DroppedObject](nil)
	for _, o := range []catalog.Object{&table, &part, &server, &plan, &dropped} {
		for _, c := range []catalog.Change{{After: o}, {Before: o, After: o}} {
			m, err := EventToProto(&catalog.Event{Revision: 1, Kind: opcode.DropTable, Changes: []catalog.Change{c}}, true,
				nil)
			if err != nil {
				f.Fatal(err)
			}
			seed(f, m)
		}
	}

	f.Fuzz(func(t *testing.T, in []byte) {
		var m pb.EventBatch
		if proto.Unmarshal(in, &m) != nil {
			return
		}
		if err := WriteJSON(io.Discard, &m); err != nil {
			t.Fatal(err)
		}

		e, err := EventFromProto(&m)
		if err != nil {
			if api.CodeOf(err) != catalog.ErrInvalidArgument {
				t.Fatalf("the input was rejected with an unexpected error: %v", err)
			}
			return
		}

		var table *catalog.Table
		for _, c := range e.Changes {
			if row, ok := c.After.(*catalog.Table); ok {
				table = row
			}
		}

		if _, err := EventToProto(e, true, func(catalog.TableID) *catalog.Table { return table }); err != nil {
			t.Fatal(err)
		}
	})
}

// Every gRPC status is converted to an error that can be converted back to a status.
func FuzzErrorFromStatus(f *testing.F) {
	for _, err := range []error{
		&catalog.NotLeaderError{Leader: "n", Addr: "a"}, &routing.StaleError{Table: "a.b"},
		&catalog.CompactedError{Oldest: 3}, &catalog.RestoredError{}, &catalog.Error{Code: catalog.ErrTooLarge, Limit: 1, Size: 2},
	} {
		seed(f, api.StatusFromError(err).Proto())
	}

	f.Fuzz(func(t *testing.T, in []byte) {
		var m spb.Status
		if proto.Unmarshal(in, &m) != nil {
			return
		}

		err := api.ErrorFromStatus(status.FromProto(&m))
		if (err == nil) != (m.GetCode() == 0) {
			t.Fatalf("status code %d was converted to error %v, want a nil error if and only if the code is OK", m.GetCode(),
				err)
		}
		if err == nil {
			return
		}

		again := api.ErrorFromStatus(api.StatusFromError(err))
		if api.CodeOf(again) != api.CodeOf(err) || api.RetryOf(again) != api.RetryOf(err) {
			t.Fatalf("error %v changed its code or retry class in a round trip: %v", err, again)
		}
		if err := WriteJSON(io.Discard, ErrorJSON(err)); err != nil {
			t.Fatal(err)
		}
	})
}

// Every line is either rejected with an error code or parsed to a row. A parsed row is unchanged
// after a round trip.
func FuzzParseExportLine(f *testing.F) {
	for _, row := range dataRowsOfEachKind(nil) {
		var b bytes.Buffer
		if err := WriteJSON(&b, row); err != nil {
			f.Fatal(err)
		}
		f.Add(b.Bytes())
	}

	f.Fuzz(func(t *testing.T, in []byte) {
		row, err := parseExportLine(in)
		if err == nil {
			checkLine(t, row)
		} else if c := api.CodeOf(err); c != catalog.ErrInvalidArgument && c != catalog.ErrUnsupportedVersion {
			t.Fatalf("the input was rejected with an unexpected error: %v", err)
		}
	})
}
