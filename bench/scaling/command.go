package scaling

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/stavedb/stave/bench/cluster"
	"github.com/stavedb/stave/bench/report"
)

// plan is a series with the sizes to measure.
type plan struct {
	Series
	sizes   []int
	measure func(ctx context.Context, size int) Point
}

// plans returns the series in the order of the document, up to the given number of partitions.
func plans(o Options, largest int) []*plan {
	return []*plan{
		newPlan("Partitions in one table, one node", "partitions", PartitionColumns, powers(1000, largest),
			func(ctx context.Context, n int) Point { return o.Partitions(ctx, 1, n) }),
		newPlan("Partitions in one table, three voters", "partitions", PartitionColumns,
			[]int{min(largest, 1_000_000)},
			func(ctx context.Context, n int) Point { return o.Partitions(ctx, 3, n) }),
		newPlan("Tables with ten partitions each, one node", "tables", TableColumns,
			powers(100, min(largest/10, 100_000)),
			func(ctx context.Context, n int) Point { return o.Tables(ctx, 1, n) }),
		newPlan("Voters", "voters", NodeColumns, []int{3, 5, 7},
			func(ctx context.Context, n int) Point { return o.Nodes(ctx, cluster.Shape{Voters: n}) }),
		newPlan("Three voters and two non-voters", "nodes", NodeColumns, []int{5},
			func(ctx context.Context, n int) Point {
				return o.Nodes(ctx, cluster.Shape{Voters: 3, Readers: n - 3})
			}),
	}
}

func newPlan(title, unit string, c []Column, sizes []int, f func(context.Context, int) Point) *plan {
	return &plan{Series: Series{Title: title, Unit: unit, Columns: c}, sizes: sizes, measure: f}
}

func powers(from, to int) (out []int) {
	for n := from; n <= to; n *= 10 {
		out = append(out, n)
	}
	return out
}

// Run implements "bench scaling", which measures clusters of increasing size and prints the results. A
// complete run with the default settings also writes them to docs/reference/scaling.md. Run fails if an
// operation grows faster than its limit, and exits the process if it cannot parse a flag.
func Run(ctx context.Context, args []string) error {
	flags := flag.NewFlagSet("bench scaling", flag.ExitOnError)
	program := flags.String("stave", "bin/stave", "path of the stave binary")
	out := flags.String("out", "docs/reference/scaling.md",
		"Markdown file in which to update the results section; ignored if it is empty, if the run is incomplete,\n"+
			"or if -duration, -partitions, -series or -smoke is set")
	dir := flags.String("dir", os.TempDir(),
		"data directory for the servers; must be on a real disk to include the cost of fsync")
	duration := flags.Duration("duration", 2*time.Second, "duration of each throughput measurement")
	largest := flags.Int("partitions", 10_000_000, "largest number of partitions; the default needs 12 GB of memory")
	only := flags.String("series", "", "only measure the series whose titles contain this string")
	timeout := flags.Duration("timeout", 30*time.Minute, "time after which the remaining measurements fail")
	smoke := flags.Bool("smoke", false, "run a small smoke test")
	if err := flags.Parse(args); err != nil {
		return err
	}

	flags.Visit(func(set *flag.Flag) {
		if !slices.Contains([]string{"stave", "out", "dir", "timeout"}, set.Name) {
			*out = ""
		}
	})

	path, err := filepath.Abs(*program) // servers run in their own working directories
	if err != nil {
		return err
	}

	o := Options{
		Programs: cluster.Programs{Stave: path}, Dir: *dir, Duration: *duration,
		Settle: 13 * time.Second, SnapshotWait: 17 * time.Second, // nodes check for snapshots every 10 to 15 s
	}
	if *smoke {
		o.Duration = 200 * time.Millisecond
		o.Settle = 0
		*largest = 1000
	}
	if *out != "" { // fail early, before the measurements
		if _, err := os.Stat(*out); err != nil {
			return err
		}
	}

	ctx, cancel := context.WithTimeout(ctx, *timeout)
	defer cancel()

	begin := time.Now()
	commit := report.Commit(ctx)
	all := plans(o, *largest)
	var errs []error

	// The first series takes longest, so measure it last.
	for _, p := range slices.Backward(all) {
		if !strings.Contains(p.Title, *only) {
			continue
		}

		for _, size := range p.sizes {
			fmt.Fprintf(os.Stderr, "%4.0f s  %s: %s\n", time.Since(begin).Seconds(), p.Title, report.Number(size))
			p.Points = append(p.Points, p.measure(ctx, size))
		}

		if *smoke { // the measurements are too short to judge their growth
			for _, point := range p.Points {
				errs = append(errs, point.Err)
			}
		} else {
			errs = append(errs, p.Err())
		}
	}

	head := preamble(o, begin, commit)
	fmt.Print(head + sections(all))
	if *out != "" {
		errs = append(errs, publish(*out, head, all))
	}
	return errors.Join(errs...)
}

// publish replaces the results section of a document, unless a measurement failed. An interruption
// or a timeout makes the remaining measurements fail.
func publish(path, preamble string, all []*plan) error {
	for _, p := range all {
		if slices.ContainsFunc(p.Points, func(point Point) bool { return point.Err != nil }) {
			return errors.New("the run is incomplete, so its results were not published")
		}
	}
	document, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	return os.WriteFile(path, []byte(report.Insert(string(document), preamble+sections(all))), 0o644)
}

func preamble(o Options, begin time.Time, commit string) string {
	var b strings.Builder
	fmt.Fprintf(&b, "Measured at commit %s on %s in %s, %s per throughput measurement, with %d callers.\n\n", commit,
		begin.UTC().Format("2006-01-02 15:04 MST"), time.Since(begin).Round(time.Second), o.Duration, Callers)
	report.MarkdownTable(&b, report.Describe(o.Dir).Lines())
	return b.String()
}

func sections(all []*plan) string {
	var b strings.Builder
	for _, p := range all {
		if len(p.Points) > 0 {
			b.WriteString("\n" + p.Markdown())
		}
	}
	return b.String()
}
