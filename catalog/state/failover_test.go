package state

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/election"
	"github.com/stavedb/stave/catalog/internal/serverlist"
	"github.com/stavedb/stave/catalog/internal/tree"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// manyPartitions returns a cluster with one table of single-bucket partitions.
func manyPartitions(t *testing.T, servers, partitions int, storage catalog.Storage) *history {
	t.Helper()
	h, _ := replicated(t, servers, storage)
	for len(h.kept) < 200 { // do not retain large states
		h.kept = append(h.kept, keptState{New(), New().Hash()})
	}

	for from := 0; from < partitions; from += 4096 {
		var names []string
		for i := from; i < min(from+4096, partitions); i++ {
			names = append(names, fmt.Sprint("p", i))
		}
		h.create("d.t", names...)
	}
	return h
}

// finishFailover runs the remaining steps, and returns their number.
func (h *history) finishFailover() (steps int) {
	h.t.Helper()
	for ; h.last.FailingOver(); steps++ {
		h.must(StepFailover{})
	}
	return steps
}

// buckets counts the buckets that satisfy a condition.
func (h *history) buckets(f func(catalog.BucketRef, catalog.BucketState) bool) (n int) {
	h.last.eachBucket(func(ref catalog.BucketRef, s catalog.BucketState, _ []catalog.ServerID) {
		if f(ref, s) {
			n++
		}
	})
	return n
}

func TestFailover_StepsAreLimitedAndElectLeadersFirst(t *testing.T) {
	testkit.Slow(t)
	maxRows := failoverStepWork.Get() / (findRowWork + writeRowWork)
	for name, event := range map[string]func(*history) catalog.Command{
		"expiry":  func(h *history) catalog.Command { return ExpireServers{Servers: []Expiry{lease(h, 0)}} },
		"restart": func(h *history) catalog.Command { return h.crashed(0) },
		"drain": func(*history) catalog.Command {
			return catalog.ElectLeaders{Reason: catalog.ElectControlledShutdown, Server: catalog.Some[catalog.ServerID](0)}
		},
	} {
		t.Run(name, func(t *testing.T) {
			h := manyPartitions(t, 3, 4*maxRows, catalog.StorageSynced)
			h.env.Lease += 10_000
			leads := func(_ catalog.BucketRef, s catalog.BucketState) bool { return s.Leader == 0 }
			follows := func(_ catalog.BucketRef, s catalog.BucketState) bool {
				return s.Leader != 0 && slices.Contains(s.ISR, 0)
			}

			following := h.buckets(follows)
			steps := 0
			for cmd := event(h); steps == 0 || h.last.FailingOver(); cmd, steps = (StepFailover{}), steps+1 {
				if _, ev := h.try(cmd); ev != nil && len(ev.Changes) > maxRows {
					t.Fatalf("%s changed %d rows, want at most %d", cmd.Kind(), len(ev.Changes), maxRows)
				}
				if h.buckets(leads) > 0 && h.buckets(follows) < following {
					t.Fatal("an ISR was changed while other buckets were waiting for a leader")
				}
				if n := h.buckets(func(ref catalog.BucketRef, _ catalog.BucketState) bool {
					health, _ := h.last.BucketHealth(ref)
					return health == catalog.BucketHealthy
				}); n > 0 {
					t.Fatalf("%d buckets count as healthy after step %d", n, steps)
				}
			}

			if n := h.buckets(leads) + h.buckets(follows); n > 0 || steps < 4 {
				t.Errorf("after %d steps, %d buckets still count server 0", steps, n)
			}
		})
	}
}

func TestFailover_CostDependsOnTheServersReplicas(t *testing.T) {
	h := manyPartitions(t, 3, 8_000, catalog.StorageSynced)
	h.must(h.restarted(9))
	h.must(catalog.CreatePartitions{Table: "d.t", Specs: dt("own"), Assignment: [][]catalog.ServerID{{9, 0, 1}}})
	h.tx.stepWork = 100
	h.expire(9)
	if h.last.FailingOver() {
		t.Error("the failover of a server with one replica needs more than one small step")
	}
	h.wantLeader(partitionRef(h, "own", 0), 0)
}

func TestFailover_ServerReturnsHalfway(t *testing.T) {
	h := manyPartitions(t, 3, 60, catalog.StorageSynced)
	h.tx.stepWork = 100
	h.expire(0)
	h.must(StepFailover{})
	h.must(h.wiped(0))

	// Server 0 catches up with one bucket that the failover has not reached.
	last := partitionRef(h, "p59", 0)
	s, _ := h.bucket(last)
	stale := h.must(syscmd.AdjustISR{Server: s.Leader, Incarnation: h.incarnation(s.Leader), Changes: []syscmd.ISRChange{
		{Bucket: last, LeaderEpoch: s.LeaderEpoch, BucketEpoch: s.BucketEpoch, ISR: s.ISR},
	}})
	if stale.Buckets[0] == catalog.Done {
		t.Error("an ISR change kept the membership of the lost directory")
	}

	h.inSync(last, 0, 1, 2)
	h.finishFailover()
	if n := h.buckets(func(_ catalog.BucketRef, s catalog.BucketState) bool { return election.IsHolder(&s, 0) }); n != 1 {
		t.Errorf("server 0 counts in %d buckets, want only the one in which it caught up", n)
	}
}

// A command that changes only a table's definition gives the row a new revision.
func TestFailover_SurvivesAlterTable(t *testing.T) {
	h, _ := replicated(t, 3, catalog.StorageSynced)
	h.must(plainTable("d.plain", 3, replication(3)))
	h.tx.stepWork = 1
	h.expire(0)
	h.must(h.wiped(0))
	h.must(catalog.AlterTable{Table: "d.plain", Comment: catalog.Some("changed")})
	h.tx.stepWork = 0
	h.finishFailover()
	if n := h.buckets(func(_ catalog.BucketRef, s catalog.BucketState) bool { return election.IsHolder(&s, 0) }); n > 0 {
		t.Errorf("the empty server counts in %d buckets", n)
	}
}

func TestFailover_RepeatedFailuresDoNotStarveBuckets(t *testing.T) {
	h := manyPartitions(t, 3, 60, catalog.StorageSynced)
	h.tx.stepWork = 100
	for range 30 {
		h.must(h.crashed(0))
	}
	if n := h.buckets(func(_ catalog.BucketRef, s catalog.BucketState) bool { return s.Leader == 0 }); n > 0 {
		t.Errorf("%d buckets still have their old leader", n)
	}
}

func TestFailover_AbandonsInSteps(t *testing.T) {
	h := manyPartitions(t, 3, 60, catalog.StorageSynced)
	h.tx.stepWork = 100
	h.expire(0)
	if res := h.must(catalog.UnregisterServer{ID: 0, Abandon: true}); !res.More {
		t.Error("Result.More is false, although the record remains")
	}

	h.finishFailover()
	holds := func(_ catalog.BucketRef, s catalog.BucketState) bool { return election.IsHolder(&s, 0) }
	if n := h.buckets(holds); n > 0 || tree.Has(&h.last.servers, 0) {
		t.Errorf("the abandoned server counts in %d buckets, or is still registered", n)
	}
}

// resigning registers a server again, as one that follows BucketState.Yield.
func (h *history) resigning(id catalog.ServerID) {
	h.t.Helper()
	c := h.restarted(id)
	c.Resigns = true
	h.must(c)
}

// TestFailover_Random runs the real commands against simulated disks, with failovers that take many
// steps. No leader may ever lack an acknowledged row.
func TestFailover_Random(t *testing.T) {
	testkit.Slow(t)
	writes := 0
	for _, seed := range testkit.Seeds(t, 40) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			storage := catalog.Storage(seed % 2)
			w := &disks{
				history: manyPartitions(t, 5, 5, storage), r: rand.New(rand.NewPCG(seed, 1)),
				acked: map[catalog.BucketRef]catalog.LogOffset{}, rows: map[replicaKey]catalog.LogOffset{},
			}
			w.tx.stepWork = 20 + w.r.IntN(60)
			backup := w.last
			for range 400 {
				w.step(storage, &backup)
				w.check()
			}

			for _, n := range w.acked {
				writes += int(n)
			}
		})
	}

	if writes < 500 {
		t.Errorf("only %d rows were acknowledged; the generator covers too little", writes)
	}
}

type replicaKey struct {
	bucket catalog.BucketRef
	server catalog.ServerID
}

// disks tracks how many rows each bucket has acknowledged, and how many each replica has.
type disks struct {
	*history
	r     *rand.Rand
	acked map[catalog.BucketRef]catalog.LogOffset
	rows  map[replicaKey]catalog.LogOffset
}

// serving returns the state of a bucket, and reports whether the feed would let its leader serve.
func (w *disks) serving(ref catalog.BucketRef) (catalog.BucketState, []catalog.ServerID, bool) {
	s, replicas := w.bucket(ref)
	_, _, since := w.last.findPlacement(objectOf(ref))
	return s, replicas, s.Leader != catalog.NoServer && statusSince(w.last, s.Leader, since) <= election.Draining
}

func (w *disks) check() {
	for ref, acked := range w.acked {
		if s, _, ok := w.serving(ref); ok && w.rows[replicaKey{ref, s.Leader}] < acked {
			w.t.Fatalf("the leader of %s has %d of %d rows: %+v", ref, w.rows[replicaKey{ref, s.Leader}], acked, s)
		}
	}
}

// loseRows removes rows from a server, unless it is the last replica with all rows of some bucket.
func (w *disks) loseRows(id catalog.ServerID, all bool) bool {
	for ref, acked := range w.acked {
		if _, replicas := w.bucket(ref); !slices.ContainsFunc(replicas, func(o catalog.ServerID) bool {
			return o != id && w.rows[replicaKey{ref, o}] == acked
		}) {
			return false
		}
	}

	for ref := range w.acked {
		k := replicaKey{ref, id}
		if all {
			w.rows[k] = 0
		} else {
			w.rows[k] /= 2
		}
	}
	return true
}

func (w *disks) step(storage catalog.Storage, backup **State) {
	id := catalog.ServerID(w.r.IntN(5))
	ref := partitionRef(w.history, fmt.Sprint("p", w.r.IntN(5)), 0)
	s, replicas, serving := w.serving(ref)
	live := func(id catalog.ServerID) bool { v, _ := w.last.Server(id); return v.Live }
	switch n := w.r.IntN(100); {
	case n < 3:
		w.expire(id)
	case n < 10 && !live(id), n < 4:
		w.must(w.restarted(id))
	case n < 12:
		if storage == catalog.StorageLocal {
			w.loseRows(id, false)
		}
		w.must(w.crashed(id))
	case n < 14:
		w.expire(id)
		if w.last.Begin().checkCopiesKnown(id) == nil && w.last.soleCopies(id) == 0 && w.loseRows(id, true) {
			w.must(w.wiped(id))
		}
	case n < 15:
		w.try(catalog.ElectLeaders{Reason: catalog.ElectControlledShutdown, Server: catalog.Some(id)})
	case n < 17:
		w.try(catalog.ElectLeaders{Reason: catalog.ElectReplica, Buckets: []catalog.BucketRef{ref}, Server: catalog.Some(id)})
	case n < 21:
		to := ids(0, 1, 2, 3, 4)
		w.r.Shuffle(len(to), func(i, j int) { to[i], to[j] = to[j], to[i] })
		w.try(catalog.Reassign{Moves: []catalog.Move{{Bucket: ref, To: to[:2+w.r.IntN(2)]}}})
	case n < 22:
		w.try(catalog.CancelRebalance{})
	case n < 23 && w.r.IntN(2) == 0:
		*backup = w.last
	case n < 23:
		w.restoreInto(*backup)
	case n < 45:
		w.must(StepFailover{})
	case s.Leader == catalog.NoServer:
		for _, id := range serverlist.Filter(replicas, live) {
			w.must(w.logOf(ref, id, w.rows[replicaKey{ref, id}]))
		}
	case !serving:
	case n < 70:
		isr := serverlist.Filter(replicas, func(id catalog.ServerID) bool {
			if id == s.Leader {
				return true
			}
			return w.last.isAlive(id) && w.r.IntN(5) > 0
		})
		for _, id := range isr {
			w.rows[replicaKey{ref, id}] = w.rows[replicaKey{ref, s.Leader}]
		}
		w.must(syscmd.AdjustISR{Server: s.Leader, Incarnation: w.incarnation(s.Leader), Changes: []syscmd.ISRChange{
			{Bucket: ref, LeaderEpoch: s.LeaderEpoch, BucketEpoch: s.BucketEpoch, ISR: isr, Added: w.leases(isr...)},
		}})
	case len(s.ISR) >= int(s.MinISR) && len(serverlist.Filter(s.ISR, live)) == len(s.ISR):
		w.acked[ref]++
		for _, id := range s.ISR {
			w.rows[replicaKey{ref, id}] = w.acked[ref]
		}
	}

	for k := range w.rows { // a replica that was moved away is deleted
		if _, replicas := w.bucket(k.bucket); !slices.Contains(replicas, k.server) {
			delete(w.rows, k)
		}
	}
}

// BenchmarkFailover expires one server among 100,000 partitions with random placements.
func BenchmarkFailover(b *testing.B) {
	for _, servers := range []int{6, 100} {
		b.Run(fmt.Sprint(servers, " servers"), func(b *testing.B) {
			h := newHistory(b)
			r := rand.New(rand.NewPCG(1, 1))
			for id := range catalog.ServerID(servers) {
				h.servers(id)
			}

			h.orders(4)
			for i := range 100_000 {
				c := catalog.CreatePartitions{
					Table:      "shop.orders",
					Specs:      dt(fmt.Sprint(i)),
					Assignment: make([][]catalog.ServerID, 4),
				}
				for bucket := range c.Assignment {
					for _, id := range r.Perm(servers)[:3] {
						c.Assignment[bucket] = append(c.Assignment[bucket], catalog.ServerID(id))
					}
				}
				h.rev++
				h.tx.Apply(h.rev, h.env, c)
			}

			full := h.tx.Publish()
			var longest time.Duration
			steps := 0
			for b.Loop() {
				tx := full.Begin()
				rev := h.rev
				var cmd catalog.Command = ExpireServers{Servers: []Expiry{lease(h, 0)}}
				for more := true; more; cmd, steps = (StepFailover{}), steps+1 {
					start := time.Now()
					rev++
					tx.Apply(rev, Envelope{Lease: 10_000}, cmd)
					more = tx.Publish().FailingOver()
					longest = max(longest, time.Since(start))
				}
			}

			b.ReportMetric(float64(steps)/float64(b.N), "steps/op")
			b.ReportMetric(float64(longest.Microseconds())/1000, "ms/longest-step")
		})
	}
}

// The number of buckets that only one server has is too low while another server's loss is applied.
func TestFailover_LastCopyWaitsForEarlierLoss(t *testing.T) {
	losses := map[string]func(*history, catalog.ServerID) catalog.Command{
		"wipe": func(h *history, id catalog.ServerID) catalog.Command { return h.wiped(id) },
		"abandon": func(_ *history, id catalog.ServerID) catalog.Command {
			return catalog.UnregisterServer{ID: id, Abandon: true}
		},
	}

	for a, first := range losses {
		for b, second := range losses {
			t.Run(a+" and "+b, func(t *testing.T) {
				h, _ := replicated(t, 3, catalog.StorageSynced)
				h.expire(0, 1, 2)
				h.tx.stepWork = 1 // as if the bucket were behind thousands of others
				h.must(first(h, 1))
				if res, _ := h.try(second(h, 2)); res.Rejection.Code != catalog.ErrGracePeriod {
					t.Fatalf("during the failover, the result is %+v, want GRACE_PERIOD", res)
				}
				h.tx.stepWork = 0
				h.finishFailover()
				if res, _ := h.try(second(h, 2)); res.Rejection.Code != catalog.ErrServerIDInUse && res.LostBuckets != 1 {
					t.Errorf("the last copy was given up, and no loss was reported: %+v", res)
				}
			})
		}
	}
}

// The command names one bucket in each of many unsettled partitions.
func TestFailover_ISRChangeDoesLimitedWork(t *testing.T) {
	h := manyPartitions(t, 3, 0, catalog.StorageSynced)
	c := ordersTable("d.wide", 1024)
	c.Properties = []catalog.Property{replication(3)}
	h.must(c)
	var names []string
	for i := range 64 {
		names = append(names, fmt.Sprint("p", i))
	}

	for batch := range slices.Chunk(names, 16) {
		h.rev++ // skip the harness's checks, which are slow
		h.tx.Apply(h.rev, h.env, catalog.CreatePartitions{Table: "d.wide", Specs: dt(batch...)})
	}

	h.rev++
	h.env.Lease += 10_000
	h.tx.Apply(h.rev, h.env, ExpireServers{Servers: []Expiry{lease(h, 0)}})
	h.last = h.tx.Publish()
	cmd := syscmd.AdjustISR{Server: 1, Incarnation: h.incarnation(1)}
	for p := range h.last.Partitions(h.table("d.wide").ID, "") {
		for i, b := range p.Placement.Buckets() {
			if b.Leader == 1 { // it removes the follower that has stopped fetching
				cmd.Changes = append(cmd.Changes, syscmd.ISRChange{
					Bucket: catalog.BucketRef{
						Table:     p.Table,
						Partition: catalog.Some(p.ID),
						Bucket:    catalog.BucketID(i),
					},
					LeaderEpoch: b.LeaderEpoch,
					BucketEpoch: b.BucketEpoch,
					ISR:         ids(1, 2),
				})
				break
			}
		}
	}

	counts := func(_ catalog.BucketRef, s catalog.BucketState) bool { return slices.Contains(s.ISR, 0) }
	before := h.buckets(counts)
	res, _ := h.tx.Apply(h.rev+1, h.env, cmd)
	h.last = h.tx.Publish()
	if n := before - h.buckets(counts); n > failoverStepWork.Get() {
		t.Errorf("one command failed over %d buckets, but a step examines at most %d replicas",
			n, failoverStepWork.Get())
	}
	if !slices.Contains(res.Buckets, catalog.ErrBusy) {
		t.Errorf("no change was deferred: %v", res.Buckets)
	}
}

// Random commands of every kind must keep the invariants, and leave no bucket unsettled.
func TestFailover_LeavesNoBucketUnsettled(t *testing.T) {
	for seed := range testkit.QuickOrFull[uint64](4, 40) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) { runRandomCommands(t, seed) })
	}
}

func runRandomCommands(t *testing.T, seed uint64) {
	r := rand.New(rand.NewPCG(seed, 2))
	storage := catalog.Storage(seed % 3)
	h := manyPartitions(t, 6, 2, storage)
	for id := range catalog.ServerID(3) {
		h.editServer(id, func(v *catalog.Server) { v.Resigns = true })
	}
	for i, p := range [][]catalog.Property{
		{replication(1)}, {replication(2)}, {replication(5)}, {replication(3), {Key: catalog.PropMinISR, Value: "1"}}, {replication(3), {Key: catalog.PropMinISR, Value: "3"}},
	} {
		h.must(plainTable(fmt.Sprint("d.x", i), 2, p...))
	}

	h.tx.stepWork = []int{0, 30, 80}[r.IntN(3)]
	backups := []*State{h.last}
	some := func() []catalog.ServerID {
		to := ids(0, 1, 2, 3, 4, 5, 6)
		r.Shuffle(len(to), func(i, j int) { to[i], to[j] = to[j], to[i] })
		return to[:1+r.IntN(4)]
	}

	for range 500 {
		var refs []catalog.BucketRef
		h.last.eachBucket(
			func(ref catalog.BucketRef, _ catalog.BucketState, _ []catalog.ServerID) { refs = append(refs, ref) },
		)
		id := catalog.ServerID(r.IntN(7))
		ref := refs[r.IntN(len(refs))]
		s, replicas := h.bucket(ref)
		register := func(c syscmd.RegisterServer) { c.Storage = storage; h.try(c) }
		switch n := r.IntN(100); {
		case n < 6 && tree.Has(&h.last.servers, id):
			h.expire(id)
		case n < 13:
			register(h.restarted(id))
		case n < 17:
			register(h.crashed(id))
		case n < 19:
			register(h.wiped(id))
		case n < 22:
			h.try(catalog.UnregisterServer{ID: id, Abandon: true})
		case n < 24:
			h.try(catalog.ElectLeaders{Reason: catalog.ElectControlledShutdown, Server: catalog.Some(id)})
		case n < 27:
			h.try(
				catalog.ElectLeaders{
					Reason:         catalog.ElectReplica,
					Buckets:        []catalog.BucketRef{ref},
					Server:         catalog.Some(id),
					AcceptDataLoss: r.IntN(2) == 0,
				},
			)
		case n < 30:
			h.try(
				catalog.ElectLeaders{
					Reason:  catalog.ElectPreferred,
					Buckets: refs,
				},
			)
		case n < 38:
			h.try(catalog.Reassign{Moves: []catalog.Move{{Bucket: ref, To: some()}}})
		case n < 40:
			h.try(catalog.CancelRebalance{})
		case n < 42:
			if p, err := h.last.PlanRebalance(0); err == nil && len(p.Moves) > 0 {
				h.try(catalog.StartRebalance{ID: fmt.Sprint(h.rev), Moves: p.Moves, InFlight: 2})
			}
		case n < 46:
			if id, due := h.last.RebalanceDue(0); due {
				h.must(StepRebalance{ID: id})
			}
		case n < 47:
			backups = append(backups, reload(t, h.last))
		case n < 48:
			backup := backups[r.IntN(len(backups))]
			if r.IntN(2) == 0 {
				h.restoreInto(backup)
			} else {
				work := h.tx.stepWork
				h = newClusterAt(t, h.last.Incarnation().Number+1_000)
				h.kept = slices.Repeat(h.kept[:1], 200)
				h.restoreInto(backup)
				h.tx.stepWork = work
			}
		case n < 49:
			if r.IntN(3) == 0 {
				h.try(catalog.DropTable{Table: fmt.Sprint("d.x", r.IntN(5))})
			} else {
				h.env.Lease += 300_000
				h.try(catalog.AlterTable{Table: fmt.Sprint("d.x", r.IntN(5)), Comment: catalog.Some(fmt.Sprint(h.rev))})
			}
		case n < 51:
			h.try(catalog.AlterTable{Table: "d.t", Set: []catalog.Property{replication(1 + r.IntN(4))}})
		case n < 62:
			h.must(StepFailover{})
		case s.Leader == catalog.NoServer:
			for _, id := range serverlist.Filter(replicas, h.last.isAlive) {
				c := h.logOf(ref, id, catalog.LogOffset(r.IntN(3)))
				if r.IntN(6) == 0 {
					c.Logs[0].AssignmentEpoch = s.AssignmentEpoch + 1
					c.Logs[0].Replicas = some()
				}
				h.try(c)
			}
		default:
			isr := serverlist.Filter(replicas, func(id catalog.ServerID) bool {
				if id == s.Leader {
					return true
				}
				return h.last.isAlive(id) && r.IntN(5) > 0
			})
			h.try(syscmd.AdjustISR{Server: s.Leader, Incarnation: h.incarnation(s.Leader), Changes: []syscmd.ISRChange{{
				Bucket: ref, LeaderEpoch: s.LeaderEpoch, BucketEpoch: s.BucketEpoch, ISR: isr, Added: h.leases(isr...),
				Resign: s.Yield || r.IntN(9) == 0,
			}}})
		}

		if h.last.FailingOver() {
			continue
		}

		h.last.eachBucket(func(ref catalog.BucketRef, s catalog.BucketState, replicas []catalog.ServerID) {
			_, _, since := h.last.findPlacement(objectOf(ref))
			e := h.last.elector(ref.Table)
			if int(s.MinISR) > len(replicas) {
				t.Fatalf("%s: %+v %v", ref, s, replicas)
			}
			if e.Shared && s.Leader == catalog.NoServer && len(h.last.standInCandidates()) > 0 {
				t.Fatalf("%s has no leader, although servers %v could stand in", ref, h.last.standInCandidates())
			}
			// A draining leader that had no successor hands over when it repeats its drain request.
			leaderDrains := s.Leader != catalog.NoServer && e.StatusSince(s.Leader, since) == election.Draining
			if e.Shared || leaderDrains {
				return
			}
			if b, changed := e.Settle(catalog.Bucket{BucketState: s, Replicas: replicas}, since); changed {
				t.Fatalf("%s is unsettled: %+v %v would become %+v", ref, s, replicas, b)
			}
		})
	}
}

func statusSince(s *State, id catalog.ServerID, since catalog.Revision) election.Status {
	e := election.Elector{Servers: electionView{s}}
	return e.StatusSince(id, since)
}

// A step decides equal buckets once, but only if their rows have missed the same events.
func TestFailover_EqualBucketsOfDifferentAge(t *testing.T) {
	h := manyPartitions(t, 3, 60, catalog.StorageSynced)
	create := func(name string) {
		h.must(catalog.CreatePartitions{Table: "d.t", Specs: dt(name), Assignment: [][]catalog.ServerID{{0, 1, 2}}})
	}

	create("before")
	h.tx.stepWork = 100
	h.must(h.crashed(0))
	create("after")
	for name, want := range map[string]bool{"before": true, "after": false} {
		if got := h.last.IsUnsettled(partitionRef(h, name, 0).Object()); got != want {
			t.Errorf("IsUnsettled(%s) = %t, want %t", name, got, want)
		}
	}

	h.tx.stepWork = 0
	h.finishFailover()
	h.wantLeader(partitionRef(h, "before", 0), 1)
	h.wantLeader(partitionRef(h, "after", 0), 0)
}

func TestFailover_DecidesEqualBucketsOnce(t *testing.T) {
	const buckets = 1024
	h, _ := replicated(t, 3, catalog.StorageSynced)
	h.must(catalog.CreateTable{
		Table: "d.wide", Columns: []catalog.NewColumn{{Name: "a", Type: "INT"}}, Buckets: catalog.Some[int32](buckets),
		ReplicationFactor: 3,
	})

	expire := ExpireServers{Servers: []Expiry{lease(h, 0)}}
	allocs := testing.AllocsPerRun(1, func() { h.last.Begin().Apply(h.rev+1, Envelope{Lease: 1 << 20}, expire) })
	if allocs > buckets/4 {
		t.Errorf("the failover of %d buckets takes %.0f allocations, want at most %d", buckets, allocs, buckets/4)
	}
}
