package fsm_test

import (
	"errors"
	"fmt"
	"math"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/fsm"
	"github.com/stavedb/stave/internal/base/opcode"
	"github.com/stavedb/stave/internal/protocol/wire"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/testinflate"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// maxApplyBytes limits the memory that applying one command may allocate, starting from the state
// created by testinflate.Setup.
const maxApplyBytes = 16 << 20

// growthAtQuota lists the command kinds that may grow a catalog after it has reached its quota.
// Each value is the maximum growth in bytes per command.
var growthAtQuota = map[catalog.Kind]int64{
	opcode.RegisterServer:   1024, // the reserve
	opcode.Grant:            1024,
	opcode.AddToken:         1024,
	opcode.Reassign:         2 << 20, // the plan, and a record for each replica to delete
	opcode.StartRebalance:   2 << 20,
	opcode.CancelRebalance:  2 << 20,
	opcode.ExpirePartitions: 1 << 20, // a full catalog must seal partitions before it can drop them
	opcode.DropDatabase:     1 << 20, // a record for each partition, until a purge
	opcode.DropTable:        1 << 20,
	opcode.DropPartitions:   2 << 20,
	opcode.ReportRemovals:   1 << 20, // one undecided reshard for each source
	opcode.ReportSealed:     1 << 20,
	opcode.ReportServer:     1024, // it replaces the server's earlier report, as does ReportUnassigned
	opcode.ReportUnassigned: 1024,
}

// clientGrowth lists the commands that can add more than 1 KiB to the client records. Each value is
// the maximum growth in bytes. These commands check the client budget themselves.
var clientGrowth = map[catalog.Kind]int64{
	opcode.WriteZnodes: 2 << 20, opcode.WriteZnodesPart: 17 << 20,
	opcode.MirrorZnodes: syscmd.MaxImportZnodes * 320, // it opens sessions, up to state.MaxZooKeeperSessions in total
}

// roundTrip returns a command as a node would decode it from the log.
func roundTrip(cmd catalog.Command) (catalog.Command, error) {
	entry, err := fsm.AppendEntry(nil, state.Envelope{}, cmd)
	if err != nil {
		return nil, err
	}
	list, err := new(fsm.Decoder).Decode(entry)
	if err != nil {
		return nil, err
	}
	return list[0].Command, nil
}

// apply applies commands as one batch, and returns the last command's result. The lease clock is
// late enough for every lease created by testinflate.Setup to expire.
func apply(s *state.State, cmds ...catalog.Command) (_ *state.State, res catalog.Result) {
	tx := s.Begin()
	for _, cmd := range cmds {
		env := state.Envelope{Wall: 1}
		if k := cmd.Kind(); k == opcode.ExpireServers || k == opcode.ExpireClients {
			env.Lease = s.Cluster().Lease + catalog.ClientTTL
		}
		if k := cmd.Kind(); k == opcode.WriteZnodes || k == opcode.WriteZnodesPart {
			env.Client = s.Cluster().NextClient - 1
			env.Sequence = 1 // the session that the samples function opens
			env.Actor = state.ZooKeeperActor
		}
		res, _ = tx.Apply(tx.View().Revision()+1, env, cmd)
	}
	return tx.Publish(), res
}

func mustApply(tb testing.TB, s *state.State, cmds ...catalog.Command) *state.State {
	tb.Helper()
	for _, cmd := range cmds {
		var res catalog.Result
		s, res = apply(s, cmd)
		if res.Err() != nil || slices.ContainsFunc(res.Buckets, rejected) {
			tb.Fatalf("%s: %v %v", cmd.Kind(), res.Err(), res.Buckets)
		}
	}
	return s
}

// withRoom sets the quota to the current usage plus the given number of bytes.
func withRoom(tb testing.TB, s *state.State, room int64) *state.State {
	tb.Helper()
	return mustApply(tb, s, catalog.SetLimits{Limits: catalog.Limits{Bytes: uint64(s.Usage().Data + room)}})
}

func allocated(f func()) int64 {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	f()
	runtime.ReadMemStats(&after)
	return int64(after.TotalAlloc - before.TotalAlloc)
}

func populated(tb testing.TB) *state.State {
	tb.Helper()
	s := mustApply(tb, state.New(), state.SetFeatureLevel{Level: state.CurrentLevel}, syscmd.RegisterClient{})
	return mustApply(tb, s, testinflate.Setup()...)
}

// onePart returns all rows of a state as a single part of the given restore.
func onePart(tb testing.TB, restore catalog.Revision, s *state.State) state.RestorePart {
	tb.Helper()
	parts, err := s.RestoreParts(math.MaxInt)
	if err != nil {
		tb.Fatal(err)
	}
	parts[0].Restore = restore
	return parts[0]
}

// A sample is a valid command together with a state in which it has an effect.
type sample struct {
	state *state.State
	cmd   catalog.Command
}

// sealedSample seals the partition that a report names.
func sealedSample(tb testing.TB, s *state.State, report syscmd.ReportSealed) sample {
	tb.Helper()
	ref := report.Buckets[0].Bucket
	t, _ := s.TableByID(ref.Table)
	s = mustApply(tb, s, state.ExpirePartitions{
		Table: t.ID, Revision: t.Revision, Expired: []catalog.PartitionID{ref.Partition.V},
	})

	for i := range report.Buckets {
		report.Buckets[i].Seal = s.Revision()
	}
	return sample{state: s, cmd: report}
}

// samples returns the samples of a kind. It fails if there are none.
func samples(tb testing.TB, s *state.State, kind catalog.Kind) (out []sample) {
	tb.Helper()
	if kind == opcode.ReportLogs { // after unclean restarts, all buckets wait for reports
		s = failedOver(tb, mustApply(tb, s, testinflate.Server(1), testinflate.Server(2), testinflate.Server(3)))
	}

	public := testinflate.Commands(s)
	first := func(k catalog.Kind) catalog.Command {
		return public[slices.IndexFunc(public, func(c catalog.Command) bool { return c.Kind() == k })]
	}
	if kind == opcode.ReportSealed {
		return []sample{sealedSample(tb, s, first(kind).(syscmd.ReportSealed))}
	}
	if kind == opcode.ReportCopies {
		s = mustApply(tb, s, first(opcode.ReshardTable))
		public = testinflate.Commands(s)
	}
	if kind == opcode.StepReshard { // the election restarts the copy
		source := first(opcode.ReportCopies).(syscmd.ReportCopies).Buckets[0].Bucket.Object()
		s = mustApply(tb, s, first(opcode.ReshardTable), expiry(s, 1))
		return []sample{{state: s, cmd: state.StepReshard{Source: source}}}
	}

	if kind == opcode.RecordPeriodSizes {
		return []sample{periodSample(tb, s)}
	}

	server, _ := s.Server(1)
	var client *state.Client
	for client = range s.Clients() {
	}

	empty := state.New()
	restore := s.Revision() + 1
	begin := state.BeginRestore{}
	part := onePart(tb, restore, empty)
	member := state.AnnounceMember{NodeID: "n1", Level: state.CurrentLevel}
	attach := state.AttachSession{PasswordHash: make([]byte, state.SessionHashBytes), TTL: catalog.MinClientTTL}
	internal := []catalog.Command{
		attach,
		state.WriteZnodes{Identities: []znode.Identity{znode.Anyone}, Ops: []znode.Op{{
			Type: znode.Create, Path: "/a", Mode: znode.ModeSequential,
			ACL: []znode.ACL{{Permissions: znode.PermAll, Identity: znode.Anyone}},
		}}},
		state.WriteZnodesPart{Reserve: 2 << 20, Data: []byte{1}},
		state.ExpireZnodes{},
		state.NewTerm{Term: 1},
		state.ActivateIncarnation{Incarnation: catalog.Incarnation{Number: 1}},
		state.SetFeatureLevel{},
		state.Checksum{},
		member,
		state.ForgetMember{NodeID: "n1"},
		begin, part,
		state.CommitRestore{Restore: restore, Incarnation: catalog.Incarnation{Number: 1}, Parts: 1, Hash: empty.Hash()},
		state.AbortRestore{Restore: restore},
		state.RenewLeases{
			Leases: []catalog.Lease{{ID: 1, Incarnation: server.Incarnation}}, Clients: []catalog.ClientID{client.ID},
		},
		expiry(s, 1),
		state.StepFailover{},
		state.StepRebalance{ID: "plan"},
		state.SweepDropped{Max: 4096},
		syscmd.RegisterClient{},
		syscmd.UnregisterClient{ID: client.ID},
		state.ExpireClients{Clients: []state.ClientActivity{{ID: client.ID, ActiveRevision: client.ActiveRevision}}},
	}

	long, _ := s.Table(testinflate.LongTable)
	partitions := dropPartitions(s, long, 2).IDs
	internal = append(internal, state.ExpirePartitions{
		Table: long.ID, Revision: long.Revision, Expired: partitions[:1], Retained: partitions[1:],
	})

	s = mustApply(tb, s, map[catalog.Kind][]catalog.Command{
		opcode.WriteZnodes:     {attach},
		opcode.WriteZnodesPart: {attach},
		opcode.ForgetMember:    {member},
		opcode.MirrorZnodes:    {syscmd.MirrorZnodes{Step: znode.StepClaim, Token: 1}},
		opcode.RestorePart:     {begin},
		opcode.AbortRestore:    {begin},
		opcode.CommitRestore:   {begin, part},
		opcode.StepFailover:    {expiry(s, 1)},
		opcode.StepRebalance:   {first(opcode.StartRebalance)},
		opcode.CancelRebalance: {first(opcode.StartRebalance)},
		opcode.AddToken:        {first(opcode.Grant)},
		opcode.Revoke:          {first(opcode.Grant)},
		opcode.AckDeletion:     {dropPartitions(s, long, 4096)},
		opcode.SweepDropped:    {testinflate.Partitions(long.Path, 4096, 1), catalog.DropTable{Table: long.Path}},
	}[kind]...)

	for _, cmd := range slices.Concat(public, internal) {
		if cmd.Kind() == kind {
			out = append(out, sample{s, cmd})
		}
	}

	if len(out) == 0 {
		tb.Fatalf("no sample of %s: add one to testinflate.Commands, or here if only nodes propose it", kind)
	}
	return out
}

func periodSample(tb testing.TB, s *state.State) sample {
	s = mustApply(tb, s, catalog.CreateDatabase{Name: "sized"}, catalog.CreateTable{
		Table: "sized.t", Columns: []catalog.NewColumn{{Name: "dt", Type: "STRING"}}, PartitionKeys: []string{"dt"},
		Properties: []catalog.Property{
			{Key: catalog.PropAutoEnabled, Value: "true"}, {Key: catalog.PropTargetSize, Value: "1GiB"},
		},
	})

	t, _ := s.Table("sized.t")
	sizes := []catalog.PeriodSize{{Period: "20270101", Bytes: 1}}
	return sample{state: s, cmd: state.RecordPeriodSizes{Table: t.ID, First: "2027", End: "2028", Sizes: sizes}}
}

func expiry(s *state.State, ids ...catalog.ServerID) (c state.ExpireServers) {
	for _, id := range ids {
		v, _ := s.Server(id)
		c.Servers = append(c.Servers, state.Expiry{ID: id, Incarnation: v.Incarnation, RenewRevision: v.RenewRevision})
	}
	return c
}

// failedOver completes all failovers.
func failedOver(tb testing.TB, s *state.State) *state.State {
	tb.Helper()
	for s.FailingOver() {
		s = mustApply(tb, s, state.StepFailover{})
	}
	return s
}

func dropPartitions(s *state.State, t *catalog.Table, limit int) catalog.DropPartitions {
	c := catalog.DropPartitions{Table: t.Path}
	for p := range s.Partitions(t.ID, "") {
		c.IDs = append(c.IDs, p.ID)
		if len(c.IDs) >= limit {
			break
		}
	}
	return c
}

// isScalable reports whether a variant can be scaled down, which is the case if it fills
// the message with list elements.
func isScalable(name string) bool {
	_, how, _ := strings.Cut(name, "/")
	return slices.Contains([]string{"empty", "same", "distinct", "deep"}, how)
}

// forEachVariant calls f with the base command and with each of its variants that can enter
// the log. For variants that can be scaled down, the message size limit is divided by the given
// factor.
func forEachVariant(tb testing.TB, base catalog.Command, scale int, f func(name string, cmd catalog.Command)) {
	tb.Helper()
	// try builds a variant at the message size limit. If the log entry is too large,
	// it retries with a smaller size.
	try := func(name string, build func(limit int) (catalog.Command, error)) {
		for limit := wire.MaxCommandBytes; ; {
			cmd, err := build(limit)
			if cmd != nil && err == nil {
				cmd, err = roundTrip(cmd)
				if err == nil {
					f(name, cmd)
				}
			}

			var e *catalog.Error
			if err != nil && !errors.As(err, &e) {
				tb.Errorf("%s: %v", name, err)
			}
			if e == nil || e.Code != catalog.ErrTooLarge || strings.Contains(name, "=") {
				return
			}
			limit = int(0.98 * float64(limit) * float64(e.Limit) / float64(e.Size))
		}
	}

	try("base", func(int) (catalog.Command, error) { return base, nil })
	req, err := wire.RequestFromCommand(base)
	if err != nil { // only nodes propose this command
		for i := range reflect.TypeOf(base).NumField() {
			try(reflect.TypeOf(base).Field(i).Name, func(limit int) (catalog.Command, error) {
				return inflateField(base, i, limit), nil
			})
		}
		return
	}

	for name, build := range testinflate.Builders(req) {
		if strings.HasPrefix(name, "client.") { // not part of the command
			continue
		}

		try(name, func(limit int) (catalog.Command, error) {
			if isScalable(name) {
				limit /= scale
			}
			if base.Kind() == opcode.ImportBatch { // the sample has more than one row
				limit /= wire.MaxCommandBytes / wire.MaxImportBytes
			}
			req, ok := build(limit).(wire.Request)
			if !ok {
				return nil, nil
			}
			cmd, _, err := wire.CommandFromRequest(req)
			return cmd, err
		})
	}
}

// inflateField inflates a field of a command that has no protobuf message.
func inflateField(base catalog.Command, field, limit int) catalog.Command {
	v := reflect.New(reflect.TypeOf(base)).Elem()
	v.Set(reflect.ValueOf(base))
	switch f := v.Field(field); {
	case f.Kind() == reflect.String:
		f.SetString(strings.Repeat("x", limit))
	case f.CanUint():
		f.SetUint(1<<f.Type().Bits() - 1)
	case f.Kind() == reflect.Slice:
		n := limit / int(f.Type().Elem().Size())
		list := reflect.MakeSlice(f.Type(), n, n)
		for i := 0; i < n && f.Len() > 0; i++ {
			list.Index(i).Set(f.Index(0))
		}
		f.Set(list)
	}
	return v.Interface().(catalog.Command)
}

// Building and encoding lists of a million elements would take most of a minute, so this test
// scales down both the lists and the allocation limit for rejecting them. Package costfuzz
// measures commands at full size.
func TestApply_InflatedCommandsStayWithinLimits(t *testing.T) {
	testkit.Slow(t)
	const scale = 16
	s := populated(t)
	for _, kind := range state.Kinds() {
		t.Run(kind.String(), func(t *testing.T) {
			var worst int64
			for _, c := range samples(t, s, kind) {
				roomy := withRoom(t, c.state, 8<<20)
				full := withRoom(t, c.state, 0)
				if kind != opcode.CancelWrite {
					mustApply(t, roomy, c.cmd)
				}

				forEachVariant(t, c.cmd, scale, func(name string, cmd catalog.Command) {
					for _, before := range []*state.State{roomy, full} {
						var after *state.State
						var res catalog.Result
						bytes := allocated(func() { after, res = apply(before, cmd) })
						limit := int64(maxApplyBytes)
						if isScalable(name) && res.Rejection.Code != catalog.Done && res.Rejection.Code != catalog.ErrNoSpace {
							limit /= scale
						}

						worst = max(worst, bytes)
						if bytes > limit {
							t.Errorf("%s allocates %d bytes, limit %d", name, bytes, limit)
						}

						over := after.Usage().Data - before.Quota()
						if after.Usage().Znodes > before.Usage().Znodes {
							over = after.Usage().Znodes - before.ZnodeQuota()
						}
						if over > growthAtQuota[kind] {
							t.Errorf("%s exceeds the quota by %d bytes, limit %d", name, over, growthAtQuota[kind])
						}
						if n := after.Usage().Clients - before.Usage().Clients; n > max(1024, clientGrowth[kind]) {
							t.Errorf("%s adds %d bytes to the client records, which exceeds its limit", name, n)
						}
						if after.Usage().Data <= before.Usage().Data {
							break // the quota makes no difference
						}
					}
				})
			}
			t.Logf("allocates at most %d bytes", worst)
		})
	}
}

func rejected(c catalog.Code) bool { return c != catalog.Done }

// A command that does not fit in the quota must be rejected before its placements are built.
// Otherwise, one small entry that contains such commands would keep every node busy for seconds.
func TestApply_RejectsBatchCheaplyAtQuota(t *testing.T) {
	const commands, partitionBytes = 256, 4096 * 106
	s := mustApply(t, populated(t), testinflate.Table("db.t", 4096, 1, "p"))
	for name, build := range map[string]func(i int) catalog.Command{
		"CreatePartitions": func(i int) catalog.Command { return testinflate.Partitions("db.t", 16*i, 16) },
		"CreateTable":      func(i int) catalog.Command { return testinflate.Table(fmt.Sprint("db.t", i), 4096, 3) },
	} {
		var batch []catalog.Command
		for i := range commands {
			batch = append(batch, build(i))
		}

		for _, room := range []int64{0, 15 * partitionBytes, 40 * partitionBytes} {
			before := withRoom(t, s, room)
			var after *state.State
			var last catalog.Result
			bytes := allocated(func() { after, last = apply(before, batch...) })
			if last.Rejection.Code != catalog.ErrNoSpace || after.Usage().Data > before.Quota() {
				t.Errorf("%s with room for %d bytes: usage %d of %d, last result %v", name, room, after.Usage().Data,
					before.Quota(), last.Err())
			}
			if limit := 2*(after.Usage().Data-before.Usage().Data) + commands*8<<10; bytes > limit {
				t.Errorf("%s with room for %d bytes: allocates %d bytes, limit %d", name, room, bytes, limit)
			}
		}
	}
}
