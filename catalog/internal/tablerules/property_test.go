package tablerules

import (
	"strings"
	"testing"
	"time"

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

// The expected values are those of Fluss's own parser.
func TestPropertyDuration_AcceptsFlussSyntax(t *testing.T) {
	for value, want := range map[string]time.Duration{
		"7 d": 168 * time.Hour, " 7 Days ": 168 * time.Hour, "1 minute": time.Minute, "2 minutes": 2 * time.Minute,
		"30 seconds": 30 * time.Second, "1 secs": time.Second, "\t5\ts\n": 5 * time.Second,
		"500 millis": 500 * time.Millisecond, "1 milliseconds": time.Millisecond, "1 µs": time.Microsecond,
		"1 micro": time.Microsecond, "1 microseconds": time.Microsecond, "1 nanos": 1, "1 nanosecond": 1,
		"365000 d": longestDuration, "9223372036854775807 ms": longestDuration,
	} {
		if got, err := PropertyDuration(value); got != want || err != nil {
			t.Errorf("PropertyDuration(%q) = %s, %v, want %s", value, got, err, want)
		}
	}

	for _, value := range []string{"", "1.5 h", "-1 s", "+1 s", "PT1H", "1 w", "9223372036854775807 d"} {
		if got, err := PropertyDuration(value); err == nil {
			t.Errorf("PropertyDuration(%q) = %s, want an error", value, got)
		}
	}
}

// pairs parses properties of the form KEY=VALUE.
func pairs(list ...string) (props []catalog.Property) {
	for _, pair := range list {
		key, value, _ := strings.Cut(pair, "=")
		props = append(props, catalog.Property{Key: key, Value: value})
	}
	return props
}

func TestNewTable_Options(t *testing.T) {
	for _, tt := range []struct {
		props    []catalog.Property
		intended string
		want     string // substring of the rejection message, or empty if accepted
	}{
		{props: pairs("table.kv.ttl=7 d", "table.kv.ttl.time-column=ts", "table.kv.value-layout-version=2")},
		{props: pairs("table.datalake.database-name=a", "table.datalake.table-name=b")},
		{props: pairs("table.auto-increment.cache-size=9999999999")},
		{props: pairs("table.kv.ttl=soon"), want: "want a duration"},
		{props: pairs("table.kv.ttl=999 µs"), want: "at least 1ms"},
		{props: pairs("table.kv.ttl.time-column=ts"), want: "requires 'table.kv.ttl'"},
		{props: pairs("table.kv.ttl=1d", "table.kv.ttl.time-column=x"), want: "does not exist"},
		{props: pairs("table.kv.ttl=1d", "table.kv.ttl.time-column=dt"), want: "want BIGINT"},

		{props: pairs("table.deletion-vectors.enabled=true", "table.kv.ttl.changelog-mode=none", "table.row.ttl=1d")},
		{props: pairs("table.datalake.paimon.warehouse=s3://w", "table.log.ttl.time-column=ts")},
		{props: pairs("table.datalake.paimon.bucket-function.type=default")},
		{props: pairs("table.datalake.paimon.bucket-function.type=mod"), want: "no effect on routing"},
		{props: pairs("table.log.tll=1d"), want: "the nearest one is 'table.log.ttl'"},
		{props: pairs("table.kv.tlt=1d"), want: "the nearest one is 'table.kv.ttl'"},
		{props: pairs("table.LOG.local_ttl=1d"), want: "the nearest one is 'table.log.local-ttl'"},
		{props: pairs("table.datlake.enable=true"), want: "the nearest one is 'table.datalake.enabled'"},
		{props: pairs("table.datalake=true"), want: "the nearest one is 'table.datalake.enabled'"},
		{props: pairs("table.auto-partition.retention=3"), want: "table.auto-partition.num-retention"},
		{props: pairs("table.bucket.count=3"), want: "are not properties"},
		{props: pairs("table.=1"), want: "is not a table property"},

		{props: pairs("table.log.ttl2=1d", "table.replication.mode=x"), intended: "table.log.ttl2, table.replication.mode"},
		{props: pairs("table.datalake.paimon.bucket-function.type=default")},
		{props: pairs("table.datalake.paimon.bucket-function.type=mod"), want: "no effect on routing"},
		{props: pairs("table.log.tll=1d"), intended: "table.log.ttl2", want: propIntended},
		{props: pairs("table.bucket.key=a"), intended: "table.bucket.key", want: "no effect on routing"},
		{props: pairs("table.datalake.paimon.bucket=4"), want: "no effect on routing"},
		{props: pairs("owner=web"), intended: "owner", want: "is not a table property"},
	} {
		c := ordersTable("d.t", 2)
		c.Columns = append(c.Columns, catalog.NewColumn{Name: "ts", Type: "BIGINT"})
		c.Properties = tt.props
		c.CustomProperties = pairs(propIntended + "=" + tt.intended)
		_, err := NewTable(c, catalog.DefaultLimits(), 1)

		isRejected := err != nil
		hasOtherMessage := isRejected && !strings.Contains(err.Message, tt.want)
		if isRejected != (tt.want != "") || hasOtherMessage {
			t.Errorf("%v: got %v, want %q", tt.props, err, tt.want)
		}
	}
}

func TestAlterTableProperties_Options(t *testing.T) {
	c := ordersTable("d.t", 2)
	c.Properties = pairs("table.kv.ttl=7 d", "table.future=1", "table.datalake.format=paimon")
	table, err := NewTable(c, catalog.DefaultLimits(), 1)
	wantCode(t, err, catalog.Done)

	for _, step := range []struct {
		set  []catalog.Property
		want catalog.Code
	}{
		{pairs("table.future=2", "table.other-future=1"), catalog.Done},
		{pairs("table.kv.ttl=168 hours"), catalog.Done},
		{pairs("table.kv.ttl=8 d"), catalog.ErrInvalidAlterTable},
		{pairs("table.log.tll=8 d"), catalog.ErrInvalidConfig},
		{pairs("table.log.tll=8 d", propIntended+"=table.log.tll"), catalog.Done},
		{pairs("table.datalake.enabled=true", "table.datalake.table-name=a"), catalog.Done},
		{pairs("table.datalake.table-name=b"), catalog.ErrInvalidAlterTable},
	} {
		altered := *table
		err := AlterTableProperties(&altered, step.set, nil)
		if err == nil {
			err = Validate(&altered, catalog.DefaultLimits())
		}
		wantCode(t, err, step.want)
		if err == nil {
			table = &altered
		}
	}

	wantCode(t, AlterTableProperties(table, nil, []string{"table.future"}), catalog.Done)
	if got := table.Property("table.future") + table.Property("table.other-future"); got != "1" {
		t.Errorf("properties = %v, want only table.future to be reset", table.Properties)
	}
}
