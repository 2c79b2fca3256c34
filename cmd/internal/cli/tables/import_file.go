package tables

import (
	"errors"
	"fmt"
	"io"
	"os"
	"slices"

	"google.golang.org/protobuf/proto"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/protocol/wire"
	"github.com/stavedb/stave/internal/syscmd"
)

// importBatchBytes limits the total size of the rows in one batch. It is less than
// wire.MaxImportBytes to leave room for the other fields of the request.
const importBatchBytes = 120 << 10

// importLine is a data row with its line number.
type importLine struct {
	number int
	row    *pb.ExportRow
}

// importFile is an export file that was read and validated completely.
type importFile struct {
	name    string
	cluster *pb.ExportRow
	lines   []importLine // excludes the cluster row and the end record
}

// readImport reads a whole file and applies it to an empty catalog, line by line. This finds every
// error in the file, with its line number, before anything is proposed.
func readImport(name string, in io.Reader) (*importFile, error) {
	rows, err := wire.ReadExport(name, in)
	var malformed *wire.LineError
	if errors.As(err, &malformed) {
		return nil, err
	}
	if err != nil {
		return nil, command.Localf("read %s: %w", name, err)
	}
	f := &importFile{name: name, cluster: rows[0]}
	for i, row := range rows[1:] {
		f.lines = append(f.lines, importLine{number: i + 2, row: row})
	}
	return f, f.dryRun()
}

// openImport reads an export file. If path is "-", it reads standard input.
func openImport(inv *command.Invocation, path string) (*importFile, error) {
	if path == "-" {
		return readImport("stdin", inv.Stdin)
	}
	in, err := os.Open(path)
	if err != nil {
		return nil, command.Localf("read the export file: %w", err)
	}
	defer in.Close() //nolint:errcheck // the file is read-only
	return readImport(path, in)
}

// dryRun applies the file to an empty catalog with the maximum limits.
func (f *importFile) dryRun() error {
	tx := state.New().Begin()
	rev := catalog.Revision(1)
	tx.Apply(rev, state.Envelope{}, catalog.SetLimits{Limits: catalog.MaxLimits()})
	for _, l := range f.lines {
		rev++
		cmd, _, err := wire.CommandFromRequest(f.request([]importLine{l}))
		if err != nil {
			return &wire.LineError{File: f.name, Line: l.number, Err: err}
		}
		res, _ := tx.Apply(rev, state.Envelope{}, cmd)
		if err := res.Err(); err != nil {
			return &wire.LineError{File: f.name, Line: l.number, Err: err}
		}
	}
	return nil
}

// request returns an import request that contains the given lines. It leaves the Counters field
// unset.
func (f *importFile) request(lines []importLine) *pb.ImportRequest {
	req := &pb.ImportRequest{}
	wire.AddToImport(req, f.cluster)
	req.Counters = nil
	for _, l := range lines {
		wire.AddToImport(req, l.row)
	}
	return req
}

// importBatch is a sequence of lines that is proposed as one command.
type importBatch struct {
	lines []importLine
	req   *pb.ImportRequest
}

// batches splits the file into at least one batch. The last batch completes the import.
func (f *importFile) batches() []importBatch {
	var out []importBatch
	rest := f.lines
	sent := 0
	for len(out) == 0 || len(rest) > 0 {
		n := batchLength(rest)
		req := f.request(rest[:n])
		req.Skip = uint64(sent)
		req.Last = n == len(rest)
		if len(out) == 0 {
			req.Counters = f.cluster.GetCluster().GetCounters()
		}

		out = append(out, importBatch{lines: rest[:n], req: req})
		sent += n
		rest = rest[n:]
	}
	return out
}

// batchLength returns how many of the lines fit in one batch. The first one always does.
func batchLength(lines []importLine) int {
	limit := min(len(lines), syscmd.MaxImportRows)
	size := 0
	for i, line := range lines[:limit] {
		size += proto.Size(line.row)
		if i > 0 && size > importBatchBytes {
			return i
		}
	}
	return limit
}

// locate adds the file position of the rejected row to err. If err does not identify a row, locate
// adds the batch's line range instead.
func (f *importFile) locate(b importBatch, err error) error {
	if len(b.lines) == 0 {
		return &wire.LineError{File: f.name, Line: 1, Err: err}
	}
	var rejected *catalog.Error
	if errors.As(err, &rejected) && rejected.Row >= 1 && rejected.Row <= uint64(len(b.lines)) {
		// The catalog numbers the rows after grouping them by kind, but a file may list the kinds
		// in any order.
		lines := slices.Clone(b.lines)
		slices.SortStableFunc(lines, func(x, y importLine) int { return wire.ImportOrder(x.row) - wire.ImportOrder(y.row) })
		return &wire.LineError{File: f.name, Line: lines[rejected.Row-1].number, Err: err}
	}
	return fmt.Errorf("%s:%d-%d: %w", f.name, b.lines[0].number, b.lines[len(b.lines)-1].number, err)
}

// unexpectedCounts returns the partitions whose bucket count contradicts their table's layout history. They are
// not rejected, because another system may not have recorded a partition's epoch.
func (f *importFile) unexpectedCounts() (lines []importLine) {
	type layout struct{ table, epoch uint64 }
	entries := map[layout]*pb.LayoutEntry{}
	for _, line := range f.lines { // a table precedes its partitions
		table := line.row.GetTable().GetTable()
		for _, entry := range table.GetHistory() {
			entries[layout{table: table.GetTableId(), epoch: entry.GetEpoch()}] = entry
		}

		p := line.row.GetPartition()
		if p == nil || p.GetLegacy() || p.GetPast() || p.GetName() == catalog.HistoricalPartition {
			continue
		}
		entry, recorded := entries[layout{table: p.GetTableId(), epoch: p.GetLayoutEpoch()}]
		count := p.GetBucketCount()
		if recorded && count != entry.GetBucketCount() && count != entry.GetPartitionBucketCount() {
			lines = append(lines, line)
		}
	}
	return lines
}
