package raftnode

import (
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/fsm/watch"
)

// parentChecker is a checker that watches a node's events. It verifies that every partition is
// created in an existing table and inherits that table's bucket count and epoch.
type parentChecker struct {
	t      *testing.T
	sub    *watch.Subscription
	tables map[catalog.TableID]*catalog.Table
	// This map records the table in which each partition was created.
	of map[catalog.PartitionID]catalog.TableID
}

func follow(t *testing.T, n *Node) *parentChecker {
	t.Helper()
	st := n.fsm.State()
	sub, err := n.Watch(watch.Options{From: st.Revision(), Before: true})
	if err != nil {
		t.Fatal(err)
	}

	p := &parentChecker{
		t: t, sub: sub, tables: map[catalog.TableID]*catalog.Table{}, of: map[catalog.PartitionID]catalog.TableID{},
	}
	for v := range st.TablesByID() {
		p.tables[v.ID] = v
	}
	return p
}

// catchUp proposes a command and reads all events up to that command's event.
func (p *parentChecker) catchUp(c *cluster) {
	p.t.Helper()
	mark := c.propose(c.leader(), catalog.PutKV{Key: "mark"}).Revision
	for {
		b, err := p.sub.Next(c.timeout(10 * time.Second))
		if err != nil {
			p.t.Fatalf("events up to %d: %v", mark, err)
		}
		p.take(b.Event)
		if b.Revision >= mark {
			return
		}
	}
}

func (p *parentChecker) take(e *catalog.Event) {
	for _, c := range e.Changes {
		if v, ok := c.After.(*catalog.Table); ok {
			p.tables[v.ID] = v
		}
	}

	for _, c := range e.Changes {
		if v, ok := c.After.(*catalog.Partition); ok && c.Before == nil {
			p.of[v.ID] = v.Table
			parent := p.tables[v.Table]
			if parent == nil || parent.Dropped || v.Buckets != parent.Buckets || v.Epoch != parent.Epoch {
				p.t.Errorf("revision %d: partition %d of table %d has %d buckets at epoch %d, which does not match the table %+v",
					e.Revision, v.ID,
					v.Table, v.Buckets, v.Epoch, parent)
			}
		}
	}

	for _, c := range e.Changes {
		if v, ok := c.Before.(*catalog.Table); ok && c.After == nil {
			delete(p.tables, v.ID)
		}
	}
}

// A table is dropped, recreated under the same name, and rescaled. Meanwhile, partitions are
// created manually, automatically and dynamically, and the leader changes. Every partition must
// belong to the table that existed when the partition was created, and must have the bucket count
// that the table had at that time.
func TestNode_PartitionRaces(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		seed := rand.Uint64()
		t.Logf("seed %d", seed)
		random := rand.New(rand.NewPCG(seed, 0))
		c := newCluster(t, 3, nil)
		c.propose(c.leader(), catalog.CreateDatabase{Name: "d"})
		c.propose(c.leader(), timeTable("d.t", "HOUR", 4, 1))
		c.converge()
		n := c.followers()[0]
		p := follow(t, n)
		defer p.sub.Close()

		outcomes := map[string]int{}
		rounds := roundsOf(t, 40)
		for range rounds {
			if random.IntN(10) == 0 {
				if err := c.leader().TransferLeadership(t.Context(), ""); err != nil {
					t.Logf("transfer: %v", err)
				}
			}

			wanted := race(c, random, outcomes)
			time.Sleep(time.Duration(random.IntN(1200)) * time.Millisecond)
			p.catchUp(c)
			for id, table := range wanted {
				if p.of[id] != table {
					t.Errorf("partition %d was requested in table %d but is in table %d", id, table, p.of[id])
				}
			}

			st := n.fsm.State()
			current, _ := st.Table("d.t")
			for id := range st.Cluster().NextPartition {
				q, exists := st.PartitionByID(id)
				if !exists {
					continue
				}
				if current == nil || q.Table != current.ID {
					t.Errorf("partition %d (%s) belongs to table %d, but d.t is %+v", q.ID, q.Name, q.Table, current)
				}
			}
		}

		c.converge()
		t.Logf("%d rounds, %d partitions created, outcomes %v", rounds, len(p.of), outcomes)
		if len(p.of) < rounds/2 {
			t.Errorf("only %d partitions were created in %d rounds", len(p.of), rounds)
		}
	})
}

// race proposes the conflicting commands concurrently on arbitrary nodes. Some commands specify
// their table by ID. For those commands, race returns a map from each created or existing partition
// to the requested table.
func race(c *cluster, random *rand.Rand, outcomes map[string]int) map[catalog.PartitionID]catalog.TableID {
	hour := time.Now().UTC().Add(time.Duration(random.IntN(6)) * time.Hour).Format("2006010215")
	spec := []catalog.PartitionSpec{{{Key: "dt", Value: hour}}}
	var expected catalog.Opt[catalog.TableID]
	if t, ok := c.leader().fsm.State().Table("d.t"); ok {
		expected = catalog.Some(t.ID)
	}

	nodes := append(c.followers(), c.leader())
	again := timeTable("d.t", "HOUR", 1+random.IntN(4), 1)
	again.Buckets = catalog.Some(int32(1 + random.IntN(8)))
	wanted := map[catalog.PartitionID]catalog.TableID{}
	var mu sync.Mutex
	var all sync.WaitGroup
	for _, cmd := range []catalog.Command{
		catalog.DropTable{Table: "d.t"},
		again,
		catalog.RescaleTable{Table: "d.t", Buckets: int32(1 + random.IntN(8))},
		catalog.CreatePartitions{Table: "d.t", Specs: spec, IfNotExists: true},
		catalog.CreatePartitions{Table: "d.t", TableID: expected, Specs: spec, IfNotExists: true},
		catalog.DropPartitions{Table: "d.t", TableID: expected, Specs: spec, IfExists: true},
	} {
		n := nodes[random.IntN(len(nodes))]
		wait := time.Duration(random.IntN(20)) * time.Millisecond
		all.Go(func() {
			time.Sleep(wait)
			res, err := n.Propose(c.timeout(30*time.Second), cmd)
			mu.Lock()
			defer mu.Unlock()
			if create, ok := cmd.(catalog.CreatePartitions); ok && err == nil && create.TableID.Set {
				id := res.Partitions[0].First
				wanted[catalog.PartitionID(id)] = create.TableID.V
			}
			outcomes[fmt.Sprintf("%s %s", cmd.Kind(), outcomeOf(err))]++
		})
	}

	all.Wait()
	return wanted
}

func outcomeOf(err error) catalog.Code {
	if err == nil {
		return catalog.Done
	}
	return codeOf(err)
}
