package state

import (
	"strings"
	"testing"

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
