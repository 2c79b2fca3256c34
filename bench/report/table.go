package report

import (
	"fmt"
	"io"
	"math"
	"slices"
	"strings"
	"text/tabwriter"
)

// short formats the median.
func (s Series) short() string {
	switch {
	case s.Rejected != "":
		return "rejected"
	case len(s.Values) == 0:
		return "-"
	}
	return formatValue(s.Median())
}

// withRange formats the median and the range.
func (s Series) withRange() string {
	if !s.measured() || len(s.Values) == 1 {
		return s.short()
	}
	return fmt.Sprintf("%s (%s–%s)", s.short(), formatValue(slices.Min(s.Values)), formatValue(slices.Max(s.Values)))
}

// failureMark follows a result if one of its repetitions had an error.
const failureMark = "†"

func (r *Results) mark(s Series) string {
	if slices.ContainsFunc(r.Failures, func(f Failure) bool { return f.affects(s) }) {
		return failureMark
	}
	return ""
}

// cpu formats the CPU time per operation for a throughput measurement.
func (r *Results) cpu(rate Series) string {
	servers, client := r.median(rate.Key, ServerCPU), r.median(rate.Key, ClientCPU)
	switch {
	case rate.Metric != Rate || client == 0:
		return ""
	case servers == 0:
		return formatValue(client) + " µs"
	}
	return formatValue(servers) + " + " + formatValue(client) + " µs"
}

// leadText rounds down, so that a missed goal never looks met.
func (l line) leadText() string {
	switch {
	case l.lead == 0 || l.floor:
		return ""
	case l.lead >= 100:
		return Number(int(l.lead)) + "×"
	case l.lead >= 10:
		return fmt.Sprintf("%.1f×", math.Floor(l.lead*10)/10)
	}
	return fmt.Sprintf("%.2f×", math.Floor(l.lead*100)/100)
}

func (l line) goalText() string {
	if l.goal.id == "" {
		return ""
	}
	return fmt.Sprintf("%s: %s", l.goal, l.verdict())
}

func (r *Results) header() []string {
	return []string{"", "Stave", strings.TrimSpace("etcd " + r.Etcd), strings.TrimSpace("ZooKeeper " + r.ZooKeeper)}
}

// table returns the table of RESULTS.md.
func (r *Results) table() [][]string {
	out := [][]string{append(r.header(), "Lead", "Goal")}
	for _, l := range r.lines() {
		cells := []string{l.label}
		for _, s := range l.cells {
			cell := s.withRange() + r.mark(s)
			if cpu := r.cpu(s); cpu != "" {
				cell += "<br><sub>" + cpu + "</sub>"
			}
			cells = append(cells, cell)
		}
		out = append(out, append(cells, l.leadText(), l.goalText()))
	}
	return out
}

// summary returns the table of the README.
func (r *Results) summary() [][]string {
	out := [][]string{r.header()}
	for _, l := range r.lines() {
		if l.readme && l.cells[0].measured() {
			cells := []string{l.label}
			for _, s := range l.cells {
				cells = append(cells, s.short()+r.mark(s))
			}
			out = append(out, cells)
		}
	}
	return out
}

// Brief formats the results of one repetition as one line.
func Brief(results []Series) string {
	var parts []string
	for _, s := range results {
		if s.Metric != P90 {
			parts = append(parts, s.short()+" "+s.Metric)
		}
	}
	return strings.Join(parts, ", ")
}

// Print prints the medians of all measurements, followed by the comparisons with the peers.
func (r *Results) Print(w io.Writer) error {
	var b strings.Builder
	var keys []Key
	byKey := map[Key][]Series{}
	for _, s := range r.Series {
		if byKey[s.Key] = append(byKey[s.Key], s); len(byKey[s.Key]) == 1 {
			keys = append(keys, s.Key)
		}
	}
	for _, k := range keys {
		first := byKey[k][0]
		fmt.Fprintf(&b, "%s\t%s %s\t%s\n", k, first.withRange(), first.Metric, Brief(byKey[k][1:]))
	}
	b.WriteString("\n")
	for _, l := range r.lines() {
		if l.cells[0].measured() && !l.floor {
			fmt.Fprintf(&b, "%s\t%s\t%s\t%s\t%s\t%s\n", l.label, l.cells[0].short(), l.cells[1].short(), l.cells[2].short(),
				l.leadText(), strings.ReplaceAll(l.goalText(), "*", ""))
		}
	}
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	if _, err := io.WriteString(t, b.String()); err != nil {
		return err
	}
	return t.Flush()
}

// MarkdownTable writes a Markdown table. The first line is the header.
func MarkdownTable(w io.Writer, lines [][]string) {
	for i, line := range lines {
		fmt.Fprintf(w, "| %s |\n", strings.Join(line, " | "))
		if i == 0 {
			fmt.Fprintf(w, "|%s\n", strings.Repeat(" --- |", len(line)))
		}
	}
}
