package tablerules

import (
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/datatype"
	"github.com/stavedb/stave/internal/testing/testvectors"
)

type tableRow struct {
	ID            string
	Columns       []string
	PrimaryKey    []string `json:"primary_key"`
	PartitionKeys []string `json:"partition_keys"`
	BucketCount   *int32   `json:"bucket_count"`
	BucketKeys    []string `json:"bucket_keys"`
	MaxBucketNum  uint32   `json:"max_bucket_num"`
	Lake          *string  `json:"cluster_lake_format"`
	Properties    map[string]string
	Resolved      []string `json:"resolved_bucket_keys"`
	DefaultKey    bool     `json:"default_bucket_key"`
	Stage, Result string
}

func (r tableRow) command() catalog.CreateTable {
	c := catalog.CreateTable{
		Table:         "db.t",
		PrimaryKey:    r.PrimaryKey,
		PartitionKeys: r.PartitionKeys,
		BucketKeys:    r.BucketKeys,
	}

	for _, text := range r.Columns {
		name, typ, _ := strings.Cut(text, " ")
		c.Columns = append(c.Columns, catalog.NewColumn{Name: name, Type: datatype.Type(typ)})
	}

	if r.BucketCount != nil {
		c.Buckets = catalog.Some(*r.BucketCount)
	}

	for k, v := range r.Properties {
		c.Properties = append(c.Properties, catalog.Property{Key: k, Value: v})
	}
	return c
}

// These are the test vectors that Fluss accepts and Stave deliberately rejects.
var stricter = map[string]catalog.Code{
	"bucket_count_zero":             catalog.ErrInvalidTable,  // no row could be routed
	"bucket_count_negative":         catalog.ErrInvalidTable,  // no row could be routed
	"bucket_count_zero_partitioned": catalog.ErrInvalidTable,  // every partition creation would fail
	"dup_partition_key":             catalog.ErrInvalidTable,  // no partition spec could match
	"dup_bucket_key":                catalog.ErrInvalidTable,  // almost certainly a typo
	"precreate_negative":            catalog.ErrInvalidConfig, // meaningless
}

// These are the test vectors that the Fluss validator rejected only because it ran without the
// server defaults. Stave applies its defaults before validating.
var defaulted = map[string]string{
	"no_distribution_log": "the bucket count defaults to 1",
	"rf_missing":          "the replication factor defaults to 1",
}

// notApplicable lists the test vectors that Stave cannot check, because the catalog lacks the
// necessary information.
var notApplicable = map[string]string{
	"lake_mismatch": "depends on a cluster-wide lake format, which is configured on the proposer",
}

var exceptionCodes = map[string]catalog.Code{
	"IllegalArgumentException":          catalog.ErrInvalidTable, // thrown by the descriptor's constructor
	"IllegalStateException":             catalog.ErrInvalidTable,
	"InvalidTableException":             catalog.ErrInvalidTable,
	"InvalidConfigException":            catalog.ErrInvalidConfig,
	"TooManyBucketsException":           catalog.ErrBucketMaxNum,
	"InvalidReplicationFactorException": catalog.ErrInvalidReplicationFactor,
}

// Stave accepts or rejects a table as Fluss does, with the same code. The exceptions are the test
// vectors in the "stricter" and "defaulted" maps.
func TestVectors_TableValidation(t *testing.T) {
	seen := map[string]bool{}
	for _, r := range testvectors.Rows[tableRow](t, "table_validation") {
		seen[r.ID] = true
		if _, skip := notApplicable[r.ID]; skip {
			continue
		}

		t.Run(r.ID, func(t *testing.T) {
			limits := catalog.DefaultLimits()
			if r.MaxBucketNum != 0 {
				limits.Buckets = r.MaxBucketNum
			}

			want := catalog.Done
			if r.Result != "ok" && defaulted[r.ID] == "" {
				class, _, _ := strings.Cut(r.Result, ":")
				var known bool
				want, known = exceptionCodes[class]
				if !known {
					t.Fatalf("unknown exception class %s", class)
				}
			}

			if code, ok := stricter[r.ID]; ok {
				if r.Result != "ok" {
					t.Errorf("Fluss also rejects this row: %s", r.Result)
				}
				want = code
			}

			got, err := NewTable(r.command(), limits, 1)
			wantCode(t, err, want)
			if err != nil {
				t.Log(err.Message)
				return
			}

			if d := cmp.Diff(r.Resolved, got.BucketKeys); d != "" && len(r.Resolved)+len(got.BucketKeys) > 0 {
				t.Errorf("bucket keys: -want +got\n%s", d)
			}
			if d := slices.Equal(got.BucketKeys, physicalPrimaryKey(got)); d != r.DefaultKey {
				t.Errorf("default bucket key = %v, want %v", d, r.DefaultKey)
			}

			for _, c := range got.Schema().Columns {
				if c.Type.Nullable() == slices.Contains(r.PrimaryKey, c.Name) {
					t.Errorf("column %s has type %s with primary key %v, want only primary key columns to be NOT NULL", c.Name,
						c.Type, r.PrimaryKey)
				}
			}
		})
	}

	for id := range notApplicable {
		if !seen[id] {
			t.Errorf("the vector file has no row %s", id)
		}
	}

	for id := range stricter {
		if !seen[id] {
			t.Logf("row %s is not in the file; TestCreateTable_Stricter covers it", id)
		}
	}
}
