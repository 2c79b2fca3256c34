package state

import (
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/internal/base/knob"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// setStepBytes changes the work of a step until the test ends. The test must not be parallel.
func setStepBytes(t *testing.T, work int64) {
	saved := stepBytes
	t.Cleanup(func() { stepBytes = saved })
	stepBytes = knob.New("state.stepBytes", work, 1)
}

// Each step of a purge repeats the search for its first object. That search must not use up the step.
func TestBudget_SearchDoesNotShortenPurge(t *testing.T) {
	const (
		skipped = 300
		purged  = 20
	)
	names := func(n int) (out []string) {
		for i := range n {
			out = append(out, fmt.Sprint("p", i))
		}
		return out
	}
	expire := func(h *history, path string, n int) {
		h.create(path, names(n)...)
		table := h.table(path)
		cmd := ExpirePartitions{Table: table.ID, Revision: table.Revision}
		for _, name := range names(n) {
			cmd.Expired = append(cmd.Expired, h.partition(path, name).ID)
		}
		h.must(cmd)
	}

	for name, addSkipped := range map[string]func(h *history){
		"nothing": func(*history) {},
		"tables": func(h *history) {
			h.quickly(skipped, func(i int) catalog.Command { return ordersTable(fmt.Sprint("d.a", i), 1) })
		},
		"spared drop records": func(h *history) {
			h.create("d.t", names(skipped)...)
			h.must(catalog.DropPartitions{Table: "d.t", Specs: dt(names(skipped)...)})
		},
		"partitions that await the lake": func(h *history) {
			h.must(historicalTable("d.a", 1, "false"))
			expire(h, "d.a", skipped)
		},
	} {
		t.Run(name, func(t *testing.T) {
			h := newPlacedHistory(t, 1, "1", 1)
			h.must(ordersTable("d.z", 1))
			expire(h, "d.z", purged)
			purge := catalog.Purge{Database: "d", Through: h.rev}
			addSkipped(h)

			// At the standard size, it takes 65,536 skipped rows.
			setStepBytes(t, skipped*readRowWork)

			steps := 1
			for h.must(purge).More {
				steps++
			}
			wantEqual(t, "partitions left", h.last.PartitionCount(h.table("d.z").ID), 0)
			if limit := purged / 4; steps > limit {
				t.Errorf("the purge of %d partitions took %d steps, want at most %d", purged, steps, limit)
			}
		})
	}
}

// A command has the same result and effect, however many results its envelope acknowledges.
func TestBudget_AcknowledgmentsDoNotChangeCommand(t *testing.T) {
	for name, prepare := range map[string]func(h *history) catalog.Command{
		"drop a database with tables": func(*history) catalog.Command { return catalog.DropDatabase{Name: "d"} },
		"cascade": func(*history) catalog.Command {
			return catalog.DropDatabase{Name: "d", Cascade: true}
		},
		"drop a table": func(*history) catalog.Command { return catalog.DropTable{Table: "d.t"} },
		"drop partitions": func(*history) catalog.Command {
			return catalog.DropPartitions{Table: "d.t", Specs: dt("a", "b")}
		},
		"assign": func(*history) catalog.Command { return syscmd.AssignPending{} },
		"elect": func(h *history) catalog.Command {
			return catalog.ElectLeaders{Buckets: []catalog.BucketRef{partitionRef(h, "a", 0)}}
		},
		"elect a replica during a failover": func(h *history) catalog.Command {
			ref := partitionRef(h, "a", 0)
			_, replicas, _ := h.last.Bucket(ref)
			h.tx.stepWork = 1
			h.expire(replicas[0])
			return catalog.ElectLeaders{
				Reason: catalog.ElectReplica, Server: catalog.Some(replicas[2]), Buckets: []catalog.BucketRef{ref},
			}
		},
		"reassign": func(h *history) catalog.Command {
			return catalog.Reassign{Moves: []catalog.Move{
				{Bucket: partitionRef(h, "a", 0), To: ids(0, 1, 3)}, {Bucket: partitionRef(h, "b", 0), To: ids(0, 1, 3)},
			}}
		},
	} {
		t.Run(name, func(t *testing.T) {
			h := newPlacedHistory(t, 0, "3", 3)
			h.must(plainTable("d.unassigned", 1))
			h.servers(0, 1, 2)
			h.create("d.t", "a", "b")
			h.servers(3)
			cmd := prepare(h)

			const results = 3
			client, _ := h.tx.state.Client(h.client())
			client = h.tx.touch(client, Envelope{})
			large := catalog.Result{Partitions: make([]catalog.IDRange, maxAtomicWork/16/results)}
			for i := range uint64(results) {
				h.tx.storeResult(client, i+1, large)
			}
			start := h.tx.Publish()

			run := func(earlierAck uint64) (catalog.Result, *State) {
				tx := start.Begin()
				tx.Apply(h.rev+1, Envelope{Client: client.ID, Sequence: results, Ack: earlierAck}, syscmd.CancelWrite{})
				res, _ := tx.Apply(h.rev+2, Envelope{Client: client.ID, Sequence: results + 1, Ack: results}, cmd)
				return res, tx.Publish()
			}
			want, wantState := run(results)
			got, gotState := run(0)

			if diff := cmp.Diff(want, got); diff != "" {
				t.Errorf("result: -without acknowledgments +with\n%s", diff)
			}
			if err := gotState.Check(); err != nil || gotState.Hash() != wantState.Hash() {
				t.Errorf("the acknowledgments changed the command's effect; check: %v", err)
			}
		})
	}
}

// Partitions that cannot be placed must not use up every step.
func TestBudget_AssignmentPassesUnplaceablePartitions(t *testing.T) {
	setStepBytes(t, 1)

	h := newPlacedHistory(t, 0, "1", 8)
	h.create("d.t", "wide1", "wide2")
	h.must(catalog.RescaleTable{Table: "d.t", Buckets: 1})
	h.create("d.t", "narrow")
	h.must(ordersTable("d.u", 1))
	h.create("d.u", "narrow")
	h.must(catalog.SetLimits{Limits: catalog.Limits{Replicas: 4}})
	h.servers(0)

	h.finishJobs()
	if n := h.last.Counts().Unassigned; n != 2 {
		t.Errorf("%d partitions are unassigned, want only the 2 wide ones", n)
	}
}

// A row that exceeds a step is written once for all of its ends, not once for each.
func TestBudget_EndsOfLargePartitionShareOneWrite(t *testing.T) {
	setStepBytes(t, 1)

	h := newPlacedHistory(t, 1, "1", 2)
	h.create("d.t", "p", "q")
	table := h.table("d.t")
	report := syscmd.ReportSealed{Server: 0, Incarnation: h.incarnation(0)}
	for _, name := range []string{"p", "q"} {
		expired := []catalog.PartitionID{h.partition("d.t", name).ID}
		h.must(ExpirePartitions{Table: table.ID, Revision: table.Revision, Expired: expired})
		seal := h.partition("d.t", name).Seal()
		report.Buckets = append(report.Buckets,
			syscmd.SealedEnd{Bucket: partitionRef(h, name, 0), Seal: seal},
			syscmd.SealedEnd{Bucket: partitionRef(h, name, 1), Seal: seal})
	}

	want := []catalog.Code{catalog.Done, catalog.Done, catalog.ErrBusy, catalog.ErrBusy}
	if got := h.must(report).Buckets; !slices.Equal(got, want) {
		t.Errorf("codes = %v, want %v", got, want)
	}
}

// A report that changes nothing can still read many wide placements.
func TestBudget_RemovalsThatAreOnlyRead(t *testing.T) {
	h, refs := widePartitions(t, 1)
	tx := h.last.Begin()
	deleted := slices.Repeat([]catalog.ObjectRef{refs[0].Object()}, catalog.MaxBucketChanges)
	res, _ := tx.Apply(h.rev+1, h.env, h.removalReport(nil, deleted...))
	testkit.NoError(t, res.Err())

	if limit := 2 * stepBytes.Get(); tx.Work() > limit {
		t.Errorf("the work is %d, want at most %d", tx.Work(), limit)
	}
	wantEqual(t, "codes", len(res.Buckets), len(deleted))
	wantEqual(t, "first code", res.Buckets[0], catalog.Done)
	wantEqual(t, "last code", res.Buckets[len(deleted)-1], catalog.ErrBusy)
}

// However small the step is, it has room for the first record.
func TestBudget_RemovalsMakeProgress(t *testing.T) {
	h, commit := recovered(t, newResharding(t, true, 3))
	setStepBytes(t, 1)

	res := h.must(h.removalReport([]catalog.Replacement{commit, commit}, commit.Source))
	wantEqual(t, "codes", res.Buckets, []catalog.Code{catalog.Done, catalog.ErrBusy, catalog.ErrBusy})
	wantEqual(t, "undecided reshards", len(h.last.UndecidedReshards()), 1)
}

// nextJobStep returns a command that a leader would propose to continue a long job, or nil.
func nextJobStep(s *State) catalog.Command {
	if s.FailingOver() {
		return StepFailover{}
	}
	if s.Sweeping() {
		return SweepDropped{Max: 4096}
	}
	if from := s.Assignable(); from.Set {
		return syscmd.AssignPending{From: from}
	}
	if id, due := s.RebalanceDue(s.cluster.Lease); due {
		return StepRebalance{ID: id}
	}
	if due := s.ExpiredClients(s.cluster.Lease, 100); len(due) > 0 {
		return ExpireClients{Clients: due}
	}
	if _, due := s.ExpiredZnode(s.cluster.Clocks, 0); due {
		return ExpireZnodes{}
	}
	if from := s.Forgettable(s.cluster.Wall); from.Set {
		return SweepDropped{Max: 4096, Before: s.cluster.Wall, From: from}
	}
	return nil
}

// finishJobs runs all long jobs to their end, and checks that every step makes progress.
func (h *history) finishJobs() {
	h.t.Helper()
	for cmd := nextJobStep(h.last); cmd != nil; cmd = nextJobStep(h.last) {
		before := h.last.hash
		h.must(cmd)
		if h.last.hash == before {
			h.t.Fatalf("%s %+v made no progress", cmd.Kind(), cmd)
		}
	}
}

// The same commands have the same results under any knobs and, once the jobs that they started have
// finished, leave the same rows. Only revisions differ, because the number of steps does.
func TestBudget_KnobsDoNotChangeOutcomes(t *testing.T) {
	for seed := range testkit.QuickOrFull[uint64](8, 40) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			want := recordOutcomes(t, seed)

			setting := knob.Shrink(seed)
			defer setting.Restore()
			got := recordOutcomes(t, seed)

			for i := range want {
				if !slices.Equal(want[i], got[i]) {
					t.Fatalf("command %d, %s, with\n%s\n-standard +shrunken\n%s", i, want[i][0], setting, cmp.Diff(want[i], got[i]))
				}
			}
		})
	}
}

// recordOutcomes returns a description of each command, its result, and the rows after it.
func recordOutcomes(t *testing.T, seed uint64) (outcomes [][]string) {
	const revisionsPerCommand = 1000
	h := newHistory(t)
	client := h.client()
	generator := &modelRun{m: newModel(), tx: h.tx, rnd: rand.New(rand.NewPCG(seed, 0))}
	generator.m.leads = generator.leads
	generator.m.nextTable = 8
	generator.m.nextPart = 30
	for _, cmd := range modelPrelude() {
		h.try(cmd)
		h.try(syscmd.ImportBatch{Import: catalog.ImportID{Revision: 1}, Last: true})
	}

	for sequence := uint64(1); sequence <= 120; sequence++ {
		h.rev = catalog.Revision(sequence * revisionsPerCommand)
		h.env.Lease += 1000
		h.env.Wall += 1000
		cmd := randomJobCommand(h, generator)
		res, _ := h.as(client, sequence, (sequence-1)/4*4).try(cmd)

		h.as(0, 0, 0)
		h.resendRemainder(cmd, &res)
		h.finishJobs()
		outcomes = append(outcomes, append([]string{fmt.Sprintf("%T%+[1]v: %+v", cmd, res)}, describeRows(h.last)...))
	}
	return outcomes
}

// resendRemainder sends the parts of a command that were postponed until its sender repeats them.
func (h *history) resendRemainder(cmd catalog.Command, res *catalog.Result) {
	switch c := cmd.(type) {
	case syscmd.ImportBatch:
		for res.More {
			res.More = h.must(syscmd.ImportBatch{Import: c.Import, Last: true}).More
		}
	case ExpireServers:
		for h.must(c).Changed {
			continue
		}
	case catalog.ElectLeaders:
		for i, code := range res.Buckets {
			if code == catalog.ErrBusy {
				res.Buckets[i] = h.must(catalog.ElectLeaders{Reason: c.Reason, Buckets: c.Buckets[i : i+1]}).Buckets[0]
			}
		}
	}
	res.More = false
}

// randomJobCommand returns a command of the model test, or one that starts a job that the model lacks.
func randomJobCommand(h *history, r *modelRun) catalog.Command {
	var buckets []catalog.BucketRef
	var moves []catalog.Move
	h.last.eachBucket(func(ref catalog.BucketRef, _ catalog.BucketState, replicas []catalog.ServerID) {
		if r.between(0, 4) > 0 {
			return
		}
		buckets = append(buckets, ref)

		// The job of a blocked move does not finish, so the runs could not be compared.
		move := catalog.Move{Bucket: ref, From: replicas, To: ids(0, 1)}
		canAdvance := len(addedReplicas(&move)) > 0 || h.last.canFinish(move)
		if canAdvance && h.last.obstacle(move, h.env.Lease).why == "" {
			moves = append(moves, move)
		}
	})

	switch r.between(0, 19) {
	case 0, 1, 2:
		return h.restarted(catalog.ServerID(r.between(0, 2)))
	case 3:
		return ExpireServers{Servers: h.last.ExpiredServers(h.env.Lease, 1)}
	case 4:
		return catalog.UnregisterServer{ID: catalog.ServerID(r.between(0, 2)), Abandon: true}
	case 5:
		return catalog.Reassign{Moves: moves}
	case 6:
		return catalog.CancelRebalance{}
	case 7:
		return catalog.ElectLeaders{Reason: catalog.ElectPreferred, Buckets: buckets}
	case 8:
		session := h.attach(0)
		for range 3 {
			session.must(createOp("/e", znode.ModeEphemeralSequential))
		}
		return syscmd.UnregisterClient{ID: session.id}
	}

	for {
		cmd := r.command()
		if _, endsSender := cmd.(syscmd.UnregisterClient); !endsSender {
			return cmd
		}
	}
}

// describeRows describes all rows, without the revisions at which they were last written.
func describeRows(s *State) (rows []string) {
	for o := range s.Rows() {
		row := reflect.New(reflect.TypeOf(o).Elem())
		row.Elem().Set(reflect.ValueOf(o).Elem())
		for _, name := range []string{"Revision", "Pzxid"} {
			if field := row.Elem().FieldByName(name); field.IsValid() {
				field.SetZero()
			}
		}
		if d, ok := row.Interface().(*catalog.DroppedObject); ok && d.Rows != nil {
			d.Rows = withoutRevisions(*d.Rows)
		}
		rows = append(rows, fmt.Sprintf("%s %x", o.Object(), new(hasher).row(row.Interface().(catalog.Object))))
	}
	return rows
}

func withoutRevisions(rows catalog.DroppedRows) *catalog.DroppedRows {
	if rows.Table != nil {
		rows.Table = new(*rows.Table)
		rows.Table.Revision = 0
	}
	if rows.Partition != nil {
		rows.Partition = new(*rows.Partition)
		rows.Partition.Revision = 0
	}
	return &rows
}
