package state

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/election"
	"github.com/stavedb/stave/catalog/internal/serverlist"
	"github.com/stavedb/stave/catalog/internal/tree"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/testgoals"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// TestRebalance_Model applies random placement commands and compares the buckets before and after
// each one. It checks that:
//
//   - the invariants hold, and every leader is alive;
//   - only AdjustISR adds to the complete replicas, and at least one of them remains;
//   - only rebalance plans change replicas, and a server must delete a replica that is moved away;
//   - data is abandoned only if all of its copies were on unregistered servers.
func TestRebalance_Model(t *testing.T) {
	testkit.Slow(t)
	started, finished := 0, 0
	for _, seed := range testkit.Seeds(t, 30) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			m := &placementModel{
				history: newPlacedHistory(t, 6, fmt.Sprint(2+seed%2), 3), r: rand.New(rand.NewPCG(seed, 1)),
				pendingDeletions: map[catalog.BucketRef]map[catalog.ServerID]bool{},
			}
			m.must(plainTable("d.plain", 4, replication(3)))
			m.must(catalog.CreatePartitions{Table: "d.t", Specs: dt("a", "b", "c")})
			for range 400 {
				m.step(m.command())
			}
			started += m.started
			finished += m.finished
		})
	}

	if started < 100 || finished < 50 {
		t.Errorf("only %d moves started and %d finished; the generator covers too little", started, finished)
	}
}

type placementModel struct {
	*history
	r                 *rand.Rand
	pendingDeletions  map[catalog.BucketRef]map[catalog.ServerID]bool // replicas to be deleted
	started, finished int
}

func (m *placementModel) some() (list []catalog.BucketRef) {
	m.last.eachBucket(
		func(ref catalog.BucketRef, _ catalog.BucketState, _ []catalog.ServerID) { list = append(list, ref) },
	)
	return list
}

func (m *placementModel) server() catalog.ServerID { return catalog.ServerID(m.r.IntN(6)) }

func (m *placementModel) to() (out []catalog.ServerID) {
	for range 1 + m.r.IntN(3) {
		if id := m.server(); !slices.Contains(out, id) {
			out = append(out, id)
		}
	}
	return out
}

func (m *placementModel) command() catalog.Command {
	refs := m.some()
	id := m.server()
	v, _ := m.last.Server(id)
	switch m.r.IntN(16) {
	case 0:
		return m.restarted(id)
	case 1:
		if v == nil {
			break
		}
		if m.r.IntN(3) > 0 {
			return RenewLeases{Leases: []catalog.Lease{{ID: id, Incarnation: v.Incarnation}}}
		}
		m.env.Lease += 10_000
		return ExpireServers{Servers: []Expiry{{id, v.Incarnation, v.RenewRevision}}}
	case 2:
		return catalog.TagServer{IDs: ids(id), Tag: catalog.ServerTag(1 + m.r.IntN(2)), Remove: m.r.IntN(3) > 0}
	case 3:
		return catalog.ElectLeaders{Reason: catalog.ElectControlledShutdown, Server: catalog.Some(id)}
	case 4:
		return catalog.UnregisterServer{ID: id, Abandon: m.r.IntN(2) == 0}
	case 5:
		specs := dt([]string{"a", "b", "c"}[m.r.IntN(3)])
		if m.r.IntN(4) == 0 {
			return catalog.DropPartitions{Table: "d.t", Specs: specs, IfExists: true}
		}
		return catalog.CreatePartitions{Table: "d.t", Specs: specs, IfNotExists: true}
	case 6, 7:
		if p, err := m.last.PlanRebalance(1 + m.r.IntN(6)); err == nil && len(p.Moves) > 0 {
			return catalog.StartRebalance{ID: fmt.Sprint("r", m.rev), Moves: p.Moves, InFlight: uint32(m.r.IntN(3))}
		}
		return catalog.Reassign{Moves: []catalog.Move{{Bucket: refs[m.r.IntN(len(refs))], To: m.to()}}}
	case 8:
		moves := []catalog.Move{
			{Bucket: refs[m.r.IntN(len(refs))], To: m.to()},
			{Bucket: refs[m.r.IntN(len(refs))], To: m.to()},
		}
		return catalog.Reassign{Moves: moves}
	case 9:
		if m.r.IntN(3) == 0 {
			return catalog.CancelRebalance{}
		}
	case 10:
		return m.ack()
	}

	if id, due := m.last.RebalanceDue(0); due && m.r.IntN(2) == 0 {
		return StepRebalance{ID: id}
	}
	if r := m.last.runningRebalance(); r != nil && m.r.IntN(4) > 0 {
		refs = nil
		for _, mv := range r.Moves {
			refs = append(refs, mv.Bucket)
		}
	}
	return m.report(refs[m.r.IntN(len(refs))])
}

// report returns a valid AdjustISR from the leader of a bucket. The new ISR contains the leader and
// some other replicas, which need not be live.
func (m *placementModel) report(ref catalog.BucketRef) catalog.Command {
	s, replicas, _ := m.last.Bucket(ref)
	isr := []catalog.ServerID{s.Leader}
	for _, id := range replicas {
		if id == s.Leader || m.r.IntN(4) == 0 {
			continue
		}
		v, ok := m.last.Server(id)
		live := ok && v.Live
		if live || m.r.IntN(9) == 0 {
			isr = append(isr, id)
		}
	}

	c := syscmd.AdjustISR{Server: s.Leader, Changes: []syscmd.ISRChange{
		{Bucket: ref, LeaderEpoch: s.LeaderEpoch, BucketEpoch: s.BucketEpoch, ISR: isr, Added: m.leases(isr...)},
	}}
	if v, ok := m.last.Server(s.Leader); ok {
		c.Incarnation = v.Incarnation
	}
	return c
}

func (m *placementModel) ack() catalog.Command {
	c := syscmd.AckDeletion{Server: m.server()}
	if v, ok := m.last.Server(c.Server); ok {
		c.Incarnation = v.Incarnation
	}
	for d := range m.last.DroppedBuckets() {
		c.Objects = append(c.Objects, syscmd.DeletionAck{Table: d.Table, Partition: d.Partition, Bucket: d.Bucket})
	}
	for d := range m.last.DroppedPartitions(0) {
		c.Objects = append(c.Objects, syscmd.DeletionAck{Table: d.Table, Partition: d.Partition})
	}
	return c
}

func (m *placementModel) step(cmd catalog.Command) {
	t := m.t
	t.Helper()
	before := m.last
	var copying []catalog.Move
	if r := before.runningRebalance(); r != nil {
		for _, mv := range r.Moves {
			if before.Phase(mv) == catalog.MoveCopying {
				copying = append(copying, mv)
			}
		}
	}

	res, _ := m.try(cmd)
	fail := func(ref catalog.BucketRef, format string, args ...any) {
		t.Helper()
		t.Fatalf("%s after %s %+v (%v): %s", ref, cmd.Kind(), cmd, res.Err(), fmt.Sprintf(format, args...))
	}
	now := map[catalog.BucketRef]bool{}
	m.last.eachBucket(func(ref catalog.BucketRef, _ catalog.BucketState, replicas []catalog.ServerID) {
		now[ref] = true
		s, _, _ := m.last.Bucket(ref)
		if v, ok := m.last.Server(s.Leader); s.Leader != catalog.NoServer && (!ok || !v.Live) {
			fail(ref, "its leader %d is dead", s.Leader)
		}
		old, had, ok := before.Bucket(ref)
		if !ok {
			return
		}
		m.compare(cmd, old, s, had, replicas, func(format string, args ...any) { fail(ref, format, args...) })
		m.trackDeletions(ref, had, replicas)
	})

	for ref := range m.pendingDeletions {
		if !now[ref] {
			delete(m.pendingDeletions, ref)
		}
	}

	m.clearDeletion(cmd, res)
	for ref, pendingDeletions := range m.pendingDeletions {
		got := m.toDelete(ref)
		if len(got) != len(pendingDeletions) || slices.ContainsFunc(got, func(id catalog.ServerID) bool {
			return !pendingDeletions[id]
		}) {
			fail(ref, "servers %v have replicas to delete, want %v", got, pendingDeletions)
		}
	}

	for _, mv := range copying {
		if m.last.Phase(mv) == catalog.MoveDone {
			m.finished++
		}
	}
}

// compare checks the state of a bucket against its previous state.
func (m *placementModel) compare(
	cmd catalog.Command,
	old, s catalog.BucketState,
	had, replicas []catalog.ServerID,
	fail func(string, ...any),
) {
	synced := slices.Concat(old.ISR, old.Eligible)
	if c, ok := cmd.(syscmd.AdjustISR); ok {
		synced = slices.Concat(synced, c.Changes[0].ISR)
	}

	complete := slices.Concat(s.ISR, s.Eligible)
	kept := serverlist.Filter(complete, func(id catalog.ServerID) bool { return slices.Contains(synced, id) })
	_, unregistered := cmd.(catalog.UnregisterServer)
	abandonedNow := unregistered && !slices.ContainsFunc(synced, m.last.hasServer)
	abandonedEarlier := len(old.Suspect) > 0 && election.CountHolders(&old) == len(old.Suspect)
	abandoned := abandonedNow || abandonedEarlier
	switch {
	case s.LeaderEpoch < old.LeaderEpoch || s.BucketEpoch < old.BucketEpoch:
		fail("an epoch decreased: %+v, was %+v", s, old)
	case s.Leader != old.Leader && old.Ready && s.LeaderEpoch == old.LeaderEpoch:
		fail("leader changed within an epoch: %+v, was %+v", s, old)
	case old.Ready && len(kept) == 0 && !abandoned:
		fail("no complete replica remains: %+v, was %+v", s, old)
	case old.Ready && len(kept) < len(complete) && !abandoned:
		fail("a replica became complete without AdjustISR: %+v, was %+v", s, old)
	case slices.Equal(had, replicas):
		return
	}

	if len(replicas) > len(had) {
		m.started++
	}

	switch cmd.(type) {
	case catalog.Reassign, catalog.StartRebalance, StepRebalance, catalog.CancelRebalance, syscmd.AdjustISR:
	default:
		fail("replicas changed unexpectedly from %v to %v", had, replicas)
	}
}

// trackDeletions records which servers lost or gained a replica.
func (m *placementModel) trackDeletions(ref catalog.BucketRef, had, replicas []catalog.ServerID) {
	for _, id := range had {
		if !slices.Contains(replicas, id) && tree.Has(&m.last.servers, id) {
			if m.pendingDeletions[ref] == nil {
				m.pendingDeletions[ref] = map[catalog.ServerID]bool{}
			}
			m.pendingDeletions[ref][id] = true
		}
	}
	for _, id := range replicas {
		delete(m.pendingDeletions[ref], id)
	}
}

// clearDeletion clears a pending deletion if the command acknowledged the deletion or
// unregistered the server.
func (m *placementModel) clearDeletion(cmd catalog.Command, res catalog.Result) {
	if res.Rejection.Code != catalog.Done {
		return
	}

	switch c := cmd.(type) {
	case syscmd.AckDeletion:
		for _, o := range c.Objects {
			delete(m.pendingDeletions[catalog.BucketRef{Table: o.Table, Partition: o.Partition, Bucket: o.Bucket.V}], c.Server)
		}
	case catalog.UnregisterServer:
		for _, pendingDeletions := range m.pendingDeletions {
			delete(pendingDeletions, c.ID)
		}
	}
}

func newGoalOracle(s *State) *testgoals.Oracle {
	var tables []testgoals.Table
	for t := range s.TablesByID() {
		tables = append(tables, testgoals.Table{Table: t, Partitions: slices.Collect(s.Partitions(t.ID, ""))})
	}
	return testgoals.New(slices.Collect(s.Servers()), tables)
}

// expectedViolations is the oracle's counterpart of describeViolations.
func expectedViolations(s *State) (out []string) {
	for i, v := range newGoalOracle(s).Violations() {
		switch goal := Goal(i); {
		case v.Buckets == 0:
		case goal == GoalEvenTotal:
			out = append(out, "even-total 0 []")
		case goal == GoalEvenTable:
			out = append(out, fmt.Sprint("even-table 0 ", v.Tables))
		default:
			out = append(out, fmt.Sprint(goal, " ", v.Buckets, " ", v.Tables))
		}
	}
	return out
}

// In random clusters, the reported violations agree with the oracle, a plan adds or removes replicas
// exactly if there are violations, and the plans end them all.
func TestGoals_PlannerConvergesAndHealthAgrees(t *testing.T) {
	testkit.Slow(t)
	for _, seed := range testkit.Seeds(t, 100) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			r := rand.New(rand.NewPCG(seed, 4))
			h := randomCluster(t, r)
			limit := []int{0, 0, 10}[r.IntN(3)]
			for plans := 0; planOnce(t, h, limit); plans++ {
				if limit == 0 && plans > 0 {
					t.Fatal("the first plan was not limited, but left a violation")
				}
				if plans > 100 {
					t.Fatalf("%d plans left the violations %q", plans, describeViolations(h.last))
				}
			}
		})
	}
}

// planOnce compares the violations with the oracle and a plan. If there are any, it executes the plan
// and returns true.
func planOnce(t *testing.T, h *history, limit int) bool {
	want := expectedViolations(h.last)
	h.wantViolations("compared with the oracle", want...)
	p, err := h.last.PlanRebalance(limit)
	if errors.Is(err, catalog.ErrInvalidReplicationFactor) && len(want) == 0 {
		return false // no server can take the replicas of a retired one
	}
	if err != nil {
		t.Fatal(err)
	}

	changesServers := slices.ContainsFunc(p.Moves, func(m catalog.Move) bool {
		b, _ := h.bucket(m.Bucket)
		return b.Leader != catalog.NoServer && len(addedReplicas(&m))+len(removedReplicas(&m)) > 0
	})
	if !p.More && changesServers != (len(want) > 0) {
		t.Fatalf("the violations are %q, but the plan is %v", want, p.Moves)
	}
	if len(want) == 0 {
		return false
	}

	// Only the move of a replica off a retired server may wait for another server. The operator must then act.
	oracle := newGoalOracle(h.last)
	for _, m := range p.Moves {
		evacuates := slices.ContainsFunc(removedReplicas(&m), oracle.IsRetired)
		mayWait := h.last.MoveProblem(m) != "" || slices.ContainsFunc(m.To, oracle.IsAway)
		if evacuates && mayWait {
			return false
		}
	}

	h.executePlan(p)
	return true
}

// randomCluster returns a cluster whose tables were placed before some of its servers were added, tagged,
// drained or lost.
func randomCluster(t *testing.T, r *rand.Rand) *history {
	layouts := []string{"-", "ab", "abc", "aaabc", "abcde", "aabbc-"}
	names := layouts[r.IntN(len(layouts))]
	racks := make([]byte, 3+r.IntN(7))
	for i := range racks {
		racks[i] = names[r.IntN(len(names))]
	}

	early := 3 + r.IntN(len(racks)-2)
	h := rackedHistory(t, string(racks[:early]))
	for i := range 1 + r.IntN(6) {
		addRandomTable(h, r, fmt.Sprint("d.t", i), early)
	}
	for id := early; id < len(racks); id++ {
		h.registerOnRack(id, string(racks[id:id+1]))
	}

	for _, i := range r.Perm(len(racks))[:r.IntN(3)] {
		id := catalog.ServerID(i)
		switch r.IntN(5) {
		case 0:
			h.must(catalog.TagServer{IDs: ids(id), Tag: catalog.PermanentOffline})
		case 1:
			h.must(catalog.TagServer{IDs: ids(id), Tag: catalog.TemporaryOffline})
		case 2:
			h.must(catalog.ElectLeaders{Reason: catalog.ElectControlledShutdown, Server: catalog.Some(id)})
		default:
			h.expireNow(id)
		}
	}
	return h
}

func addRandomTable(h *history, r *rand.Rand, path string, servers int) {
	buckets := 1 + r.IntN(12)
	factor := 1 + r.IntN(min(4, servers))
	if r.IntN(3) == 0 {
		h.must(plainTable(path, int32(buckets), replication(factor)))
	} else {
		h.dailyTable(path, buckets, factor)
		for day := range r.IntN(4) {
			c := catalog.CreatePartitions{Table: path, Specs: dt(fmt.Sprint(day))}
			if r.IntN(3) == 0 {
				c.Assignment = randomAssignment(r, buckets, factor, servers)
			}
			h.must(c)
		}
	}

	if r.IntN(4) == 0 {
		h.setFactor(path, 1+r.IntN(5))
	}
}

func randomAssignment(r *rand.Rand, buckets, factor, servers int) [][]catalog.ServerID {
	lists := make([][]catalog.ServerID, buckets)
	for i := range lists {
		for _, id := range r.Perm(servers)[:factor] {
			lists[i] = append(lists[i], catalog.ServerID(id))
		}
	}
	return lists
}
