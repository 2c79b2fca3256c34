package cli

import (
	"errors"
	"fmt"
	"io"
	"os"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/stavedb/stave/api"
	"github.com/stavedb/stave/catalog"
)

// importBatchBytes limits the rows of one batch. It leaves room for the id and the counters below
// api.MaxImportBytes.
const importBatchBytes = 120 << 10

// importLine is one row of a file.
type importLine struct {
	number int
	row    api.ExportRow
	size   int
}

// importFile is a file that was parsed and tried completely.
type importFile struct {
	name    string
	cluster api.ExportCluster
	lines   []importLine // without the line of the cluster
}

// readImport parses a whole file and applies it to an empty catalog, line by line. So every error
// of the file itself is found with its line before anything is proposed.
func readImport(name string, in io.Reader) (*importFile, error) {
	f := &importFile{name: name}
	r := api.NewExportReader(name, in)
	for {
		row, err := r.Next()
		if errors.Is(err, io.EOF) {
			break
		}
		var broken *api.LineError
		switch {
		case err == nil:
		case errors.As(err, &broken):
			return nil, err
		default:
			return nil, local("read %s: %w", name, err)
		}
		if row.Cluster != nil {
			f.cluster = *row.Cluster
			continue
		}
		f.lines = append(f.lines, importLine{number: r.Line(), row: row, size: proto.Size(api.ExportRowToProto(row))})
	}
	if r.Line() <= 1 && f.cluster.Format == 0 {
		return nil, &api.LineError{File: name, Line: 1, Err: &catalog.Error{
			Code: catalog.ErrInvalidArgument, Message: "the file is empty, want a line of kind cluster",
		}}
	}
	return f, f.try()
}

// openImport reads a file, or standard input for "-".
func (a *app) openImport(path string) (*importFile, error) {
	if path == "-" {
		return readImport("stdin", a.in)
	}
	in, err := os.Open(path)
	if err != nil {
		return nil, local("open import: %w", err)
	}
	defer in.Close() //nolint:errcheck // only read
	return readImport(path, in)
}

// try applies the file to an empty catalog with the highest limits.
func (f *importFile) try() error {
	tx := catalog.NewState().Begin()
	rev := catalog.Revision(1)
	tx.Apply(rev, catalog.Envelope{}, catalog.SetLimits{Limits: catalog.MaxLimits})
	for _, l := range f.lines {
		rev++
		batch := catalog.ImportBatch{Import: f.id()}
		l.row.AddTo(&batch)
		res, _ := tx.Apply(rev, catalog.Envelope{}, batch)
		if err := res.Err(); err != nil {
			return &api.LineError{File: f.name, Line: l.number, Err: err}
		}
	}
	return nil
}

func (f *importFile) id() catalog.ImportID {
	return f.cluster.ID()
}

// importBatch is a sequence of lines that is proposed as one command.
type importBatch struct {
	lines []importLine
	cmd   catalog.ImportBatch
}

// batches splits the file. There is at least one batch, and the last batch ends the import.
func (f *importFile) batches() []importBatch {
	var out []importBatch
	rest := f.lines
	for sent := 0; len(out) == 0 || len(rest) > 0; {
		n, size := 0, 0
		for n < len(rest) && n < catalog.MaxImportRows && (n == 0 || size+rest[n].size <= importBatchBytes) {
			size += rest[n].size
			n++
		}
		b := importBatch{lines: rest[:n], cmd: catalog.ImportBatch{Import: f.id(), Skip: uint64(sent), Last: n == len(rest)}}
		if len(out) == 0 {
			b.cmd.Counters = catalog.Some(f.cluster.Counters)
		}
		for _, l := range b.lines {
			l.row.AddTo(&b.cmd)
		}
		out = append(out, b)
		sent += n
		rest = rest[n:]
	}
	return out
}

// locate adds the position of the rejected row to err. If the error does not identify a row, it
// adds the line range of the batch.
func (f *importFile) locate(b importBatch, err error) error {
	if len(b.lines) == 0 {
		return &api.LineError{File: f.name, Line: 1, Err: err}
	}
	var rejected *catalog.Error
	if errors.As(err, &rejected) && rejected.Row >= 1 && rejected.Row <= uint64(len(b.lines)) {
		// The catalog counts rows grouped by kind, and a file may mix the kinds.
		lines := slices.Clone(b.lines)
		slices.SortStableFunc(lines, func(x, y importLine) int { return applyOrder(x.row) - applyOrder(y.row) })
		return &api.LineError{File: f.name, Line: lines[rejected.Row-1].number, Err: err}
	}
	return fmt.Errorf("%s:%d-%d: %w", f.name, b.lines[0].number, b.lines[len(b.lines)-1].number, err)
}

// applyOrder returns the rank of a row's kind in the order that catalog.Error.Row uses.
func applyOrder(r api.ExportRow) int {
	return slices.Index([]bool{r.Database != nil, r.Table != nil, r.Partition != nil, r.KeyValue != nil, r.Counter != nil}, true)
}
