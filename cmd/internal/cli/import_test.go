package cli

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/testing/testkit"
)

const sample = "../../../testdata/sample/catalog.jsonl"

const clusterRow = `{"cluster":{"format":1,"incarnation":{"number":"1700000000000","random":"7"},"revision":"99","counters":{"next_table_id":"30","next_partition_id":"500"}}}` + "\n"

// exportFile returns a complete export that contains the given data rows.
func exportFile(rows ...string) string {
	return clusterRow + strings.Join(rows, "\n") + fmt.Sprintf("\n{\"end\":{\"rows\":%d}}\n", len(rows))
}

// withoutCluster removes the first line of an export. That line contains the cluster and the
// revision.
func withoutCluster(t *testing.T, export string) string {
	t.Helper()
	first, rest, ok := strings.Cut(export, "\n")
	if !ok || !strings.Contains(first, `{"cluster":`) {
		t.Fatalf("the export starts with %q, want the cluster row", first)
	}
	return rest
}

// Importing an export into another cluster reproduces the export line for line, including the ID
// counters. Repeating the import changes nothing. New IDs continue after the source cluster's IDs.
func TestImport_RoundTrip(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	first, _ := newDev(t, 1)
	sum := decode[importSummary](t, first.must(t, "import", sample, "-o", "json"))
	if sum.Rows != 5008 || sum.Batches < 2 || sum.ChangedBatches != sum.Batches {
		t.Errorf("import summary = %+v, want 5008 rows in several batches, each of which changed the state", sum)
	}
	if again := decode[importSummary](t, first.must(t, "import", sample, "-o", "json")); again.ChangedBatches != 0 ||
		again.Rows != 5008 {
		t.Errorf("repeated import has summary %+v, want no changes", again)
	}

	lines, err := os.ReadFile(sample)
	if err != nil {
		t.Fatal(err)
	}
	if d := cmp.Diff(withoutCluster(t, string(lines)), withoutCluster(t, first.must(t, "export"))); d != "" {
		t.Errorf("export of the sample (-file +export):\n%s", d)
	}

	first.must(t, "table", "rescale", "shop.orders", "--buckets", "8")
	first.must(t, "partition", "create", "shop.orders", "dt=2026-12-01")
	first.must(t, "partition", "drop", "ads.spend", "dt=2026-11-30")
	historical := []string{
		"table", "create", "shop.days", "--column", "a INT", "--column", "dt STRING", "--primary-key", "a,dt",
		"--partition-key", "dt", "--buckets", "4",
	}

	for _, p := range []string{
		"datalake.historical-partition.enabled=true", "datalake.enabled=true", "datalake.format=paimon",
		"auto-partition.enabled=true", "auto-partition.num-precreate=0", "auto-partition.num-retention=-1",
	} {
		historical = append(historical, "--property", "table."+p)
	}

	first.must(t, historical...)
	first.must(t, "partition", "create", "shop.days", "dt=20260605")
	first.must(t, "partition", "drop", "shop.days", "dt=20260605") // a dropped partition's bucket count is retained
	first.must(t, "kv", "put", "config/mode", "ready")
	path := filepath.Join(t.TempDir(), "catalog.jsonl")
	first.must(t, "export", "--file", path)
	exported := first.must(t, "export")
	if !strings.Contains(exported,
		`"name":"20260605","bucket_count":4,"legacy":false,"layout_epoch":"0","create_time_ms":"0","past":true`) {
		t.Error("the export is missing the dropped partition's bucket count")
	}

	second, _ := newDev(t, 1)
	second.must(t, "import", path)
	if d := cmp.Diff(withoutCluster(t, exported), withoutCluster(t, second.must(t, "export"))); d != "" {
		t.Errorf("export of the second cluster (-first +second):\n%s", d)
	}

	second.must(t, "partition", "create", "shop.orders", "dt=2026-12-02")
	p := message[pb.PartitionResponse](t,
		second.must(t, "partition", "get", "shop.orders", "dt=2026-12-02", "-o", "json")).GetPartition()
	if p.GetPartitionId() != 4971 || *p.BucketCount != 8 || p.Legacy || p.GetLayoutEpoch() != 1 {
		t.Errorf("new partition = %+v, want ID 4971 with 8 buckets at epoch 1", p)
	}

	old := message[pb.PartitionResponse](t,
		second.must(t, "partition", "get", "shop.orders", "dt=2026-06-04", "-o", "json")).GetPartition()
	if *old.BucketCount != 4 || !old.Legacy {
		t.Errorf("imported partition = %+v, want a legacy partition with 4 buckets", old)
	}

	if out := second.must(t, "table", "get", "shop.orders"); !strings.Contains(out, "legacy count") {
		t.Errorf("the table does not show the count of the legacy partitions:\n%s", out)
	}
}

// Every error in a file is reported with its line number before anything is proposed. A conflict
// with the cluster is also reported, and the conflicting batch is not imported.
func TestImport_InvalidFile(t *testing.T) {
	t.Parallel()
	r, _ := newDev(t, 1)
	database := `{"database":{"name":"shop"}}`
	key := func(name, text string) string {
		return fmt.Sprintf(`{"key_value":{"key":%q,"text":%q,"version":1}}`, name, text)
	}

	r.must(t, "database", "create", "shop", "--comment", "another one")
	r.must(t, "kv", "put", "taken", "here")
	before := r.must(t, "export")
	for _, c := range []struct {
		name, file string
		want       []string
	}{
		{"empty", "", []string{":1: ", "INVALID_ARGUMENT"}},
		{"no cluster", database, []string{":1: ", "cluster row must be on the first line"}},
		{"format", strings.Replace(exportFile(database), `"format":1`, `"format":7`, 1), []string{":1: ", "format is 7"}},
		{"unknown field", exportFile(`{"database":{"name":"x","color":"red"}}`), []string{":2: ", "color"}},
		{
			"missing field", exportFile(key("new", "1"), `{"counter":{"name":"c"}}`), []string{
				":3: ", "counter.next is missing",
			},
		},
		{"truncated within a line", clusterRow + database[:20], []string{":2: "}},
		{"truncated after a line", clusterRow + key("new", "1") + "\n", []string{":3: ", "the file is truncated"}},
		{"bad name", exportFile(`{"database":{"name":"__x"}}`), []string{":2: ", "__x"}},
		{
			"no such table", exportFile(database, `{"partition":{"table_id":3,"partition_id":1,"name":"a","legacy":true}}`),
			[]string{":3: ", "table ID 3"},
		},
		{"key twice", exportFile(key("a", "1"), key("a", "2")), []string{":3: ", `"a"`}},
		{"conflicting database", exportFile(key("new", "1"), database), []string{":3: ", "DATABASE_ALREADY_EXIST"}},
		{"conflicting key", exportFile(key("new", "1"), key("taken", "1"), `{"database":{"name":"other"}}`), []string{
			":3: ", "VERSION_CONFLICT",
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "in.jsonl")
			if err := os.WriteFile(path, []byte(c.file), 0o600); err != nil {
				t.Fatal(err)
			}
			r.fails(t, command.ExitFailure, append(c.want, path), "import", path)
			if d := cmp.Diff(withoutCluster(t, before), withoutCluster(t, r.must(t, "export"))); d != "" {
				t.Errorf("a rejected import changed the cluster (-before +after):\n%s", d)
			}
		})
	}
}

// An import can read from standard input, and its tables are usable once it completes.
func TestImport_Stdin(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	text, err := os.ReadFile(sample)
	if err != nil {
		t.Fatal(err)
	}

	r, _ := newDev(t, 1)
	r.in = string(text)
	r.must(t, "import", "-")
	tables := message[pb.ListTablesResponse](t, r.must(t, "table", "list", "-o", "json")).GetTables()
	if len(tables) != 30 {
		t.Fatalf("got %d tables, want 30", len(tables))
	}

	for _, table := range tables {
		if table.GetImport() != nil {
			t.Errorf("table %s is still marked as importing after the import completed", table.GetPath())
		}
	}
}

func TestImport_CountThatContradictsHistoryNeedsConfirmation(t *testing.T) {
	t.Parallel()
	source, _ := newDev(t, 1)
	source.must(t, "database", "create", "shop")
	source.must(t, "table", "create", "shop.orders", "--column", "dt STRING", "--column", "id INT",
		"--partition-key", "dt", "--bucket-key", "id", "--buckets", "4")
	source.must(t, "partition", "create", "shop.orders", "dt=old")
	source.must(t, "table", "rescale", "shop.orders", "--buckets", "6")
	source.must(t, "partition", "create", "shop.orders", "dt=new")
	original := source.must(t, "export")
	edited := strings.Replace(original, `"old","bucket_count":4`, `"old","bucket_count":6`, 1)

	intact, _ := newDev(t, 1)
	intact.in = original
	intact.must(t, "import", "-")

	target, _ := newDev(t, 1)
	target.in = edited
	target.fails(t, command.ExitUsage, []string{"partition 'old' has 6 buckets", "--yes"}, "import", "-")
	if databases := target.must(t, "database", "list"); strings.Contains(databases, "shop") {
		t.Errorf("an unconfirmed import created a database:\n%s", databases)
	}
	target.must(t, "import", "-", "--yes")
}
