package cli

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/protocol/wire"
	"github.com/stavedb/stave/internal/testing/testkit"
)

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
	testkit.FullOnly(t)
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
	testkit.FullOnly(t)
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
	r.must(t, "table", "alter", fmt.Sprint("shop.t", tables-1), "--comment", "no longer being imported")
	r.must(t, "database", "drop", "shop", "--cascade")
	if left := counts(t, r); left.Tables+left.Databases > 0 {
		t.Errorf("counts after the drop = %+v, want no tables or databases", left)
	}
}
