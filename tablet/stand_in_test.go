package tablet_test

import (
	"slices"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// On shared storage, buckets with a single replica survive its server. Two servers never serve at once, and nothing
// is deleted.
func TestStandIn_ServesAndHandsBack(t *testing.T) {
	testkit.Slow(t)
	for name, stop := range map[string]func(*fixture, []*process) []*process{
		"shutdown": func(_ *fixture, servers []*process) []*process {
			_ = servers[0].Close()
			return servers[:1]
		},
		"crash": func(f *fixture, servers []*process) []*process {
			f.IsolateClient(servers[0].conn.Client)
			_ = servers[0].Close()
			return servers[:1]
		},
		"all servers stop": func(f *fixture, servers []*process) []*process {
			for _, p := range servers {
				_ = p.Close()
			}
			f.await(2*ttl, "no server leads", func() bool { return f.state().Leader == catalog.NoServer })
			f.start(7)
			return servers
		},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, 1, func(t *testing.T, f *fixture) {
				servers := f.setUp(3, 6, 1)
				original := replicaLists(f.table())
				f.requireExclusive()

				stopped := stop(f, servers)
				f.awaitServed(2 * ttl)

				for _, p := range stopped {
					f.start(p.id)
				}
				f.await(6*ttl, "the stand-ins have left", func() bool {
					return slices.EqualFunc(replicaLists(f.table()), original, slices.Equal)
				})
				f.awaitServed(ttl)

				for _, p := range f.servers {
					if slices.Contains(p.store.history(), "delete") {
						t.Errorf("server %d deleted data: %v", p.id, p.store.history())
					}
				}
			})
		})
	}
}

func replicaLists(t *catalog.Table) (lists [][]catalog.ServerID) {
	for _, b := range t.Placement.Buckets() {
		lists = append(lists, b.Replicas)
	}
	return lists
}
