package balance

import (
	"cmp"
	"container/heap"
	"slices"
	"strings"
	"unique"

	"github.com/stavedb/stave/catalog"
)

// Candidate is a tablet server that can be assigned replicas.
type Candidate struct {
	ID   catalog.ServerID
	Rack rack
}

// rack is the name of a rack. It is interned, because placing 128 replicas compares names 8,000 times.
type rack = unique.Handle[string]

// NewCandidate returns the candidate for a server. The rack may be empty.
func NewCandidate(id catalog.ServerID, rack string) Candidate {
	return Candidate{ID: id, Rack: unique.Make(rack)}
}

// HasRack reports whether the server was registered with a rack.
func (c Candidate) HasRack() bool { return c.Rack.Value() != "" }

// WithAssumedRacks returns the servers, of which at least one has a rack, with a rack for each of the others: the one
// that is smallest so far. The goal of spreading therefore stays. A rack of its own would attract a replica of every
// bucket to such a server whenever there are fewer racks than replicas.
func WithAssumedRacks(servers []Candidate) []Candidate {
	if !slices.ContainsFunc(servers, lacksRack) {
		return servers
	}

	racks := countRacks(servers)
	heap.Init(&racks)

	servers = slices.Clone(servers)
	for i, c := range servers {
		if c.HasRack() {
			continue
		}
		smallest := &racks[0]
		servers[i].Rack = smallest.rack
		smallest.servers++
		heap.Fix(&racks, 0)
	}
	return servers
}

func lacksRack(c Candidate) bool { return !c.HasRack() }

type rackSize struct {
	rack    rack
	servers int
}

// rackSizes is a heap of racks, by size and then by name.
type rackSizes []rackSize

func countRacks(servers []Candidate) rackSizes {
	var racks rackSizes
	index := make(map[rack]int, len(servers))
	for _, c := range servers {
		if !c.HasRack() {
			continue
		}
		i, ok := index[c.Rack]
		if !ok {
			i = len(racks)
			index[c.Rack] = i
			racks = append(racks, rackSize{rack: c.Rack})
		}
		racks[i].servers++
	}
	return racks
}

func (h rackSizes) Len() int      { return len(h) }
func (h rackSizes) Swap(i, j int) { h[i], h[j] = h[j], h[i] }
func (h *rackSizes) Push(x any)   { *h = append(*h, x.(rackSize)) }

func (h rackSizes) Less(i, j int) bool {
	bySize := cmp.Compare(h[i].servers, h[j].servers)
	byName := strings.Compare(h[i].rack.Value(), h[j].rack.Value())
	return cmp.Or(bySize, byName) < 0
}

func (h *rackSizes) Pop() any {
	last := (*h)[h.Len()-1]
	*h = (*h)[:h.Len()-1]
	return last
}

// AlternateRacks orders servers round-robin by rack, with the racks sorted by name.
func AlternateRacks(servers []Candidate) (order []Candidate, racks int) {
	var lists [][]Candidate
	index := make(map[rack]int, len(servers))
	for _, s := range servers {
		i, ok := index[s.Rack]
		if !ok {
			i = len(lists)
			index[s.Rack] = len(lists)
			lists = append(lists, nil)
		}
		lists[i] = append(lists[i], s)
	}

	slices.SortFunc(lists, func(a, b []Candidate) int { return strings.Compare(a[0].Rack.Value(), b[0].Rack.Value()) })
	for _, list := range lists {
		slices.SortFunc(list, func(a, b Candidate) int { return int(a.ID) - int(b.ID) })
	}

	order = make([]Candidate, 0, len(servers))
	for i := 0; len(lists) > 0; i++ {
		for _, list := range lists {
			order = append(order, list[i])
		}
		lists = slices.DeleteFunc(lists, func(list []Candidate) bool { return len(list) == i+1 })
	}
	return order, len(index)
}

// nextRack returns the index of the first server whose rack is not among the used ones. It starts at
// index i and wraps around. The servers must be ordered by AlternateRacks.
//
// Each round of that order lists a subset of the previous round's racks. Once a used rack repeats,
// no later round has an unused one, so the search returns to the first round.
func nextRack(order []Candidate, i int, used []rack) (int, bool) {
	for _, from := range [...]int{i, 0} {
		for j := from; j < min(len(order), from+len(used)+1); j++ {
			if !slices.Contains(used, order[j].Rack) {
				return j, true
			}
		}
	}
	return 0, false
}

// follower returns the index of the server that hosts a bucket's j-th follower, given the index of
// the server that hosts its leader.
func follower(first, shift, j, n int) int { return (first + 1 + (shift+j)%(n-1)) % n }

// Assigner holds the memory that Assign reuses for its result.
type Assigner struct {
	flat  []catalog.ServerID
	lists [][]catalog.ServerID
}

// Assign distributes bucket replicas across N servers, using the algorithm of Apache Fluss and
// Kafka. Each returned list starts with the bucket's preferred leader. The lists are valid until
// the next call.
//
// If racks are not used, the first replica of bucket b is at server index (b + start) mod N.
// Follower j is 1 + (shift + j) mod (N-1) positions after the first replica. The shift increases
// after every N buckets. If racks are used, each follower is placed on a rack that has no replica
// of the bucket yet, if such a rack exists.
//
// The server list must be ordered by AlternateRacks. A rack count of 0 means that racks are not
// used.
func (a *Assigner) Assign(
	order []Candidate,
	racks int,
	buckets, replication int32,
	start, shift int,
) [][]catalog.ServerID {
	n := len(order)
	r := int(replication)
	a.flat = slices.Grow(a.flat, int(buckets)*r)
	a.lists = slices.Grow(a.lists, int(buckets))
	flat := a.flat
	out := a.lists[:buckets]
	for b := range int(buckets) {
		if b > 0 && b%n == 0 {
			shift++
		}

		first := (b + start) % n
		from := len(flat)
		flat = append(flat, order[first].ID)
		if racks == 0 {
			for j := range r - 1 {
				flat = append(flat, order[follower(first, shift, j, n)].ID)
			}
		} else if r > 1 {
			flat = appendRackFollowers(flat, from, order, racks, first, shift, r)
		}
		out[b] = flat[from:len(flat):len(flat)]
	}
	return out
}

// appendRackFollowers appends the followers of a bucket. It skips a server whose rack already has a
// replica of the bucket, unless every rack has a replica.
func appendRackFollowers(
	flat []catalog.ServerID,
	from int,
	order []Candidate,
	racks, first, shift, r int,
) []catalog.ServerID {
	n := len(order)
	used := append(make([]rack, 0, 8), order[first].Rack) // stays on the stack for typical replication factors
	for i := follower(first, shift*racks, 0, n); len(flat)-from < r; i = (i + 1) % n {
		if len(used) < racks {
			i, _ = nextRack(order, i, used)
			used = append(used, order[i].Rack)
		}
		if !slices.Contains(flat[from:], order[i].ID) {
			flat = append(flat, order[i].ID)
		}
	}
	return flat
}

// ChooseOffline appends servers to a list until the list has n elements or no server is left. It
// scans the servers round-robin from the given index, in two passes. The first pass takes only
// servers whose racks are not yet represented in the list. The second pass takes any server.
//
// The servers must be ordered by AlternateRacks.
func ChooseOffline(chosen, servers []Candidate, n int, start uint64) []Candidate {
	if len(servers) == 0 {
		return chosen
	}

	first := int(start % uint64(len(servers)))
	used := make([]rack, 0, stackServers)
	for _, c := range chosen {
		used = append(used, c.Rack)
	}

	for i, ok := nextRack(servers, first, used); ok && len(chosen) < n; i, ok = nextRack(servers, i, used) {
		chosen = append(chosen, servers[i])
		used = append(used, servers[i].Rack)
	}

	for i := 0; i < len(servers) && len(chosen) < n; i++ {
		if c := servers[(first+i)%len(servers)]; !slices.Contains(chosen, c) {
			chosen = append(chosen, c)
		}
	}
	return chosen
}
