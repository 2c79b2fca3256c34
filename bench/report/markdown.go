package report

import (
	"fmt"
	"io"
	"strings"
)

// These markers delimit the generated section of RESULTS.md. The rest of the file is handwritten
// and preserved.
const (
	BeginMark = "<!-- measured: begin -->"
	EndMark   = "<!-- measured: end -->"
)

// WriteMarkdown writes the generated section of RESULTS.md.
func (r *Run) WriteMarkdown(w io.Writer) error {
	var b strings.Builder
	fmt.Fprintf(&b, "Measured %s in %s: up to %d repetitions, %s per throughput measurement.\n\n",
		r.Begin.UTC().Format("2006-01-02 15:04 MST"), r.Took, r.Reps, r.Duration)
	MarkdownTable(&b, r.Machine.Lines())
	b.WriteString("\n### Goals\n\n")
	rows := r.Rows()
	goals := [][]string{{"goal", "measured", ""}}
	for _, g := range Goals {
		goals = append(goals, g.Evaluate(rows).cells())
	}
	MarkdownTable(&b, goals)
	b.WriteString("\n### All measurements\n\nEach value is a median. The ± percentage is half the range, " +
		"relative to the median.\n" +
		"Higher is better for calls/s and deliveries/s; lower is better for all other metrics.\n\n")
	MarkdownTable(&b, r.grid())
	if rejected := rejections(rows); len(rejected) > 0 {
		b.WriteString("\nOperations that a system rejected:\n\n" + strings.Join(rejected, "\n") + "\n")
	}
	if len(r.Failed) > 0 {
		b.WriteString("\nFailed repetitions, which are not in the table:\n\n")
		for _, f := range r.Failed {
			fmt.Fprintf(&b, "- %s\n", strings.ReplaceAll(f, "\n", " "))
		}
	}
	b.WriteString("\n")
	for _, c := range r.Charts() {
		fmt.Fprintf(&b, "![%s](%s)\n\n", c.Chart.Title, "charts/"+c.File)
	}
	_, err := io.WriteString(w, b.String())
	return err
}

func rejections(rows []Row) []string {
	var out []string
	for _, row := range rows {
		for _, s := range append([]string{ours}, peers...) {
			if c := row.Cells[s]; c.Refused != "" {
				out = append(out,
					labels.Replace(fmt.Sprintf("- %s, %s, %s: %s", s, row.Work, row.Point, strings.ReplaceAll(c.Refused, "\n", " "))))
			}
		}
	}
	return out
}

// Insert replaces the generated section of a document, or appends it if there is none.
func Insert(document, measured string) string {
	part := BeginMark + "\n\n" + strings.TrimSpace(measured) + "\n\n" + EndMark
	before, rest, ok := strings.Cut(document, BeginMark)
	if ok {
		if _, after, ok := strings.Cut(rest, EndMark); ok {
			return before + part + after
		}
	}
	return strings.TrimRight(document, "\n") + "\n\n" + part + "\n"
}
