package cli

import (
	"fmt"
	"io"
	"strings"
	"text/tabwriter"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/wire"
)

// grid is a text table.
type grid struct {
	head []string
	rows [][]string
}

// newGrid returns a table with the given column titles, which are optional.
func newGrid(head ...string) *grid { return &grid{head: head} }

// add appends a row; values are formatted as fmt.Sprint does.
func (g *grid) add(values ...any) {
	row := make([]string, len(values))
	for i, v := range values {
		row[i] = oneLine(fmt.Sprint(v))
		if row[i] == "" {
			row[i] = "-"
		}
	}
	g.rows = append(g.rows, row)
}

// write prints the grid with aligned columns and no trailing spaces.
func (g *grid) write(w io.Writer) error {
	var in, b strings.Builder
	if len(g.head) > 0 {
		in.WriteString(strings.Join(g.head, "\t") + "\n")
	}

	for _, row := range g.rows {
		in.WriteString(strings.Join(row, "\t") + "\n")
	}

	t := tabwriter.NewWriter(&b, 0, 0, 2, ' ', 0)
	if _, err := io.WriteString(t, in.String()); err != nil {
		return err
	}
	if err := t.Flush(); err != nil {
		return err
	}

	for line := range strings.Lines(b.String()) {
		if _, err := fmt.Fprintln(w, strings.TrimRight(line, " \n")); err != nil {
			return local("write output: %w", err)
		}
	}
	return nil
}

// print writes a string to standard output.
func (a *app) print(text string) error {
	if _, err := io.WriteString(a.out, text); err != nil {
		return local("write output: %w", err)
	}
	return nil
}

// warn writes a line to standard error.
func (a *app) warn(format string, args ...any) {
	// There is nowhere else to report the error.
	_, _ = fmt.Fprintln(a.errs, oneLine(fmt.Sprintf(format, args...)))
}

// show prints v if the output format is JSON, and prints the grid otherwise. If a command
// corresponds to an API call, v is the response message, so that the JSON output matches the HTTP
// API.
func (a *app) show(v any, g *grid) error {
	if !a.json() {
		return g.write(a.out)
	}
	if err := wire.WriteJSON(a.out, v); err != nil {
		return local("write output: %w", err)
	}
	return nil
}

// showResult prints the incarnation and revision of a response that contains no object.
func (a *app) showResult(r response) error {
	g := newGrid("INCARNATION", "REVISION")
	g.add(incarnationOf(r), r.GetHeader().GetRevision())
	return a.show(r, g)
}

// savedState is the JSON output of a command that saves the state to a file.
type savedState struct {
	Incarnation incarnation `json:"incarnation"`
	Revision    uint64      `json:"revision,string"`
}

// showSaved prints the incarnation and revision of a saved snapshot or export. It reads both from
// the last message of the stream.
func (a *app) showSaved(last response) error {
	v := savedState{Incarnation: incarnationOf(last), Revision: last.GetHeader().GetRevision()}
	g := newGrid("INCARNATION", "REVISION")
	g.add(v.Incarnation, v.Revision)
	return a.show(v, g)
}

// response is a response message of the API.
type response interface {
	proto.Message
	GetHeader() *pb.ResponseHeader
}

// incarnation is the form of catalog.Incarnation that commands print. It has the same JSON encoding
// as pb.Incarnation.
type incarnation struct {
	Number uint64 `json:"number,string"`
	Random uint64 `json:"random,string"`
}

// incarnationOf returns the incarnation in the header of a response.
func incarnationOf(r response) incarnation {
	return incarnation(api.IncarnationFromProto(r.GetHeader().GetIncarnation()))
}

// String returns the form that flags accept, or "" for the zero incarnation.
func (i incarnation) String() string {
	if i == (incarnation{}) {
		return ""
	}
	return catalog.Incarnation(i).String()
}

// enumText returns the name of an enum value in lower case, without the type prefix. For the zero
// value, it returns the given fallback string.
func enumText[E interface {
	~int32
	fmt.Stringer
}](value E, unspecified string) string {
	if value == 0 {
		return unspecified
	}
	prefix := strings.TrimSuffix(E(0).String(), "UNSPECIFIED")
	return strings.ToLower(strings.TrimPrefix(value.String(), prefix))
}

// join formats a list as a comma-separated table cell.
func join(list []string) string { return strings.Join(list, ",") }

// pairs formats properties as comma-separated KEY=VALUE pairs.
func pairs(list []catalog.Property) string {
	out := make([]string, len(list))
	for i, p := range list {
		out[i] = p.Key + "=" + p.Value
	}
	return join(out)
}

// orDash returns *v, or "-" if v is nil.
func orDash[T any](v *T) any {
	if v == nil {
		return "-"
	}
	return *v
}

// newProgress returns a progress callback that prints a line every two seconds and at the end of
// each step. Unlike a progress bar, this output is also readable in a log file.
func (a *app) newProgress(unit string) func(step string, done, total int) {
	last := time.Now()
	return func(step string, done, total int) {
		due := done == total || time.Since(last) >= 2*time.Second
		if due && !a.json() {
			a.warn("%s: %d of %d %s", step, done, total, unit)
			last = time.Now()
		}
	}
}
