package cli

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/protocol/wire"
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
	testkit.Slow(t)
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
	testkit.Slow(t)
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

// twoBatches writes an export file that needs two import batches, and returns its path. Both
// batches contain partitions of shop.orders. Line 78 is the key "k/014", which is in the second
// batch.
func twoBatches(t *testing.T) string {
	t.Helper()
	rows := []string{
		`{"database":{"name":"shop"}}`,
		`{"table":{"table":{"table_id":3,"path":"shop.orders","bucket_count":4,"layout_epoch":0,"partition_keys":["dt"],"bucket_keys":["id"],` +
			`"schemas":[{"id":1,"columns":[{"id":0,"name":"id","type":"INT"},{"id":1,"name":"dt","type":"STRING"}]}],"next_column_id":2,` +
			`"history":[{"bucket_count":4}],"properties":{"table.replication.factor":"1"}}}}`,
	}

	partition := func(i int) string {
		return fmt.Sprintf(
			`{"partition":{"table_id":3,"partition_id":%d,"name":"d%03[1]d","legacy":%t,"bucket_count":%d,"layout_epoch":0}}`, i,
			i%2 == 0, i%2*4)
	}

	for i := range 60 {
		rows = append(rows, partition(i))
	}

	for i := range 15 { // too much data for one batch
		rows = append(rows, fmt.Sprintf(`{"key_value":{"key":"k/%03d","text":%q,"version":2}}`, i,
			strings.Repeat("v", 10<<10)))
	}

	for i := range 60 {
		rows = append(rows, partition(60+i))
	}

	path := filepath.Join(t.TempDir(), "two.jsonl")
	if err := os.WriteFile(path, []byte(exportFile(rows...)), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// sendFirstBatch sends the first batch of twoBatches and then stops, like an import that is killed.
func sendFirstBatch(t *testing.T, r runner, path string) {
	t.Helper()
	const lines = 74 // up to the key "k/010"
	data := testkit.Must(os.ReadFile(path))(t)
	rows := testkit.Must(wire.ReadExport(path, bytes.NewReader(data)))(t)
	req := &pb.ImportRequest{}
	for _, row := range rows[:lines] {
		wire.AddToImport(req, row)
	}

	c := r.newClient(t)
	testkit.Must(pb.NewCatalogClient(c).Import(t.Context(), req))(t)
}

func counts(t *testing.T, r runner) *pb.StateCounts {
	t.Helper()
	return message[pb.StatusResponse](t,
		r.must(t, "cluster", "status", "--consistency", "linearizable", "-o", "json")).Counts
}

// After an incomplete import, the imported tables are read-only and their IDs are reserved. Running
// the same command again completes the import.
func TestImport_Resume(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	r, _ := newDev(t, 1)
	path := twoBatches(t)
	sendFirstBatch(t, r, path)
	some := counts(t, r)
	if some.Tables != 1 || some.Partitions != 60 || some.Keys >= 15 {
		t.Fatalf("counts after the first batch = %+v, want 1 table, 60 partitions and fewer than 15 keys", some)
	}

	table, _ := r.getTable(t, "shop.orders")
	if table.GetTable().GetImport() == nil {
		t.Errorf("shop.orders is not marked as being imported: %+v", table)
	}

	for _, args := range [][]string{
		{"table", "rescale", "shop.orders", "--buckets", "8"},
		{"partition", "create", "shop.orders", "dt=2026-12-01"},
		{"table", "alter", "shop.orders", "--comment", "x"},
	} {
		r.fails(t, command.ExitFailure, []string{"TABLE_IMPORTING"}, args...)
	}

	r.must(t, "database", "create", "own")
	own := message[pb.TableResponse](t, r.must(t, "table", "create", "own.t", "--column", "id INT", "-o", "json"))
	if own.GetTable().GetTableId() < 30 {
		t.Errorf("a table created during the import has ID %d, want at least 30: the first batch sets the counters",
			own.GetTable().GetTableId())
	}

	r.must(t, "database", "drop", "own", "--cascade")

	sum := decode[importSummary](t, r.must(t, "import", path, "-o", "json"))
	if sum.Rows != 137 || sum.Batches != 2 {
		t.Errorf("summary of the resumed import = %+v, want 137 rows in 2 batches", sum)
	}

	whole, _ := newDev(t, 1)
	whole.must(t, "import", path)
	if d := cmp.Diff(withoutCluster(t, whole.must(t, "export")), withoutCluster(t, r.must(t, "export"))); d != "" {
		t.Errorf("export after a resumed import (-whole +resumed):\n%s", d)
	}
	r.must(t, "table", "rescale", "shop.orders", "--buckets", "8")
}

// If the cluster rejects a batch, the error includes the file and line, and no row of the batch is
// imported. Once the conflict is resolved, the same command resumes the import.
func TestImport_FailingBatch(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	r, _ := newDev(t, 1)
	path := twoBatches(t)
	r.must(t, "kv", "put", "k/014", "mine")
	sendFirstBatch(t, r, path)
	before := r.must(t, "export")
	r.fails(t, command.ExitFailure, []string{
		path + ":78: ", "VERSION_CONFLICT", `key "k/014" already exists and differs from the import`,
	}, "import", path)

	if d := cmp.Diff(withoutCluster(t, before), withoutCluster(t, r.must(t, "export"))); d != "" {
		t.Errorf("the rejected batch changed the state (-before +after):\n%s", d)
	}

	r.must(t, "kv", "delete", "k/014")
	r.must(t, "import", path)
	if n := counts(t, r); n.Partitions != 120 || n.Keys != 15 {
		t.Errorf("counts after the import = %+v, want 120 partitions and 15 keys", n)
	}
}

// These tables are too much work for one command, both to finish their import and to drop them.
func TestImport_ThenDropLargeDatabase(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	r, _ := newDev(t, 1)
	const tables = 300
	rows := []string{`{"database":{"name":"shop"}}`}
	for id := range tables {
		rows = append(rows, fmt.Sprintf(`{"table":{"table":{"table_id":%d,"path":"shop.t%[1]d","bucket_count":1,`+
			`"layout_epoch":0,"schemas":[{"id":1,"columns":[{"id":0,"name":"id","type":"INT"}]}],"next_column_id":1,`+
			`"history":[{"bucket_count":1}],"custom_properties":{`+
			`"a":%[2]q,"b":%[2]q,"c":%[2]q,"d":%[2]q,"e":%[2]q,"f":%[2]q,"g":%[2]q,"h":%[2]q}}}}`,
			id, strings.Repeat("v", 4096)))
	}

	path := filepath.Join(t.TempDir(), "large.jsonl")
	if err := os.WriteFile(path, []byte(exportFile(rows...)), 0o600); err != nil {
		t.Fatal(err)
	}

	r.must(t, "import", path)
	r.must(t, "table", "alter", fmt.Sprint("shop.t", tables-1), "--property", catalog.PropGracePeriod+"=1h")
	drop := r.run(t.Context(), "database", "drop", "shop", "--cascade")
	if left := counts(t, r); drop.code != command.ExitOK || left.Tables+left.Databases > 0 {
		t.Fatalf("counts after the drop = %+v, want no tables or databases: %s", left, drop.errs)
	}

	_, notice, _ := strings.Cut(drop.errs, "the rows are kept until ")
	deadline, _, _ := strings.Cut(notice, "\n")
	if left := time.Until(testkit.Must(time.Parse(time.RFC3339, deadline))(t)); left > 2*time.Hour {
		t.Errorf("the drop promises the rows for %s, but one table keeps them for an hour", left)
	}
}
