package command

import (
	"bufio"
	"bytes"
	"cmp"
	"fmt"
	"io"
	"time"
	"unicode/utf8"

	"google.golang.org/protobuf/proto"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/wire"
)

// Grid is a text table.
type Grid struct {
	rows [][]string
	// widths has the width of each column, including the rows that writeIfFull has printed.
	widths []int
	bytes  int
}

// gridPageBytes is the size of the cells that a long list holds to align them. A later page can widen a column.
const gridPageBytes = 256 << 10

// NewGrid returns a table with the given column titles, which are optional.
func NewGrid(head ...string) *Grid {
	g := &Grid{}
	if len(head) > 0 {
		g.addRow(head)
	}
	return g
}

// Add appends a row; values are formatted as fmt.Sprint does.
func (g *Grid) Add(values ...any) {
	row := make([]string, len(values))
	for i, v := range values {
		row[i] = cmp.Or(OneLine(fmt.Sprint(v)), "-")
	}
	g.addRow(row)
}

func (g *Grid) addRow(row []string) {
	g.rows = append(g.rows, row)
	for i, cell := range row {
		g.bytes += len(cell)
		if i == len(g.widths) {
			g.widths = append(g.widths, 0)
		}
		if i < len(row)-1 { // nothing follows the last cell
			g.widths[i] = max(g.widths[i], utf8.RuneCountInString(cell))
		}
	}
}

// Write prints the grid with aligned columns and no trailing spaces.
func (g *Grid) Write(w io.Writer) error {
	const gap = 2
	out := bufio.NewWriter(w)
	var line []byte
	for _, row := range g.rows {
		line = line[:0]
		for i, cell := range row {
			line = append(line, cell...)
			for range g.widths[i] + gap - utf8.RuneCountInString(cell) {
				line = append(line, ' ')
			}
		}
		line = append(bytes.TrimRight(line, " "), '\n')
		_, _ = out.Write(line) // Flush returns the error
	}

	if err := out.Flush(); err != nil {
		return Localf("write output: %w", err)
	}
	return nil
}

// writeIfFull prints and removes the rows if they fill a page.
func (g *Grid) writeIfFull(w io.Writer) error {
	if g.bytes < gridPageBytes {
		return nil
	}
	err := g.Write(w)
	g.rows = nil
	g.bytes = 0
	return err
}

// Print writes a string to standard output.
func (inv *Invocation) Print(text string) error {
	if _, err := io.WriteString(inv.Stdout, text); err != nil {
		return Localf("write output: %w", err)
	}
	return nil
}

// Warn writes a line to standard error.
func (inv *Invocation) Warn(format string, args ...any) {
	// There is nowhere else to report the error.
	_, _ = fmt.Fprintln(inv.Stderr, OneLine(fmt.Sprintf(format, args...)))
}

// Show prints v if the output format is JSON, and prints the grid otherwise. If a command
// corresponds to an API call, v is the response message, so that the JSON output matches the HTTP
// API.
func (inv *Invocation) Show(v any, g *Grid) error {
	if !inv.WantsJSON() {
		return g.Write(inv.Stdout)
	}
	if err := wire.WriteJSON(inv.Stdout, v); err != nil {
		return Localf("write output: %w", err)
	}
	return nil
}

// ShowResult prints the incarnation and revision of a response that contains no object.
func (inv *Invocation) ShowResult(r Response) error {
	g := NewGrid("INCARNATION", "REVISION")
	g.Add(IncarnationOf(r), r.GetHeader().GetRevision())
	return inv.Show(r, g)
}

// savedState is the JSON output of a command that saves the state to a file.
type savedState struct {
	Incarnation Incarnation `json:"incarnation"`
	Revision    uint64      `json:"revision,string"`
}

// ShowSaved prints the incarnation and revision of a saved snapshot or export.
func (inv *Invocation) ShowSaved(incarnation Incarnation, revision uint64) error {
	v := savedState{Incarnation: incarnation, Revision: revision}
	g := NewGrid("INCARNATION", "REVISION")
	g.Add(v.Incarnation, v.Revision)
	return inv.Show(v, g)
}

// Response is a response message of the API.
type Response interface {
	proto.Message
	GetHeader() *pb.ResponseHeader
}

// Incarnation is the form of catalog.Incarnation that commands print. It has the same JSON encoding
// as pb.Incarnation.
type Incarnation struct {
	Number uint64 `json:"number,string"`
	Random uint64 `json:"random,string"`
}

// IncarnationOf returns the incarnation in the header of a response.
func IncarnationOf(r Response) Incarnation {
	return Incarnation(wire.IncarnationFromProto(r.GetHeader().GetIncarnation()))
}

// String returns the form that flags accept, or "" for the zero incarnation.
func (i Incarnation) String() string {
	if i == (Incarnation{}) {
		return ""
	}
	return catalog.Incarnation(i).String()
}

// NewProgress returns a progress callback that prints a line every two seconds and at the end of
// each step. Unlike a progress bar, this output is also readable in a log file.
func (inv *Invocation) NewProgress(unit string) func(step string, done, total int) {
	last := time.Now()
	return func(step string, done, total int) {
		due := done == total || time.Since(last) >= 2*time.Second
		if due && !inv.WantsJSON() {
			inv.Warn("%s: %d of %d %s", step, done, total, unit)
			last = time.Now()
		}
	}
}

// Notice prints a message that is not an error.
func (inv *Invocation) Notice(format string, args ...any) {
	inv.Warn("notice: "+format, args...)
}
