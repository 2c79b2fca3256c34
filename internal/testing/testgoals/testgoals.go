// Package testgoals is an oracle for the placement goals. It evaluates the documentation of balance.Goal by trying
// every move, and shares no code with the goals. It ignores unreplicated storage and the limit on replicas.
package testgoals

import (
	"maps"
	"slices"

	"github.com/stavedb/stave/catalog"
)

// The indexes of the goals, in the order of balance.Goal.
const (
	replicaCount = iota
	racks
	evenTable
	evenTotal
	numGoals
)

// Table is a table with all of its partitions.
type Table struct {
	Table      *catalog.Table
	Partitions []*catalog.Partition
}

func (t Table) buckets() (out []catalog.Bucket) {
	placements := []*catalog.Placement{t.Table.Placement}
	for _, p := range t.Partitions {
		placements = append(placements, p.Placement)
	}

	for _, p := range placements {
		for i := range p.Len() {
			out = append(out, p.Bucket(i))
		}
	}
	return out
}

// Violation counts the buckets that violate a goal, and lists the paths of their tables.
type Violation struct {
	Buckets int
	Tables  []string
}

// load is the number of replicas on each server.
type load map[catalog.ServerID]int

// Oracle evaluates the goals for the rows of one revision.
type Oracle struct {
	tables     []Table
	servers    map[catalog.ServerID]*catalog.Server
	eligible   []catalog.ServerID
	racks      map[catalog.ServerID]string // empty unless an eligible server has a rack
	total      load
	ofTable    map[catalog.TableID]load
	totalSlack int
}

// New returns the oracle for a cluster's servers and tables.
func New(servers []*catalog.Server, tables []Table) *Oracle {
	o := &Oracle{
		tables: tables, servers: map[catalog.ServerID]*catalog.Server{}, total: load{},
		ofTable: map[catalog.TableID]load{}, totalSlack: 1,
	}

	for _, v := range servers {
		o.servers[v.ID] = v
		if v.Live && !v.ShuttingDown && v.Tag == catalog.NoTag && !v.Disk.IsFull() {
			o.eligible = append(o.eligible, v.ID)
		}
	}
	o.assignRacks()

	for _, t := range tables {
		own := load{}
		for _, b := range t.buckets() {
			for _, id := range b.Replicas {
				o.total[id]++
				own[id]++
			}
		}
		o.ofTable[t.Table.ID] = own

		if len(t.Partitions) > 1 && o.totalSlack < 5 {
			o.totalSlack++
		}
	}
	return o
}

// IsRetired reports whether a server is unregistered or permanently offline.
func (o *Oracle) IsRetired(id catalog.ServerID) bool {
	v, ok := o.servers[id]
	return !ok || v.Tag == catalog.PermanentOffline
}

// IsAway reports whether a server is unregistered, down or draining.
func (o *Oracle) IsAway(id catalog.ServerID) bool {
	v, ok := o.servers[id]
	return !ok || !v.Live || v.ShuttingDown
}

// Violations returns one element for each balance.Goal. It is zero if the goal holds.
func (o *Oracle) Violations() (out [numGoals]Violation) {
	for _, t := range o.tables {
		for _, b := range t.buckets() {
			for goal, isViolated := range o.violated(t, b.Replicas) {
				if isViolated && b.Leader != catalog.NoServer {
					out[goal].Buckets++
					out[goal].Tables = slices.Compact(append(out[goal].Tables, t.Table.Path))
				}
			}
		}
	}
	return out
}

// violated reports for each goal whether a movable bucket violates it.
func (o *Oracle) violated(t Table, replicas []catalog.ServerID) (out [numGoals]bool) {
	var sources, targets []catalog.ServerID
	for _, id := range o.eligible {
		if slices.Contains(replicas, id) {
			sources = append(sources, id)
		} else {
			targets = append(targets, id)
		}
	}

	factor := int(t.Table.Replication)
	lacksReplica := len(replicas) < factor || slices.ContainsFunc(replicas, o.IsRetired)
	canGrow := lacksReplica && len(targets) > 0
	out[replicaCount] = canGrow || len(replicas) > factor

	if slices.ContainsFunc(replicas, o.IsAway) {
		return out
	}

	own := o.ofTable[t.Table.ID]
	tableSlack := min(2, max(1, len(t.Partitions)))
	for _, from := range sources {
		for _, to := range targets {
			surplus := o.countInRack(replicas, from) - o.countInRack(replicas, to)
			if !o.shareRack(from, to) && surplus <= 0 {
				continue
			}
			if surplus >= 2 {
				out[racks] = true
			}
			if exceeds(own[from], own[to], tableSlack) {
				out[evenTable] = true
			}
			if own[from] > own[to] && exceeds(o.total[from], o.total[to], o.totalSlack) {
				out[evenTotal] = true
			}
		}
	}
	return out
}

// assignRacks puts each eligible server that has no rack into the smallest one, in ID order.
func (o *Oracle) assignRacks() {
	sizes := map[string]int{}
	for _, id := range o.eligible {
		if rack := o.servers[id].Rack; rack != "" {
			sizes[rack]++
		}
	}
	if len(sizes) == 0 {
		return
	}

	o.racks = map[catalog.ServerID]string{}
	for id, v := range o.servers {
		o.racks[id] = v.Rack
	}
	for _, id := range slices.Sorted(slices.Values(o.eligible)) {
		if o.racks[id] == "" {
			names := slices.Sorted(maps.Keys(sizes))
			o.racks[id] = slices.MinFunc(names, func(a, b string) int { return sizes[a] - sizes[b] })
			sizes[o.racks[id]]++
		}
	}
}

func (o *Oracle) shareRack(a, b catalog.ServerID) bool { return o.racks[a] == o.racks[b] }

// countInRack returns the number of replicas in the rack of a server.
func (o *Oracle) countInRack(replicas []catalog.ServerID, server catalog.ServerID) (n int) {
	for _, id := range replicas {
		if o.shareRack(id, server) {
			n++
		}
	}
	return n
}

// exceeds reports whether one load is higher than another by more than the slack, and by more than 5%.
func exceeds(from, to, slack int) bool {
	return float64(from-to) > max(float64(slack), float64(to)/20)
}
