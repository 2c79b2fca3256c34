package tables

import (
	"context"
	"os"
	"testing"

	"google.golang.org/grpc"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/protocol/wire"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// sample is an export file that needs several batches.
const sample = "../../../../testdata/sample/catalog.jsonl"

// failingImport is a catalog client that accepts a fixed number of import batches and then reports
// that it is unavailable.
type failingImport struct {
	pb.CatalogClient
	accept int
}

func (f *failingImport) Import(context.Context, *pb.ImportRequest, ...grpc.CallOption) (*pb.WriteResponse, error) {
	f.accept--
	if f.accept < 0 {
		return nil, catalog.ErrUnavailable
	}
	return &pb.WriteResponse{Result: &pb.Result{Changed: true}}, nil
}

// Exit code 3 guarantees that nothing was changed, so a partial import must exit with a different
// code.
func TestImport_PartialIsUnknown(t *testing.T) {
	inv := &command.Invocation{}
	f, err := openImport(inv, sample)
	if err != nil {
		t.Fatal(err)
	}
	for accept, want := range []int{command.ExitUnavailable, command.ExitOutcomeUnknown} {
		_, err := sendImport(t.Context(), inv, &command.Connection{Catalog: &failingImport{accept: accept}}, f)
		if got := command.ExitCode(err); got != want {
			t.Errorf("after %d batches: exit code %d, want %d: %v", accept, got, want, err)
		}
	}
}

// Batches are as large as allowed, and keep the order of the file.
func TestImportFile_Batches(t *testing.T) {
	testkit.Slow(t)
	in, err := os.Open(sample)
	if err != nil {
		t.Fatal(err)
	}
	defer in.Close()

	f, err := readImport(sample, in)
	if err != nil {
		t.Fatal(err)
	}

	next := 2
	skip := uint64(0)
	all := f.batches()
	for i, b := range all {
		if b.req.Skip != skip || b.req.Last != (i == len(all)-1) || (b.req.GetCounters() != nil) != (i == 0) {
			t.Errorf("batch %d has unexpected fields: Skip = %d, Last = %t, has counters = %t", i, b.req.Skip, b.req.Last,
				(b.req.GetCounters() != nil))
		}
		if _, _, err := wire.CommandFromRequest(b.req); err != nil {
			t.Errorf("batch %d is not a valid request: %v", i, err)
		}

		for _, l := range b.lines {
			if l.number != next {
				t.Fatalf("batch %d: line number = %d, want %d", i, l.number, next)
			}
			next++
		}
		skip += uint64(len(b.lines))
	}

	if next != 5010 {
		t.Errorf("last line number = %d, want 5009", next-1)
	}
}
