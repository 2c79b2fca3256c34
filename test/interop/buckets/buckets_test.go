package buckets

import (
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/testing/testlayout"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/test/interop/internal/summary"
)

var (
	totalRows = flag.Int("rows", 1_000_000, "number of rows to compare")
	seed      = flag.Uint64("seed", 0, "seed for the tables and rows; 0 picks a random one")
)

const rowsPerTable = 250

// formats lists each format with its share of the rows, in tenths.
var formats = []struct {
	name    string
	format  routing.Format
	tenths  int
	library string
}{
	{"fluss", routing.FormatFluss, 1, "Fluss"},
	{"lance", routing.FormatLance, 1, "Fluss"},
	{"paimon", routing.FormatPaimon, 3, "Fluss and Paimon"},
	{"iceberg", routing.FormatIceberg, 3, "Fluss and Iceberg"},
	{"hudi", routing.FormatHudi, 2, "Hudi"},
}

// For every row that Stave routes, Fluss and the lake library compute the same bucket as Stave.
// Stave rejects a row if and only if a documented rule applies. Each rule prevents a real
// disagreement between the libraries.
func TestBuckets(t *testing.T) {
	if testing.Short() {
		t.Skip("downloads more than 100 MB of libraries")
	}
	if *seed == 0 {
		*seed = rand.Uint64()
	}

	t.Logf("seed %d", *seed)
	for i, f := range formats {
		t.Run(f.name, func(t *testing.T) {
			c := comparison{t: t, libraries: startLibraries(t), format: f.format, rules: map[string]tally{}}
			g := generator{rand.New(rand.NewPCG(*seed, uint64(i)))}
			for c.rows < *totalRows/10*f.tenths {
				table := g.table(f.name)
				rows := make([][]cell, rowsPerTable)
				for i := range rows {
					rows[i] = g.row(table)
				}
				c.compare(table, rows)
			}

			c.checkRules()
			c.checkControls()
			t.Logf("%d rows: %d routed (%d of them unreadable in Fluss's log), %d rejected, %d failures",
				c.rows, c.routed, c.unreadable, c.rows-c.routed, c.failures)
			summary.Add(t, fmt.Sprintf("Buckets in the %s format: %d rows, %d routed", f.name, c.rows, c.routed),
				fmt.Sprintf("%d failures", c.failures), "compared with "+f.library)
		})
	}
}

// tally holds the statistics for one rule. It counts the rows that only this rule rejects, and how
// many of those rows the libraries disagree on.
type tally struct{ rows, disagreements int }

// comparison holds the results for one format.
type comparison struct {
	t         *testing.T
	libraries *libraries
	format    routing.Format

	rows, routed, unreadable, failures int
	rules                              map[string]tally
	// These fields are negative controls. They count the wrong buckets that the comparison detects.
	// The first control uses a bucket count that is off by one, and the second bypasses the lake
	// check.
	wrongCount, unchecked int
}

func (c *comparison) compare(t *table, rows [][]cell) {
	tableRules := t.tableRules()
	layout, tableErr := create(t)
	if (tableErr != nil) != (len(tableRules) > 0) {
		c.t.Fatalf("%s\ncreating the table returned %v, but the rules are %q", t, tableErr, tableRules)
	}

	encode := encoder(c.format, t)
	var scratch routing.Scratch
	for i, a := range c.libraries.buckets(t, rows) {
		c.rows++
		values := make([]routing.Value, len(rows[i]))
		for j := range values {
			values[j] = rows[i][j].value
		}

		route := routing.Route{}
		err := tableErr
		if err == nil {
			route, err = layout.Route(values, &scratch)
		}

		rules := slices.Concat(tableRules, t.rowRules(rows[i]))
		encoded := encode(values, t.count)
		switch {
		case a.fluss != none && encoded != a.fluss:
			c.fail(t, values, "the encoder yields bucket %d, but the libraries yield %+v", encoded, a)
		case (err != nil) != (len(rules) > 0):
			c.fail(t, values, "routing returned %v, but the rules are %q; the libraries yield %+v", err, rules, a)
		case err == nil && !a.agrees(route.Bucket):
			c.fail(t, values, "routed to bucket %d, but the libraries yield %+v", route.Bucket, a)
		case err == nil && t.hasLake() && (a.stored == none) != t.unreadable(rows[i]):
			c.fail(t, values, "unexpected result of storing the row in Fluss: %+v", a)
		}

		if err == nil {
			c.routed++
			c.unreadable += count(t.hasLake() && a.stored == none)
			c.wrongCount += count(!a.agrees(encode(values, t.count+1)))
			continue
		}

		c.unchecked += count(encoded != rejected && !a.agrees(encoded))
		if len(rules) == 1 {
			n := c.rules[rules[0]]
			c.rules[rules[0]] = tally{n.rows + 1, n.disagreements + count(!a.agrees(encoded))}
		}
	}
}

func (c *comparison) fail(t *table, row []routing.Value, format string, args ...any) {
	c.failures++
	if c.failures <= 10 {
		c.t.Errorf("%s\nrow %#v\n%s", t, row, fmt.Sprintf(format, args...))
	}
}

// checkRules fails if a rule rejects rows for no reason. Some rules matter in only a few percent of
// the tables to which they apply, so a rule is checked only if it applied often.
func (c *comparison) checkRules() {
	const often = 1000
	var report strings.Builder
	for _, rule := range slices.Sorted(maps.Keys(c.rules)) {
		n := c.rules[rule]
		fmt.Fprintf(&report, "\n%-42s %6d rows, %6d disagreements", rule, n.rows, n.disagreements)
		if n.rows >= often && n.disagreements == 0 {
			c.t.Errorf("rule %q rejected %d rows, but the libraries agree on all of them", rule, n.rows)
		}
	}
	c.t.Logf("rows rejected by exactly one rule:%s", &report)
}

func (c *comparison) checkControls() {
	c.t.Logf("controls: %d wrong buckets with another count, %d without the lake check", c.wrongCount, c.unchecked)
	if c.wrongCount == 0 {
		c.t.Error("the comparison did not detect a wrong bucket count")
	}
	if c.unchecked == 0 && c.format != routing.FormatFluss && c.format != routing.FormatLance {
		c.t.Error("the comparison did not detect that the lake check was bypassed")
	}
}

func count(b bool) int {
	if b {
		return 1
	}
	return 0
}

// create creates t in an empty catalog and returns its layout.
func create(t *table) (*routing.Layout, error) {
	commands := []catalog.Command{catalog.CreateDatabase{Name: "d"}, t.command()}
	if t.partitioned {
		commands = append(commands, catalog.CreatePartitions{
			Table: "d.t", Specs: []catalog.PartitionSpec{{{Key: "c0", Value: partitionName}}},
		})
	}

	tx := state.New().Begin()
	for i, command := range commands {
		if result, _ := tx.Apply(catalog.Revision(i+1), state.Envelope{Wall: 1}, command); result.Err() != nil {
			return nil, result.Err()
		}
	}
	return testlayout.Of(tx.View(), "d.t")
}

// encoder returns a function that computes a row's bucket with the low-level encoder, which
// bypasses the lake check. If the row has no key, the function returns the constant named rejected.
func encoder(f routing.Format, t *table) func(row []routing.Value, buckets int32) int32 {
	var columns []catalog.Column
	for _, i := range t.bucket {
		typ := t.types[i]
		if typ.Nullable() && slices.Contains(t.primary, i) {
			typ += " NOT NULL"
		}
		columns = append(columns, catalog.Column{Type: typ})
	}

	e, unsupported := routing.NewKeyEncoder(f, columns)
	return func(row []routing.Value, buckets int32) int32 {
		if unsupported != nil {
			return rejected
		}

		var values []routing.Value
		for _, i := range t.bucket {
			values = append(values, row[i])
		}

		key, err := e.Append(nil, values)
		if err != nil {
			return rejected
		}

		bucket, err := f.Bucket(key, buckets)
		if err != nil {
			return rejected
		}
		return bucket
	}
}
