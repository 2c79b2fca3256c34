package state

import (
	"encoding/json"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/ident"
)

// vectors reads a file of results that were recorded from Fluss.
func vectors[T any](t *testing.T, name string) []T {
	t.Helper()
	var file struct {
		Count int `json:"count"`
		Rows  []T `json:"rows"`
	}
	readVectors(t, name, &file)
	if len(file.Rows) == 0 || len(file.Rows) != file.Count {
		t.Fatalf("%s has %d rows but declares %d", name, len(file.Rows), file.Count)
	}
	return file.Rows
}

func readVectors(t *testing.T, name string, into any) {
	t.Helper()
	raw, err := os.ReadFile("../../testdata/vectors/" + name + ".json")
	if err != nil {
		t.Fatal(err)
	}
	if err := json.Unmarshal(raw, into); err != nil {
		t.Fatalf("%s: %v", name, err)
	}
}

// Every Fluss error code has the same number and name in Stave.
func TestVectors_Codes(t *testing.T) {
	for _, r := range vectors[struct {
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
	for _, r := range vectors[struct {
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
	for _, r := range vectors[struct {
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

type assignmentRow struct {
	Servers     []catalog.ServerID
	Racks       []string
	Buckets, RF int32
	Start       int
	Shift       int
	Order       []catalog.ServerID
	Result      json.RawMessage
}

func (r assignmentRow) candidates() []candidate {
	out := make([]candidate, len(r.Servers))
	for i, id := range r.Servers {
		out[i] = newCandidate(id, "")
		if r.Racks != nil {
			out[i] = newCandidate(out[i].ID, r.Racks[i])
		}
	}
	return out
}

// Buckets are assigned exactly as in Fluss.
func TestVectors_Assignments(t *testing.T) {
	for i, r := range vectors[assignmentRow](t, "assignments") {
		got, err := assignAll(r.candidates(), r.Buckets, r.RF, r.Start, r.Shift)
		var want map[string][]catalog.ServerID
		if r.Result[0] == '"' {
			var text string
			if jerr := json.Unmarshal(r.Result, &text); jerr != nil {
				t.Fatal(jerr)
			}

			_, sentence, _ := strings.Cut(text, ": ")
			code := catalog.ErrInvalidReplicationFactor
			if strings.HasPrefix(text, "InvalidBucketsException") {
				code = catalog.ErrInvalidTable
			}

			// The function is documented to return this type.
			if e, ok := err.(*catalog.Error); !ok || e.Code != code || e.Message != sentence {
				t.Errorf("row %d: error = %v, want code %v with message %q", i, err, code, sentence)
			}
			continue
		}
		if err != nil {
			t.Errorf("row %d: unexpected error: %v", i, err)
			continue
		}

		if jerr := json.Unmarshal(r.Result, &want); jerr != nil {
			t.Fatal(jerr)
		}

		have := map[string][]catalog.ServerID{}
		for b, list := range got {
			have[itoa(int64(b))] = list
		}

		if d := cmp.Diff(want, have); d != "" {
			t.Errorf("row %d %+v: -want +got\n%s", i, r.candidates(), d)
		}
	}
}

// Servers are picked from the racks in round-robin order.
func TestVectors_RackAlternation(t *testing.T) {
	var file struct {
		Rows []assignmentRow `json:"rack_alternated"`
	}

	readVectors(t, "assignments", &file)
	if len(file.Rows) != 7 {
		t.Fatalf("got %d rows, want 7", len(file.Rows))
	}

	for _, r := range file.Rows {
		order, racks := alternateRacks(r.candidates())
		got := make([]catalog.ServerID, len(order))
		for i, c := range order {
			got[i] = c.ID
		}

		names := slices.Clone(r.Racks)
		slices.Sort(names)
		if want := len(slices.Compact(names)); racks != want {
			t.Errorf("racks %v: rack count = %d, want %d", r.Racks, racks, want)
		}
		if d := cmp.Diff(r.Order, got); d != "" {
			t.Errorf("%v %v: -want +got\n%s", r.Servers, r.Racks, d)
		}
	}
}
