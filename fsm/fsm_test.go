package fsm

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"github.com/hashicorp/raft"
	"pgregory.net/rapid"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/base/opcode"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/snapshots"
)

// recorder is a publisher that records all calls.
type recorder struct {
	revs   []catalog.Revision
	events []*catalog.Event
	resets []catalog.Revision
}

func (r *recorder) Publish(rev catalog.Revision, events []*catalog.Event) {
	r.revs = append(r.revs, rev)
	r.events = append(r.events, events...)
}

func (r *recorder) Reset(_ catalog.Incarnation, rev catalog.Revision, events []*catalog.Event, _ *snapshots.Summary) {
	r.resets = append(r.resets, rev)
	r.events = events
}

func (r *recorder) Tail(maxEvents, _ int) []*catalog.Event {
	return r.events[max(0, len(r.events)-maxEvents):]
}

func (*recorder) Summarizer(int) func() *snapshots.Summary {
	return func() *snapshots.Summary { return nil }
}

// workload returns log entries with commands of many kinds, some of which are rejected.
func workload(t testing.TB, n int, seed uint64) []*raft.Log {
	t.Helper()
	fd := &feed{t: t}
	cmds := []catalog.Command{
		state.ActivateIncarnation{ClusterID: "c", Incarnation: catalog.Incarnation{Number: 1, Random: 2}, Level: 1},
		state.NewTerm{Term: 1, Leader: "n1"},
		syscmd.RegisterClient{Name: "w"},
		catalog.CreateDatabase{Name: "shop", Properties: []catalog.Property{{Key: "b", Value: "1"}, {Key: "a", Value: "2"}}},
		catalog.CreateTable{
			Table: "shop.orders", Columns: []catalog.NewColumn{{Name: "a", Type: "INT"}, {Name: "dt", Type: "STRING"}},
			PrimaryKey: []string{"a", "dt"}, PartitionKeys: []string{"dt"}, Buckets: catalog.Some[int32](2),
		},
	}

	var logs []*raft.Log
	for _, c := range cmds {
		logs = append(logs, fd.log(state.Envelope{Wall: 1000}, c))
	}

	rnd := rand.New(rand.NewPCG(seed, 0))
	seq := uint64(0)
	for len(logs) < n {
		x := rnd.Uint64() >> 3
		env := state.Envelope{Wall: catalog.Millis(1000 + len(logs)), Lease: catalog.Millis(len(logs)), Actor: "w"}
		if x%3 > 0 {
			seq++
			env.Client = 1
			env.Sequence = seq
			env.Ack = max(seq, 5) - 5
		}

		var cmd catalog.Command
		switch x / 3 % 9 {
		case 0, 1:
			cmd = catalog.CreatePartitions{Table: "shop.orders", Specs: spec(fmt.Sprint("p", x%50)), IfNotExists: x%2 == 0}
		case 2:
			cmd = catalog.RescaleTable{Table: "shop.orders", Buckets: int32(1 + x%7)}
		case 3:
			cmd = catalog.DropPartitions{Table: "shop.orders", Specs: spec(fmt.Sprint("p", x%50)), IfExists: true}
		case 4:
			cmd = catalog.PutKV{Key: fmt.Sprint("k", x%20), Value: []byte{byte(x)}}
		case 5:
			cmd = catalog.AllocateIDs{Counter: fmt.Sprint("c", x%3), Count: 1 + x%5}
		case 6:
			cmd = state.Checksum{}
		case 7:
			cmd = syscmd.RegisterServer{
				ID: catalog.ServerID(x % 4), DirectoryID: fmt.Sprint(x % 4), Listeners: []string{"h:1"}, TTL: 1000,
			}
		default:
			fd.index++
			logs = append(logs, &raft.Log{Index: fd.index, Type: raft.LogConfiguration, Data: []byte("not a command")})
			continue
		}

		logs = append(logs, fd.log(env, cmd))
		if x%11 == 0 && env.Client != 0 { // repeat the entry to simulate a retry
			fd.index++
			logs = append(logs, &raft.Log{Index: fd.index, Type: raft.LogCommand, Data: logs[len(logs)-1].Data})
		}
	}
	return logs
}

func applyIn(f *FSM, logs []*raft.Log, size func() int) (out []any) {
	for len(logs) > 0 {
		n := min(max(size(), 1), len(logs))
		out = append(out, f.ApplyBatch(logs[:n])...)
		logs = logs[n:]
	}
	return out
}

func persisted(t testing.TB, f *FSM) []byte {
	t.Helper()
	snap, err := f.Snapshot()
	if err != nil {
		t.Fatal(err)
	}
	var sink memSink
	if err := snap.Persist(&sink); err != nil {
		t.Fatal(err)
	}
	snap.Release()
	return sink.Bytes()
}

// Results, events, hashes and snapshot bytes do not depend on how the log is split into batches, or
// on whether the node started from a snapshot.
func TestFSM_Deterministic(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		logs := workload(t, testkit.QuickOrFull(30, 300), rapid.Uint64().Draw(rt, "seed"))
		var one, many, third recorder
		a := New(Config{Publisher: &one})
		b := New(Config{Publisher: &many})
		c := New(Config{Publisher: &third})
		cut := rapid.IntRange(1, len(logs)-1).Draw(rt, "cut")
		sizes := rapid.IntRange(1, 70)
		wantOut := applyIn(a, logs, func() int { return 1 })
		gotOut := applyIn(b, logs[:cut], func() int { return sizes.Draw(rt, "batch") })
		file := persisted(t, b)
		gotOut = append(gotOut, applyIn(b, logs[cut:], func() int { return sizes.Draw(rt, "batch") })...)
		if err := c.Restore(readCloser(file)); err != nil {
			rt.Fatal(err)
		}
		if c.Index() != logs[cut-1].Index {
			rt.Fatalf("index after restore is %d, want %d", c.Index(), logs[cut-1].Index)
		}

		applyIn(c, logs[cut:], func() int { return 64 })
		if diff := cmp.Diff(wantOut, gotOut, cmpopts.IgnoreFields(Response{}, "Duration")); diff != "" {
			rt.Fatalf("results differ:\n%s", diff)
		}

		want := persisted(t, a)
		for name, f := range map[string]*FSM{"batches": b, "snapshot and tail": c} {
			if f.State().Hash() != a.State().Hash() || f.Index() != a.Index() {
				rt.Fatalf("%s: hash = %016x at index %d, want %016x at index %d", name, f.State().Hash(), f.Index(),
					a.State().Hash(), a.Index())
			}
			if err := f.State().Check(); err != nil {
				rt.Fatalf("%s: %v", name, err)
			}
			if !bytes.Equal(persisted(t, f), want) {
				rt.Fatalf("%s: snapshot bytes differ", name)
			}
		}

		for index := range a.Index() + 1 {
			h, ok := a.HashAt(index)
			if g, found := b.HashAt(index); ok != found || g != h {
				rt.Fatalf("HashAt(%d) = %016x, %v, want %016x, %v", index, g, found, h, ok)
			}
		}
	})
}

// A follower builds no responses, but must stop each entry at the same command, and count the same work.
func TestFSM_OmitsResponsesThatNobodyAwaits(t *testing.T) {
	logs := workload(t, 100, 1)
	leader := New(Config{})
	leader.ApplyBatch(logs)

	follower := New(Config{IsAwaited: func() bool { return false }})
	if slices.ContainsFunc(follower.ApplyBatch(logs), func(response any) bool { return response != nil }) {
		t.Error("the follower has built a response")
	}
	if follower.State().Hash() != leader.State().Hash() || follower.Work() != leader.Work() {
		t.Errorf("the follower has hash %016x and work %d, want %016x and %d",
			follower.State().Hash(), follower.Work(), leader.State().Hash(), leader.Work())
	}
}

// A hash point's hash is the state hash at the hash point's entry, not at the end of the batch. Only the
// last 64 hashes are kept.
func TestFSM_HashAt(t *testing.T) {
	var got []uint64
	fd := newShop(t, Config{OnChecksum: func(index uint64, _ catalog.Revision) { got = append(got, index) }}, 0)
	first := fd.log(state.Envelope{}, state.Checksum{})
	hashPoint := first.Index
	batch := []*raft.Log{first, fd.log(state.Envelope{}, catalog.PutKV{Key: "k"})}
	before := fd.f.State().Hash()
	fd.f.ApplyBatch(batch)
	if h, ok := fd.f.HashAt(hashPoint); !ok || h != before || h == fd.f.State().Hash() {
		t.Errorf("HashAt(hash point) = %016x, %v, want %016x, true", h, ok, before)
	}

	for range keptHashPoints {
		fd.do(state.Checksum{})
	}

	if _, ok := fd.f.HashAt(hashPoint); ok {
		t.Errorf("the hash of the first of %d hash points was not discarded", keptHashPoints+1)
	}
	if _, ok := fd.f.HashAt(got[1]); !ok {
		t.Errorf("the hash of the oldest of the last %d hash points was discarded", keptHashPoints)
	}
	if _, ok := fd.f.HashAt(0); ok {
		t.Error("HashAt(0) returned a hash, want none")
	}
	if len(got) != keptHashPoints+1 {
		t.Errorf("OnChecksum was called %d times, want once per hash point", len(got))
	}
}

// Each batch publishes one state. Configuration entries only change the index.
func TestFSM_PublishesOncePerBatch(t *testing.T) {
	var rec recorder
	fd := newShop(t, Config{Publisher: &rec}, 0)
	rec.revs = nil
	config := &raft.Log{Index: fd.index + 3, Type: raft.LogConfiguration}
	batch := []*raft.Log{
		fd.log(state.Envelope{}, catalog.PutKV{Key: "a"}), fd.log(state.Envelope{}, catalog.PutKV{Key: "b"}), config,
	}

	fd.index++
	hash := fd.f.State().Hash()
	before := fd.f.State().Revision()
	out := fd.f.ApplyBatch(batch)
	if want := []catalog.Revision{before + 2}; !cmp.Equal(rec.revs, want) {
		t.Errorf("published revisions = %v, want %v", rec.revs, want)
	}
	if out[2] != nil || fd.f.Index() != config.Index || fd.f.State().Revision() != before+2 {
		t.Errorf("after a configuration entry: response = %v, index = %d, revision = %d; want only the index to advance",
			out[2], fd.f.Index(), fd.f.State().Revision())
	}

	hash2 := fd.f.State().Hash()
	fd.f.Apply(&raft.Log{Index: config.Index + 1, Type: raft.LogConfiguration})
	if fd.f.State().Hash() != hash2 ||
		hash == hash2 {
		t.Error("a configuration entry changed the state")
	}
}

// stopCases lists entries that cannot be applied.
var stopCases = map[string]struct {
	data  func() []byte
	cause error
}{
	"checksum":     {func() []byte { return []byte("garbage, not a log entry") }, ErrCorruptEntry},
	"unknown kind": {func() []byte { return withChecksum([]byte{formatV1, 0, 1, 0x7e, 1, 0x90, 0x90}) }, ErrUnknownKind},
	"empty":        {func() []byte { return nil }, ErrCorruptEntry},
	"unknown kind after a valid command": {func() []byte {
		var e Entry
		e.Add(validCommand)
		e.Add([]byte{0x7e, 1, 0x90, 0x90})
		e.Add(validCommand)
		return e.Finish()
	}, ErrUnknownKind},
}

// validCommand writes the key "half".
var validCommand = []byte{
	byte(opcode.PutKV), 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0x94, 0xa4, 'h', 'a', 'l', 'f', 0xc0, 0xc0, 0,
}

// A bad entry stops the FSM. Earlier entries are applied, the bad entry is never skipped, OnStop is
// called once, and waiters return. The same happens after a restart.
func TestFSM_StopsAtBadEntry(t *testing.T) {
	for name, tt := range stopCases {
		t.Run(name, func(t *testing.T) {
			logs := workload(t, 40, 1)
			logs[30] = &raft.Log{Index: logs[30].Index, Type: raft.LogCommand, Data: tt.data()}
			ref := New(Config{})
			ref.ApplyBatch(logs[:30])
			for restart := range 2 {
				synctest.Test(t, func(t *testing.T) {
					var stops []*StopError
					f := New(Config{OnStop: func(e *StopError) { stops = append(stops, e) }})
					var returned atomic.Bool
					go func() {
						f.ApplyBatch(logs[:20])
						f.ApplyBatch(logs[20:])
						returned.Store(true)
					}()

					_, err := f.Wait(t.Context(), logs[30].Index)
					if !errors.Is(err, ErrStopped) || !errors.Is(err, tt.cause) {
						t.Errorf("Wait = %v, want a stop with %v", err, tt.cause)
					}

					synctest.Wait()
					if returned.Load() || len(stops) != 1 || stops[0].Index != logs[30].Index || !errors.Is(f.Err(), tt.cause) {
						t.Errorf("run %d: ApplyBatch returned = %v, stops = %v, Err() = %v; "+
							"want it blocked after one stop at the bad entry", restart, returned.Load(), stops, f.Err())
					}
					if f.Index() != logs[29].Index || f.State().Hash() != ref.State().Hash() {
						t.Errorf("index = %d, hash = %016x, want %d and %016x", f.Index(), f.State().Hash(),
							logs[29].Index, ref.State().Hash())
					}

					if s, err := f.Wait(t.Context(), logs[29].Index); err != nil || s == nil {
						t.Errorf("Wait(last applied index) on a stopped FSM = %v, want success", err)
					}
					if _, err := f.Snapshot(); !errors.Is(err, ErrStopped) {
						t.Errorf("Snapshot of a stopped FSM = %v, want ErrStopped", err)
					}

					f.Close()
					synctest.Wait()
					if returned.Load() {
						t.Error("ApplyBatch returned after Close")
					}
				})
			}
		})
	}
}

// A panic stops the FSM just as a bad entry does, and the preceding entries are fully applied.
func TestFSM_StopsAtPanic(t *testing.T) {
	fd := &feed{t: t}
	logs := workload(t, 40, 3)
	fd.index = logs[len(logs)-1].Index
	fd.index++
	panics := catalog.AlterTable{Table: "broken.schema", AddColumns: []catalog.NewColumn{{Name: "a", Type: "INT"}}}
	bad := &raft.Log{
		Index: fd.index, Type: raft.LogCommand,
		Data: packCommands(t, catalog.PutKV{Key: "half"}, panics, catalog.PutKV{Key: "half"}),
	}

	broken := state.NewLoader() // Loader.Built does not validate the state
	broken.Add(&catalog.Table{ID: 1 << 40, Path: panics.Table})
	ref := New(Config{})
	ref.state.Store(broken.Built())
	ref.ApplyBatch(logs)
	synctest.Test(t, func(t *testing.T) {
		f := New(Config{})
		f.state.Store(broken.Built())
		defer f.Close()
		go f.ApplyBatch(append(logs, bad))
		_, err := f.Wait(t.Context(), bad.Index)
		var p *PanicError
		if !errors.As(err, &p) || len(p.Stack) == 0 || p.Kind != opcode.AlterTable {
			t.Fatalf("Wait = %v, want a panic", err)
		}
		if f.Index() != bad.Index-1 || f.State().Hash() != ref.State().Hash() {
			t.Errorf("index = %d, hash = %016x, want %d and %016x", f.Index(), f.State().Hash(), bad.Index-1, ref.State().Hash())
		}
	})
}

// Wait returns when its index is applied, not earlier, and leaks no goroutine.
func TestFSM_Wait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		logs := workload(t, 50, 2)
		f := New(Config{})
		var wg sync.WaitGroup
		var woken atomic.Int64
		for i := range 1000 {
			index := logs[i%len(logs)].Index
			wg.Go(func() {
				if _, err := f.Wait(t.Context(), index); err != nil || f.Index() < index {
					t.Errorf("Wait(%d) = %v, want nil once the index is applied", index, err)
				}
				woken.Add(1)
			})
		}

		ctx, cancel := context.WithTimeoutCause(t.Context(), time.Second, errWaitCanceled)
		defer cancel()

		if _, err := f.Wait(ctx, 1_000_000); !errors.Is(err, errWaitCanceled) {
			t.Errorf("Wait with a canceled context = %v, want the context's cause", err)
		}
		if woken.Load() != 0 {
			t.Errorf("%d waiters returned before anything was applied", woken.Load())
		}

		f.ApplyBatch(logs[:25])
		synctest.Wait()
		if woken.Load() != 500 {
			t.Errorf("%d waiters returned after half of the log was applied, want 500", woken.Load())
		}

		f.ApplyBatch(logs[25:])
		wg.Wait()
		wg.Go(func() {
			if _, err := f.Wait(t.Context(), 1_000_000); !errors.Is(err, ErrClosed) {
				t.Errorf("Wait interrupted by Close = %v, want ErrClosed", err)
			}
		})

		synctest.Wait()
		f.Close()
		wg.Wait()
		if _, err := f.Wait(t.Context(), 1_000_000); !errors.Is(err, ErrClosed) {
			t.Errorf("Wait after Close = %v, want ErrClosed", err)
		}
	})
}

var errWaitCanceled = errors.New("wait canceled")

// The state shares no memory with entries or results, so overwriting them does not change the state
// hash.
func TestFSM_NoAliasing(t *testing.T) {
	logs := workload(t, 200, 4)
	f := New(Config{})
	out := f.ApplyBatch(logs)
	for _, l := range logs {
		clear(l.Data)
	}

	for _, o := range out {
		clear(results(o))
	}

	if err := f.State().Check(); err != nil {
		t.Error(err)
	}

	ref := New(Config{})
	ref.ApplyBatch(workload(t, 200, 4))
	if f.State().Hash() != ref.State().Hash() {
		t.Error("overwriting the entries changed the state")
	}
}

// Applying later entries never changes a published state.
func TestFSM_StatesAreImmutable(t *testing.T) {
	logs := workload(t, 300, 5)
	f := New(Config{})
	states := map[*state.State]uint64{}
	for len(logs) > 0 {
		n := min(7, len(logs))
		f.ApplyBatch(logs[:n])
		logs = logs[n:]
		states[f.State()] = f.State().Hash()
	}

	for s, h := range states {
		if err := s.Check(); err != nil || s.Hash() != h {
			t.Fatalf("state of revision %d changed: %v", s.Revision(), err)
		}
	}
}

func TestFSM_PublishesLargeBatchInParts(t *testing.T) {
	var rec recorder
	fd := newShop(t, Config{Publisher: &rec}, 0)
	rec.revs = nil
	rec.events = nil
	var batch []*raft.Log
	for range maxReplaced.Get()/catalog.MaxValueBytes + 4 {
		batch = append(batch, fd.log(state.Envelope{}, catalog.PutKV{Key: "k", Value: make([]byte, catalog.MaxValueBytes)}))
	}

	want := fd.f.Work()
	for _, response := range fd.f.ApplyBatch(batch) {
		want += uint64(response.(*Response).Work[0]) + 1
	}
	if fd.f.Work() != want {
		t.Errorf("Work() = %d, want %d: each command must count once", fd.f.Work(), want)
	}
	if len(rec.revs) != 2 || len(rec.events) != len(batch) || fd.f.Index() != fd.index {
		t.Errorf("got %d events in %d parts and index %d, want all events in 2 parts and index %d", len(rec.events),
			len(rec.revs), fd.f.Index(), fd.index)
	}
}

// results returns the results in the response to an entry, or nil if it is not a command entry.
func results(response any) []catalog.Result {
	if r, ok := response.(*Response); ok {
		return r.Results
	}
	return nil
}

func TestFSM_StopsAtUnsupportedLevel(t *testing.T) {
	const level = state.CurrentLevel + 1
	for name, raise := range map[string]catalog.Command{
		"upgrade":     state.SetFeatureLevel{Level: level},
		"incarnation": state.ActivateIncarnation{Incarnation: catalog.Incarnation{Number: 2}, Level: level},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				fd := newShop(t, Config{}, 0)
				defer fd.f.Close()
				put := func(key string) *raft.Log { return fd.log(state.Envelope{}, catalog.PutKV{Key: key}) }

				// A rejected command raises nothing.
				fd.f.Apply(fd.log(state.Envelope{}, state.ActivateIncarnation{Level: level}))
				batch := []*raft.Log{put("before"), fd.log(state.Envelope{}, raise), put("after")}
				go fd.f.ApplyBatch(batch)
				synctest.Wait()

				stop, _ := errors.AsType[*StopError](fd.f.Err())
				want := &StopError{Index: batch[1].Index, Cause: &LevelError{Have: state.CurrentLevel, Need: level}}
				if diff := cmp.Diff(want, stop); diff != "" {
					t.Fatalf("Err() (-want +got):\n%s", diff)
				}

				// A stopped FSM accepts neither entries nor snapshots.
				var returned atomic.Bool
				go func() { returned.Store(fd.f.Apply(put("later")) != nil) }()
				go func() { returned.Store(fd.f.Restore(readCloser(nil)) != nil) }()
				synctest.Wait()
				s := fd.f.State()
				if returned.Load() || s.Counts().Keys != 1 || s.Cluster().Level != 1 || fd.f.Index() != batch[0].Index {
					t.Errorf("got %d keys, level %d and index %d, want only the first entry to be applied (returned: %t)",
						s.Counts().Keys, s.Cluster().Level, fd.f.Index(), returned.Load())
				}
			})
		})
	}
}

// callLog is an Observer that lists its calls. Each command takes a second.
type callLog []string

func (l *callLog) BeforeCommand(cmd catalog.Command) {
	*l = append(*l, cmd.Kind().String())
	time.Sleep(time.Second)
}

func (l *callLog) AfterEntry(s *state.State) { *l = append(*l, fmt.Sprint("revision ", s.Revision())) }

func TestFSM_MeasuresEachEntry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var calls callLog
		f := New(Config{Observer: &calls})
		put := catalog.PutKV{Key: "k", Value: make([]byte, 1000)}
		first := f.Apply(&raft.Log{Index: 1, Data: packCommands(t, put, put)}).(*Response)
		second := f.Apply(&raft.Log{Index: 2, Data: packCommands(t, state.Checksum{})}).(*Response)

		kind := put.Kind().String()
		want := callLog{kind, kind, "revision 2", state.Checksum{}.Kind().String(), "revision 3"}
		if !slices.Equal(calls, want) || first.Duration != 2*time.Second {
			t.Errorf("observed %q in %s, want %q in 2s", calls, first.Duration, want)
		}
		if first.Work[1] < (ByteWork+1)*1000 || second.Work[0] >= 1000 {
			t.Errorf(
				"work = %v and %v, want it to include decoding and storing the command's own bytes",
				first.Work,
				second.Work,
			)
		}
		if total := first.Work[0] + first.Work[1] + second.Work[0] + 3; f.Work() != uint64(total) {
			t.Errorf("Work() = %d, want %d", f.Work(), total)
		}
		if f.Replaced() < 1000 || f.Replaced() >= 2000 {
			t.Errorf("Replaced() = %d, want the size of one row", f.Replaced())
		}
	})
}

func TestFSM_SkipsRestOfCostlyEntry(t *testing.T) {
	fd := newShop(t, Config{}, 3)
	fd.do(catalog.RescaleTable{Table: "shop.orders", Buckets: 4096})
	var cmds []catalog.Command
	for i := range 200 {
		cmds = append(cmds, catalog.CreatePartitions{Table: "shop.orders", Specs: spec(fmt.Sprint(i))})
	}

	before := fd.f.State().Revision()
	res := fd.f.Apply(&raft.Log{Index: fd.index + 1, Data: packCommands(t, cmds...)}).(*Response)
	executed := int(fd.f.State().Revision() - before)
	if executed == len(cmds) || len(res.Results) != executed || len(res.Work) != executed {
		t.Fatalf("executed %d of %d commands, with %d results", executed, len(cmds), len(res.Results))
	}

	var work int64
	for _, w := range res.Work[:executed-1] {
		work += w
	}
	if limit := MaxEntryWork.Get(); work >= limit || work+res.Work[executed-1] < limit {
		t.Errorf("work = %v, want only the last command to reach the limit of %d", res.Work, limit)
	}
}

// A replica that has diverged may reject a command that the others execute.
func TestFSM_RejectedOrRepeatedChecksumIsMarker(t *testing.T) {
	hashPoints := 0
	fd := newShop(t, Config{OnChecksum: func(uint64, catalog.Revision) { hashPoints++ }}, 0)
	retried := state.Envelope{Client: fd.do(syscmd.RegisterClient{}).Client, Sequence: 1}
	for _, env := range []state.Envelope{retried, retried, {Fence: catalog.Some(state.Fence{})}} {
		fd.f.Apply(fd.log(env, state.Checksum{}))
	}
	if hashPoints != 3 {
		t.Errorf("got %d hash points, want 3", hashPoints)
	}
}
