package state

import (
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/ident"
	"github.com/stavedb/stave/internal/testing/testvectors"
)

// Every Fluss error code has the same number and name in Stave.
func TestVectors_Codes(t *testing.T) {
	for _, r := range testvectors.Rows[struct {
		Code catalog.Code
		Name string
	}](t, "errors") {
		if r.Code == catalog.Done {
			continue // Fluss calls this code NONE, which would look like a failure in output
		}
		if got := r.Code.String(); got != r.Name {
			t.Errorf("name of code %d = %s, want %s", r.Code, got, r.Name)
		}
	}
}

// Database and table names follow the same rules as in Fluss.
func TestVectors_Identifiers(t *testing.T) {
	for _, r := range testvectors.Rows[struct {
		Name            *string
		Detect          *string `json:"detect_invalid"`
		Reserved        bool
		Database, Table string
	}](t, "identifiers") {
		if r.Name == nil {
			continue // a Go string cannot be null, and the empty string has its own row
		}

		name := *r.Name
		h := newHistory(t)
		h.must(catalog.CreateDatabase{Name: "d"})
		if want := r.Database != "ok"; want {
			h.mustReject(catalog.ErrInvalidDatabase, catalog.CreateDatabase{Name: name})
		} else {
			h.must(catalog.CreateDatabase{Name: name})
		}

		if want := r.Table != "ok"; want {
			h.mustReject(catalog.ErrInvalidTable, plainTable("d."+name, 1))
		} else {
			h.must(plainTable("d."+name, 1))
		}

		want := ""
		if r.Detect != nil {
			want = *r.Detect
		}
		if got := ident.Invalid(name); got != want {
			t.Errorf("ident.Invalid(%q) = %q, want %q", name, got, want)
		}
		if got := strings.HasPrefix(name, ident.ReservedPrefix); got != r.Reserved {
			t.Errorf("identifier %q: reserved = %v, want %v", name, got, r.Reserved)
		}
	}
}

// A spec yields the same partition name as in Fluss, or is rejected.
func TestVectors_PartitionSpecs(t *testing.T) {
	for _, r := range testvectors.Rows[struct {
		Keys      []string
		Spec      map[string]string
		Create    bool
		Name      string
		Qualified *string
	}](t, "partition_specs") {
		table := &catalog.Table{Path: "db.t", PartitionKeys: r.Keys}
		var spec catalog.PartitionSpec
		for k, v := range r.Spec {
			spec = append(spec, catalog.Property{Key: k, Value: v})
		}

		got, err := catalog.PartitionName(table, spec, r.Create)
		if strings.HasPrefix(r.Name, "ERR") {
			// The function is documented to return this type.
			if e, ok := err.(*catalog.Error); !ok || e.Code != catalog.ErrPartitionSpecInvalid {
				t.Errorf("PartitionName(%v, create=%v) = %q, %v, want ErrPartitionSpecInvalid", r.Spec, r.Create, got, err)
			}
			continue
		}
		if err != nil || got != r.Name {
			t.Errorf("PartitionName(%v, create=%v) = %q, %v, want %q", r.Spec, r.Create, got, err, r.Name)
			continue
		}

		p := &catalog.Partition{Name: got}
		if q := qualifiedName(table.PartitionKeys, p.Name); q != *r.Qualified {
			t.Errorf("qualified name of %v = %q, want %q", r.Spec, q, *r.Qualified)
		}
		if back, err := catalog.PartitionName(table, table.Spec(p), false); err != nil || back != got {
			t.Errorf("partition name %q does not round-trip through its spec: got %q, %v", got, back, err)
		}
	}
}

// FuzzSplitPath checks that an accepted path splits into two valid names that join back to the
// input.
func FuzzSplitPath(f *testing.F) {
	for _, s := range []string{"a.b", "a", "a.b.c", "__a.b", ".", "a.", "\xff.b"} {
		f.Add(s)
	}

	f.Fuzz(func(t *testing.T, in string) {
		d, n, err := catalog.SplitPath(in)
		if err != nil {
			if asError(err).Code != catalog.ErrInvalidDatabase && asError(err).Code != catalog.ErrInvalidTable {
				t.Errorf("path %q was rejected with unexpected code %v", in, asError(err).Code)
			}
			return
		}
		table := &catalog.Table{Path: in}
		if d+"."+n != in || table.Database() != d || table.Name() != n || catalog.CheckDatabaseName(d) != nil ||
			!utf8.ValidString(in) {
			t.Errorf("path %q was split incorrectly into %q and %q", in, d, n)
		}
	})
}

// FuzzPartitionName checks that an accepted name splits back into its original spec.
func FuzzPartitionName(f *testing.F) {
	f.Add("2025", "11", false, true)
	f.Add("__historical__", "a$b", true, false)
	f.Add("", "\xff", true, true)
	f.Add("0", "0", false, true)
	table := &catalog.Table{
		Path: "d.t", PartitionKeys: []string{"k1", "k2"},
		Schemas: []catalog.Schema{{Columns: []catalog.Column{{Name: "k1", Type: "STRING"}, {Name: "k2", Type: "INT"}}}},
	}

	f.Fuzz(func(t *testing.T, a, b string, swap, create bool) {
		spec := catalog.PartitionSpec{{Key: "k1", Value: a}, {Key: "k2", Value: b}}
		if swap {
			spec[0], spec[1] = spec[1], spec[0]
		}

		name, err := partitionName(table, spec, create)
		if err != nil {
			if asError(err).Code != catalog.ErrPartitionSpecInvalid {
				t.Errorf("values %q and %q were rejected with code %v, want ErrPartitionSpecInvalid", a, b, asError(err).Code)
			}
			return
		}

		back := table.Spec(&catalog.Partition{Name: name})
		again, err := partitionName(table, back, create)
		if err != nil || again != name || back[0].Value != a || back[1].Value != b || strings.Count(name, "$") != 1 {
			t.Errorf("values %q and %q produced name %q, which does not round-trip: spec %v, error %v", a, b, name, back, err)
		}
	})
}
