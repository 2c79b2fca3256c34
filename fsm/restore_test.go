package fsm

import (
	"fmt"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/base/opcode"
	"github.com/stavedb/stave/internal/syscmd"
)

// restoreOf returns the commands that replace the state named "now". The restore has no grace
// period. The parts are small, so some rows span several parts.
func restoreOf(st, now *state.State, inc catalog.Incarnation) []catalog.Command {
	id := now.Revision() + 1
	st = now.PrepareRestore(st, inc)
	parts, err := st.RestoreParts(100)
	if err != nil {
		panic(err)
	}

	out := []catalog.Command{state.BeginRestore{}}
	for _, part := range parts {
		part.Restore = id
		out = append(out, part)
	}

	return append(out, state.CommitRestore{
		Restore: id, Incarnation: inc, Grace: catalog.Some[catalog.Millis](0),
		Revision: st.Revision(), Hash: st.Hash(), Parts: uint32(len(parts)),
	})
}

// setUpRestore returns an FSM that has rows and a term. It also returns a state to
// restore into the FSM. That state comes from another cluster and has a higher revision.
func setUpRestore(t *testing.T, cfg Config) (*feed, *state.State) {
	t.Helper()
	src := newShop(t, Config{}, 3)
	for i := range 30 {
		src.do(catalog.CreatePartitions{Table: "shop.orders", Specs: spec(fmt.Sprint("p", i))})
	}

	src.do(catalog.AllocateIDs{Counter: "both", Count: 5})
	fd := &feed{t: t, f: New(cfg)}
	fd.do(state.ActivateIncarnation{ClusterID: "own", Incarnation: catalog.Incarnation{Number: 7}, Level: 1})
	fd.do(state.AnnounceMember{NodeID: "m1", Level: 1})
	fd.do(state.NewTerm{Term: 9, Leader: "m1"})
	fd.do(catalog.SetMemberSettings{Voters: catalog.Some[uint32](3)})
	fd.do(catalog.AllocateIDs{Counter: "both", Count: 3 * state.RestoreGap})
	fd.do(catalog.AllocateIDs{Counter: "own", Count: 2})
	fd.do(catalog.PutKV{Key: "before"})
	return fd, src.f.State()
}

// A restore has no visible effect until its last command. That command starts a new incarnation, at
// a revision higher than both the snapshot's and the cluster's. The cluster keeps its members and
// its leader, and no ID is reused.
func TestRestoreCommands(t *testing.T) {
	var rec recorder
	fd, src := setUpRestore(t, Config{Publisher: &rec})
	inc := catalog.Incarnation{Number: 100, Random: 1}
	cmds := restoreOf(src, fd.f.State(), inc)
	was := fd.f.State().Cluster()
	hash := fd.f.State().Hash()
	for _, c := range cmds[:len(cmds)-1] {
		fd.do(c)
	}

	if _, there := fd.f.State().KeyValue("before"); !there || fd.f.State().Incarnation() != was.Incarnation {
		t.Fatal("the state changed before the restore was committed")
	}
	if got := fd.f.State().Hash(); got == hash {
		t.Error("the clocks did not continue from their previous values") // the clocks are part of the hash
	}

	before := fd.f.State().Revision()
	fd.do(cmds[len(cmds)-1])
	st := fd.f.State()
	if err := st.Check(); err != nil {
		t.Fatal(err)
	}

	c := st.Cluster()
	if c.ID != "own" || c.Incarnation != inc || c.Term != 9 || c.Leader != "m1" || c.MemberSettings.Voters != 3 ||
		c.Coordinator <= was.Coordinator || c.Lease < was.Lease {
		t.Errorf("cluster after the restore = %+v, was %+v; want a new incarnation with the same ID, leader and settings", c,
			was)
	}
	if c.Held() != state.AgeHold {
		t.Errorf("restored rows are protected from age-based deletion for %d ms, want %d", c.Held(), state.AgeHold)
	}
	if st.Revision() <= max(before, src.Revision()) || st.Restore() != nil {
		t.Errorf("revision = %d, want more than both %d and %d; restore in progress = %v, want nil", st.Revision(), before,
			src.Revision(), st.Restore())
	}

	if _, there := st.KeyValue("before"); there || st.Counts().Partitions != 30 || st.Counts().Clients != 0 {
		t.Errorf("row counts after the restore = %+v, want 30 partitions, no clients and no old keys", st.Counts())
	}
	if _, ok := st.Member("m1"); !ok {
		t.Error("the restore removed the member")
	}

	from := src.Cluster()
	if c.NextTable < from.NextTable+state.RestoreGap || c.NextPartition < from.NextPartition+state.RestoreGap {
		t.Errorf("next table ID = %d, next partition ID = %d, want at least RestoreGap above %d and %d", c.NextTable,
			c.NextPartition, from.NextTable, from.NextPartition)
	}

	counters := map[string]*catalog.Counter{}
	for counter := range st.Counters() {
		counters[counter.Name] = counter
	}
	for name, want := range map[string]uint64{"both": 3 * state.RestoreGap, "own": 2} {
		if n, ok := counters[name]; !ok || n.Next < want {
			t.Errorf("counter %s = %+v, want Next to be at least %d", name, n, want)
		}
	}

	for v := range st.Servers() {
		if v.RenewTime != c.Lease {
			t.Errorf("server %d has renewal time %d, want the lease clock time %d", v.ID, v.RenewTime, c.Lease)
		}
	}

	if last := rec.events[len(rec.events)-1]; last.Kind != opcode.CommitRestore || last.Revision != st.Revision() {
		t.Errorf("last event = %+v, want CommitRestore at the current revision", last)
	}

	fd.do(catalog.PutKV{Key: "after"})
	if fd.f.State().Revision() != st.Revision()+1 {
		t.Errorf("next revision = %d, want one more than %d", fd.f.State().Revision(), st.Revision())
	}
}

// A tablet server that registers after a restore gets an incarnation that was never used before, so
// a process that registered after the snapshot stays fenced.
func TestRestoreCommands_ServerIncarnations(t *testing.T) {
	fd := &feed{t: t, f: New(Config{})}
	used := map[uint64]bool{}
	register := func() {
		t.Helper()
		res := fd.do(syscmd.RegisterServer{ID: 1, DirectoryID: "d", Listeners: []string{"h:1"}, TTL: 10_000})
		id := uint64(res.ServerIncarnation)
		if used[id] {
			t.Errorf("the server got incarnation %d, which was used before the restore", id)
		}
		used[id] = true
	}

	register()
	snapshot := fd.f.State()
	register()
	for _, c := range restoreOf(snapshot, fd.f.State(), catalog.Incarnation{Number: 100}) {
		fd.do(c)
	}
	register()
}

// After a restore into a new cluster, a bucket leader can still change the ISR, because the
// cluster's coordinator epoch is at least as high as the bucket's coordinator epoch.
func TestRestoreCommands_CoordinatorEpoch(t *testing.T) {
	src := newShop(t, Config{}, 3)
	src.do(state.NewTerm{Term: 2, Leader: "n2"})
	src.do(catalog.CreatePartitions{Table: "shop.orders", Specs: spec("p")})
	fd := &feed{t: t, f: New(Config{})}
	fd.do(state.ActivateIncarnation{ClusterID: "own", Incarnation: catalog.Incarnation{Number: 7}, Level: 1})
	fd.do(state.NewTerm{Term: 1, Leader: "m1"})
	for _, c := range restoreOf(src.f.State(), fd.f.State(), catalog.Incarnation{Number: 100}) {
		fd.do(c)
	}

	for v := range src.f.State().Servers() {
		fd.do(syscmd.RegisterServer{ID: v.ID, DirectoryID: v.DirectoryID, Listeners: v.Listeners, TTL: v.TTL})
	}

	ref := catalog.BucketRef{Partition: catalog.Some(catalog.PartitionID(0))}
	b, replicas, _ := fd.f.State().Bucket(ref)
	for _, id := range replicas { // a restored bucket has no leader until all replicas have reported
		v, _ := fd.f.State().Server(id)
		fd.do(syscmd.ReportLogs{
			Server: id, Incarnation: v.Incarnation, Logs: []syscmd.LogReport{{Bucket: ref, LeaderEpoch: b.LeaderEpoch}},
		})
	}

	b, _, _ = fd.f.State().Bucket(ref)
	leader, ok := fd.f.State().Server(b.Leader)
	if !ok {
		t.Fatalf("bucket after all reports = %+v, want a leader", b)
	}

	res := fd.do(syscmd.AdjustISR{Server: leader.ID, Incarnation: leader.Incarnation, Changes: []syscmd.ISRChange{{
		Bucket: ref, LeaderEpoch: b.LeaderEpoch, BucketEpoch: b.BucketEpoch, Coordinator: b.CoordinatorEpoch,
		ISR: []catalog.ServerID{b.Leader},
	}}})
	if res.Buckets[0] != catalog.Done {
		t.Errorf("AdjustISR after the restore returned %s, want success", res.Buckets[0])
	}
}

// A snapshot taken between any two entries of a restore contains the partial restore. An FSM that
// starts from such a snapshot reaches the same final state.
func TestRestoreCommands_Snapshot(t *testing.T) {
	fd, src := setUpRestore(t, Config{})
	cmds := restoreOf(src, fd.f.State(), catalog.Incarnation{Number: 100})
	var files [][]byte
	var logs []*raft.Log
	for _, c := range cmds {
		files = append(files, persisted(t, fd.f))
		logs = append(logs, fd.log(state.Envelope{}, c))
		fd.f.Apply(logs[len(logs)-1])
	}

	want := persisted(t, fd.f)
	for i, file := range files {
		f := New(Config{})
		if err := f.Restore(readCloser(file)); err != nil {
			t.Fatalf("restoring the snapshot taken after %d entries failed: %v", i, err)
		}
		if string(persisted(t, f)) != string(file) {
			t.Errorf("after %d entries: the snapshot of the restored FSM differs", i)
		}
		f.ApplyBatch(logs[i:])
		if string(persisted(t, f)) != string(want) {
			t.Errorf("after %d entries: the state at the end differs", i)
		}
	}
}

// Inconsistent restore commands are rejected and leave the state unchanged. A new term, another
// BeginRestore or an AbortRestore discards the restore in progress.
func TestRestoreCommands_Rejections(t *testing.T) {
	inc := catalog.Incarnation{Number: 100}
	for _, tt := range []struct {
		name   string
		change func([]catalog.Command) []catalog.Command
		want   catalog.Code
	}{
		{"a part is missing", func(c []catalog.Command) []catalog.Command {
			return append(c[:3:3], c[4:]...)
		}, catalog.ErrVersionConflict},
		{"the last part is missing", func(c []catalog.Command) []catalog.Command {
			return append(c[:len(c)-2:len(c)-2], c[len(c)-1])
		}, catalog.ErrVersionConflict},
		{"a row is missing", func(c []catalog.Command) []catalog.Command {
			last, _ := c[len(c)-2].(state.RestorePart)
			last.Data = nil
			c[len(c)-2] = last
			return c
		}, catalog.ErrCorruptMessage},
		{"another term", func(c []catalog.Command) []catalog.Command {
			return append(c[:len(c)-1:len(c)-1], state.NewTerm{Term: 10, Leader: "m2"}, c[len(c)-1])
		}, catalog.ErrVersionConflict},
		{"aborted", func(c []catalog.Command) []catalog.Command {
			// The last command is a CommitRestore.
			id := c[len(c)-1].(state.CommitRestore).Restore
			return append(c[:len(c)-1:len(c)-1], state.AbortRestore{Restore: id}, c[len(c)-1])
		}, catalog.ErrVersionConflict},
		{"incarnation", func(c []catalog.Command) []catalog.Command {
			last, _ := c[len(c)-1].(state.CommitRestore)
			last.Incarnation.Number = 7
			c[len(c)-1] = last
			return c
		}, catalog.ErrVersionConflict},
	} {
		t.Run(tt.name, func(t *testing.T) {
			fd, src := setUpRestore(t, Config{})
			var last catalog.Result
			for _, c := range tt.change(restoreOf(src, fd.f.State(), inc)) {
				last = results(fd.f.Apply(fd.log(state.Envelope{}, c)))[0]
			}
			_, there := fd.f.State().KeyValue("before")
			if last.Rejection.Code != tt.want || !there || fd.f.State().Incarnation().Number != 7 {
				t.Errorf("CommitRestore returned %v, want %v; old rows exist = %v, want true", last.Err(), tt.want, there)
			}
		})
	}
}
