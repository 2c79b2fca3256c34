package catalog

import "testing"

// A value that is valid on its own may conflict with another property or with the table's columns.
// Both CreateTable and AlterTable reject such a value.
func TestTableProperties_Conflicts(t *testing.T) {
	const statistics, image, logFormat, kvFormat = propStatistics, propChangelogImage, propLogFormat, propKVFormat
	two := ordersTable("d.t", 2)
	two.Columns = append(two.Columns, NewColumn{Name: "hour", Type: "STRING"}, NewColumn{Name: "list", Type: "ARRAY<INT>"})
	two.PrimaryKey, two.PartitionKeys = []string{"a", "dt", "hour"}, []string{"dt", "hour"}
	log := ordersTable("d.t", 2)
	log.PrimaryKey = nil
	keyed := log
	keyed.BucketKeys = []string{"a"}
	for name, tt := range map[string]struct {
		table CreateTable
		props []Property
		want  string // substring of the rejection message, or empty if accepted
	}{
		"first_row allow": {
			two, []Property{{propMergeEngine, "first_row"}, {propDeleteBehavior, "ALLOW"}}, "must be ignore or disable",
		},
		"versioned allow": {two, []Property{
			{propMergeEngine, "versioned"}, {propVersionColumn, "a"}, {propDeleteBehavior, "allow"},
		}, "must be ignore or disable"},
		"aggregation allow": {two, []Property{{propMergeEngine, "aggregation"}, {propDeleteBehavior, "allow"}}, ""},
		"allow":             {two, []Property{{propDeleteBehavior, "allow"}}, ""},
		"first_row disable": {two, []Property{{propMergeEngine, "first_row"}, {propDeleteBehavior, "disable"}}, ""},
		"aggregation wal":   {two, []Property{{propMergeEngine, "aggregation"}, {image, "WAL"}}, "must be full"},
		"wal":               {two, []Property{{image, "wal"}}, ""},
		"indexed log":       {two, []Property{{logFormat, "INDEXED"}}, "must be arrow or compacted"},
		"indexed log, compacted": {
			two, []Property{{logFormat, "indexed"}, {kvFormat, "compacted"}}, "must be arrow or compacted",
		},
		"both indexed":               {two, []Property{{logFormat, "indexed"}, {kvFormat, "indexed"}}, ""},
		"indexed log, no key":        {log, []Property{{logFormat, "indexed"}}, ""},
		"zstd level":                 {log, []Property{{"table.log.arrow.compression.zstd.level", "23"}}, "1..22"},
		"local ttl":                  {log, []Property{{propLogLocalTTL, "2h"}, {propLogTTL, "1h"}}, "must be at most"},
		"local ttl above default":    {log, []Property{{propLogLocalTTL, "8d"}}, "7d, the default"},
		"local ttl, kept forever":    {log, []Property{{propLogLocalTTL, "8d"}, {propLogTTL, "0s"}}, ""},
		"no local ttl":               {log, []Property{{propLogLocalTTL, "0s"}, {propLogTTL, "1h"}}, ""},
		"statistics":                 {two, []Property{{statistics, "a, dt"}}, ""},
		"all statistics":             {two, []Property{{statistics, "*"}}, ""},
		"statistics, empty column":   {two, []Property{{statistics, ""}}, "column '' does not exist"},
		"statistics, unknown column": {two, []Property{{statistics, "a,x"}}, "column 'x' does not exist"},
		"statistics of an array":     {two, []Property{{statistics, "list"}}, "has type ARRAY<INT>"},
		"lake without format":        {keyed, []Property{{PropLakeEnabled, "true"}}, PropLakeFormat},
		"lake without format or key": {log, []Property{{PropLakeEnabled, "true"}}, ""},
		"historical alone": {
			ordersTable("d.t", 2),
			[]Property{{PropHistorical, "true"}},
			"'table.auto-partition.enabled' true, 'table.datalake.enabled' true, 'table.datalake.format' paimon",
		},
		"historical, two keys": {two, []Property{
			{PropHistorical, "true"}, {PropAutoEnabled, "true"}, {PropAutoKey, "dt"}, {PropLakeEnabled, "true"}, {
				PropLakeFormat, "paimon",
			},
		}, "exactly one partition key, not 2"},
		"historical, iceberg": {ordersTable("d.t", 2), []Property{
			{PropHistorical, "true"}, {PropAutoEnabled, "true"}, {PropLakeEnabled, "true"}, {PropLakeFormat, "iceberg"},
		}, "requires 'table.datalake.format' paimon"},
		"historical, no primary key": {keyed, []Property{
			{PropHistorical, "true"}, {PropAutoEnabled, "true"}, {PropLakeEnabled, "true"}, {PropLakeFormat, "paimon"},
		}, "requires a primary key"},
	} {
		t.Run(name, func(t *testing.T) {
			h := newHistory(t)
			h.must(CreateDatabase{Name: "d"})
			tt.table.Properties = tt.props
			if tt.want == "" {
				h.must(tt.table)
				return
			}
			h.mustReject(ErrInvalidConfig, tt.table, tt.want)
		})
	}
	h := newHistory(t)
	h.must(CreateDatabase{Name: "d"})
	h.must(historicalTable("d.t", 2, "true"))
	for _, key := range []string{PropAutoEnabled, PropLakeEnabled} {
		h.mustReject(ErrInvalidConfig, AlterTable{Table: "d.t", Set: []Property{{key, "false"}}}, PropHistorical, key)
	}
	h.mustReject(ErrInvalidConfig, AlterTable{Table: "d.t", Set: []Property{{propLogLocalTTL, "8d"}}}, "must be at most")
}
