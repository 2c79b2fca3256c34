package balance

import (
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"
	"unique"

	"github.com/google/go-cmp/cmp"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testvectors"
)

func candidates(ids ...catalog.ServerID) []Candidate {
	out := make([]Candidate, len(ids))
	for i, id := range ids {
		out[i] = NewCandidate(id, "")
	}
	return out
}

// assignAll wraps Assign and adds the argument checks from the equivalent function in Fluss.
func assignAll(servers []Candidate, buckets, replication int32, start, shift int) ([][]catalog.ServerID, error) {
	if buckets < 1 {
		return nil, &catalog.Error{Code: catalog.ErrInvalidTable, Message: "Number of buckets must be larger than 0."}
	}
	if replication < 1 {
		return nil, &catalog.Error{
			Code: catalog.ErrInvalidReplicationFactor, Message: "Replication factor must be larger than 0.",
		}
	}
	if int(replication) > len(servers) {
		message := fmt.Sprintf("Replication factor: %d larger than available tablet servers: %d.", replication, len(servers))
		return nil, &catalog.Error{Code: catalog.ErrInvalidReplicationFactor, Message: message}
	}

	order, racks := servers, 0
	if !slices.ContainsFunc(servers, lacksRack) { // Fluss's rule; Stave applies WithAssumedRacks instead
		order, racks = AlternateRacks(servers)
	}
	return new(Assigner).Assign(order, racks, buckets, replication, start, shift), nil
}

// Ten buckets are spread over five servers without racks.
func TestAssignment_WithoutRacks(t *testing.T) {
	got, err := assignAll(candidates(0, 1, 2, 3, 4), 10, 3, 0, 0)
	want := [][]catalog.ServerID{
		{0, 1, 2}, {1, 2, 3}, {2, 3, 4}, {3, 4, 0}, {4, 0, 1}, {0, 2, 3}, {1, 3, 4}, {2, 4, 0}, {3, 0, 1}, {4, 1, 2},
	}
	if d := cmp.Diff(want, got); d != "" || err != nil {
		t.Errorf("%v\n%s", err, d)
	}
}

// The replicas of every bucket are on different racks.
func TestAssignment_RackAware(t *testing.T) {
	var servers []Candidate
	for id, rack := range []string{"rack1", "rack3", "rack3", "rack2", "rack2", "rack1"} {
		servers = append(servers, NewCandidate(catalog.ServerID(id), rack))
	}

	got, err := assignAll(servers, 7, 3, 0, 0)
	want := [][]catalog.ServerID{{0, 3, 1}, {3, 1, 5}, {1, 5, 4}, {5, 4, 2}, {4, 2, 0}, {2, 0, 3}, {0, 4, 2}}
	if d := cmp.Diff(want, got); d != "" || err != nil {
		t.Errorf("%v\n%s", err, d)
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

func (r assignmentRow) candidates() []Candidate {
	out := make([]Candidate, len(r.Servers))
	for i, id := range r.Servers {
		out[i] = NewCandidate(id, "")
		if r.Racks != nil {
			out[i] = NewCandidate(out[i].ID, r.Racks[i])
		}
	}
	return out
}

// Buckets are assigned exactly as in Fluss.
func TestVectors_Assignments(t *testing.T) {
	for i, r := range testvectors.Rows[assignmentRow](t, "assignments") {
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
			have[strconv.Itoa(b)] = list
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

	testvectors.Read(t, "assignments", &file)
	if len(file.Rows) != 7 {
		t.Fatalf("got %d rows, want 7", len(file.Rows))
	}

	for _, r := range file.Rows {
		order, racks := AlternateRacks(r.candidates())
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

func TestNextRack_AgreesWithScan(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	for range 5000 {
		var servers []Candidate
		var used []rack
		for _, name := range []string{"a", "b", "c", "d", "e"} {
			for range r.IntN(1 << r.IntN(6)) {
				servers = append(servers, NewCandidate(catalog.ServerID(len(servers)), name))
			}
			if r.IntN(3) > 0 {
				used = append(used, unique.Make(name))
			}
		}

		order, _ := AlternateRacks(servers)
		for i := range order {
			want := slices.IndexFunc(slices.Concat(order[i:], order[:i]), func(c Candidate) bool {
				return !slices.Contains(used, c.Rack)
			})
			got, ok := nextRack(order, i, used)
			wrongIndex := ok && got != (i+want)%len(order)
			if ok != (want >= 0) || wrongIndex {
				t.Fatalf("nextRack(%v, %d, %v) = %d, %t, want %d places later", order, i, used, got, ok, want)
			}
		}
	}
}

// Each server without a rack joins the rack that is smallest at that point, and the first by name among equals.
func TestWithAssumedRacks_JoinsSmallestRack(t *testing.T) {
	names := []string{"", "", "", "d", "c", "b", "b", "a"}
	r := rand.New(rand.NewPCG(1, 2))
	for range 1000 {
		servers := []Candidate{NewCandidate(0, "c")}
		sizes := map[string]int{"c": 1}
		for range r.IntN(20) {
			name := names[r.IntN(len(names))]
			servers = append(servers, NewCandidate(catalog.ServerID(len(servers)), name))
			sizes[name]++
		}
		delete(sizes, "")

		racks := slices.Sorted(maps.Keys(sizes))
		want := slices.Clone(servers)
		for i, c := range want {
			if !c.HasRack() {
				smallest := slices.MinFunc(racks, func(a, b string) int { return sizes[a] - sizes[b] })
				sizes[smallest]++
				want[i] = NewCandidate(c.ID, smallest)
			}
		}

		if got := WithAssumedRacks(servers); !slices.Equal(got, want) {
			t.Fatalf("WithAssumedRacks(%v) = %v, want %v", servers, got, want)
		}
	}
}
