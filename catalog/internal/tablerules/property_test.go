package tablerules

import (
	"strings"
	"testing"

	"github.com/stavedb/stave/catalog"
)

func ordersTable(path string, buckets int32) catalog.CreateTable {
	return catalog.CreateTable{
		Table: path, Columns: []catalog.NewColumn{{Name: "a", Type: "INT"}, {Name: "dt", Type: "STRING"}},
		PrimaryKey: []string{"a", "dt"}, PartitionKeys: []string{"dt"}, Buckets: catalog.Some(buckets),
	}
}

func wantCode(t *testing.T, err *catalog.Error, want catalog.Code) {
	t.Helper()
	got := catalog.Done
	if err != nil {
		got = err.Code
	}
	if got != want {
		t.Fatalf("got %v, want %v", err, want)
	}
}

// A value that is valid on its own may conflict with another property or with the table's columns.
func TestTableProperties_Conflicts(t *testing.T) {
	const statistics, image, logFormat, kvFormat = propStatistics, propChangelogImage, PropLogFormat, PropKVFormat
	two := ordersTable("d.t", 2)
	two.Columns = append(two.Columns, catalog.NewColumn{Name: "hour", Type: "STRING"},
		catalog.NewColumn{Name: "list", Type: "ARRAY<INT>"})
	two.PrimaryKey = []string{"a", "dt", "hour"}
	two.PartitionKeys = []string{"dt", "hour"}
	log := ordersTable("d.t", 2)
	log.PrimaryKey = nil
	keyed := log
	keyed.BucketKeys = []string{"a"}
	for name, tt := range map[string]struct {
		table catalog.CreateTable
		props []catalog.Property
		want  string // substring of the rejection message, or empty if accepted
	}{
		"first_row allow": {
			two, []catalog.Property{{Key: PropMergeEngine, Value: "first_row"}, {Key: propDeleteBehavior, Value: "ALLOW"}}, "must be ignore or disable",
		},
		"versioned allow": {two, []catalog.Property{
			{Key: PropMergeEngine, Value: "versioned"}, {Key: PropVersionColumn, Value: "a"}, {Key: propDeleteBehavior, Value: "allow"},
		}, "must be ignore or disable"},
		"aggregation allow": {two, []catalog.Property{{Key: PropMergeEngine, Value: "aggregation"}, {Key: propDeleteBehavior, Value: "allow"}}, ""},
		"allow":             {two, []catalog.Property{{Key: propDeleteBehavior, Value: "allow"}}, ""},
		"first_row disable": {two, []catalog.Property{{Key: PropMergeEngine, Value: "first_row"}, {Key: propDeleteBehavior, Value: "disable"}}, ""},
		"aggregation wal":   {two, []catalog.Property{{Key: PropMergeEngine, Value: "aggregation"}, {Key: image, Value: "WAL"}}, "must be full"},
		"wal":               {two, []catalog.Property{{Key: image, Value: "wal"}}, ""},
		"indexed log":       {two, []catalog.Property{{Key: logFormat, Value: "INDEXED"}}, "must be arrow or compacted"},
		"indexed log, compacted": {
			two, []catalog.Property{{Key: logFormat, Value: "indexed"}, {Key: kvFormat, Value: "compacted"}}, "must be arrow or compacted",
		},
		"both indexed":               {two, []catalog.Property{{Key: logFormat, Value: "indexed"}, {Key: kvFormat, Value: "indexed"}}, ""},
		"indexed log, no key":        {log, []catalog.Property{{Key: logFormat, Value: "indexed"}}, ""},
		"zstd level":                 {log, []catalog.Property{{Key: "table.log.arrow.compression.zstd.level", Value: "23"}}, "1..22"},
		"local ttl":                  {log, []catalog.Property{{Key: PropLogLocalTTL, Value: "2h"}, {Key: PropLogTTL, Value: "1h"}}, "must be at most"},
		"local ttl above default":    {log, []catalog.Property{{Key: PropLogLocalTTL, Value: "8d"}}, "7d, the default"},
		"local ttl, kept forever":    {log, []catalog.Property{{Key: PropLogLocalTTL, Value: "8d"}, {Key: PropLogTTL, Value: "0s"}}, ""},
		"no local ttl":               {log, []catalog.Property{{Key: PropLogLocalTTL, Value: "0s"}, {Key: PropLogTTL, Value: "1h"}}, ""},
		"statistics":                 {two, []catalog.Property{{Key: statistics, Value: "a, dt"}}, ""},
		"all statistics":             {two, []catalog.Property{{Key: statistics, Value: "*"}}, ""},
		"statistics, empty column":   {two, []catalog.Property{{Key: statistics, Value: ""}}, "column '' does not exist"},
		"statistics, unknown column": {two, []catalog.Property{{Key: statistics, Value: "a,x"}}, "column 'x' does not exist"},
		"statistics of an array":     {two, []catalog.Property{{Key: statistics, Value: "list"}}, "has type ARRAY<INT>"},
		"lake without format":        {keyed, []catalog.Property{{Key: catalog.PropLakeEnabled, Value: "true"}}, catalog.PropLakeFormat},
		"lake without format or key": {log, []catalog.Property{{Key: catalog.PropLakeEnabled, Value: "true"}}, ""},
		"historical alone": {
			ordersTable("d.t", 2),
			[]catalog.Property{{Key: catalog.PropHistorical, Value: "true"}},
			"'table.auto-partition.enabled' true, 'table.datalake.enabled' true, 'table.datalake.format' paimon",
		},
		"historical, two keys": {two, []catalog.Property{
			{Key: catalog.PropHistorical, Value: "true"}, {Key: catalog.PropAutoEnabled, Value: "true"}, {Key: catalog.PropAutoKey, Value: "dt"}, {Key: catalog.PropLakeEnabled, Value: "true"}, {
				Key: catalog.PropLakeFormat, Value: "paimon",
			},
		}, "exactly one partition key, not 2"},
		"historical, iceberg": {ordersTable("d.t", 2), []catalog.Property{
			{Key: catalog.PropHistorical, Value: "true"}, {Key: catalog.PropAutoEnabled, Value: "true"}, {Key: catalog.PropLakeEnabled, Value: "true"}, {Key: catalog.PropLakeFormat, Value: "iceberg"},
		}, "requires 'table.datalake.format' paimon"},
		"historical, no primary key": {keyed, []catalog.Property{
			{Key: catalog.PropHistorical, Value: "true"}, {Key: catalog.PropAutoEnabled, Value: "true"}, {Key: catalog.PropLakeEnabled, Value: "true"}, {Key: catalog.PropLakeFormat, Value: "paimon"},
		}, "requires a primary key"},
	} {
		t.Run(name, func(t *testing.T) {
			tt.table.Properties = tt.props
			_, err := NewTable(tt.table, catalog.DefaultLimits(), 1)
			if tt.want == "" {
				wantCode(t, err, catalog.Done)
				return
			}

			wantCode(t, err, catalog.ErrInvalidConfig)
			if !strings.Contains(err.Message, tt.want) {
				t.Errorf("message %q does not contain %q", err.Message, tt.want)
			}
		})
	}
}
