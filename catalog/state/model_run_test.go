package state

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"pgregory.net/rapid"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/opcode"
	"github.com/stavedb/stave/internal/syscmd"
)

// TestModel applies random commands in random batches to both the catalog and the model. Clients
// retry, skip sequence numbers, acknowledge results and expire. After each command the test
// compares the results and the visible state, and checks the invariants. At the end it verifies
// that earlier published states are unchanged.
func TestModel(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		n := rapid.IntRange(1, 300).Draw(t, "commands")
		r := &modelRun{
			t: t, m: newModel(), tx: New().Begin(), rnd: rand.New(rand.NewPCG(rapid.Uint64().Draw(t, "seed"), 0)),
		}
		r.last = r.tx.Publish()
		r.m.leads = r.leads
		r.m.placementOf = r.settledPlacement
		r.m.hasLostLoneReplica = r.hasLostLoneReplica
		r.m.soleCopies = func(id catalog.ServerID) int { return r.tx.View().soleCopies(id) }
		for _, cmd := range modelPrelude() {
			r.apply(cmd)
		}

		for range n {
			r.envelope()
			r.apply(r.command())
		}

		for _, k := range r.kept {
			if err := k.s.Check(); err != nil || k.s.Hash() != k.hash {
				t.Fatalf("published state at revision %d was mutated: hash %x, was %x, check %v", k.s.Revision(),
					k.s.Hash(), k.hash, err)
			}
		}
		reload(t, r.tx.Publish())
	})
}

type modelRun struct {
	executed map[catalog.Revision]catalog.Command
	rnd      *rand.Rand
	t        *rapid.T
	m        *model
	tx       *Txn
	rev      uint64
	env      Envelope
	last     *State
	kept     []keptState
}

// modelPrelude returns commands that create rows, so that most random commands
// have an effect.
func modelPrelude() []catalog.Command {
	return []catalog.Command{
		catalog.CreateDatabase{Name: "a"},
		catalog.CreateDatabase{Name: "b"},
		ordersTable("a.t", 4),
		plainTable("b.t", 3),
		syscmd.RegisterClient{},
		syscmd.RegisterClient{},
		syscmd.ImportBatch{
			Import: catalog.ImportID{
				Revision: 1,
			},
			Tables: []syscmd.ImportTable{exportedTable(2, "a.u", 4)},
			Partitions: []syscmd.ImportPartition{
				legacyRow(2, 0, "l1"),
			},
			Last: true,
		},
	}
}

func one[T any](r *modelRun, from []T) T { return from[r.rnd.IntN(len(from))] }

func (r *modelRun) between(low, high int) int { return low + r.rnd.IntN(high-low+1) }

func (r *modelRun) upTo(low, high uint64) uint64 { return low + r.rnd.Uint64N(high-low+1) }

func (r *modelRun) some(from []string) []string {
	out := make([]string, r.between(1, 3))
	for i := range out {
		out[i] = one(r, from)
	}
	return out
}

// apply executes one command in the catalog and in the model, and compares
// results and states.
func (r *modelRun) apply(cmd catalog.Command) {
	t := r.t
	r.rev += r.upTo(1, 3)
	passed := catalog.Millis(one(r, []int{0, 0, 1, 1, 5_000, 5_000, 5_000, 4_000_000}))
	r.env.Lease += passed
	r.env.Wall += passed + catalog.Millis(r.between(-5, 20))
	want := r.m.apply(r.rev, r.env, cmd)
	res, ev := r.tx.Apply(catalog.Revision(r.rev), r.env, cmd)
	got := outcome{
		Code: res.Rejection.Code, Count: int(res.BucketCount + res.Moves + res.LedBuckets + res.LostBuckets),
		Epoch: uint64(res.LayoutEpoch) + uint64(res.Coordinator), Version: res.Version, Changed: res.Changed,
		Rev: uint64(res.Revision), Buckets: res.Buckets,
	}
	if r.executed == nil {
		r.executed = map[catalog.Revision]catalog.Command{}
	}

	r.executed[catalog.Revision(r.rev)] = cmd
	if res.Err() == nil { // a duplicate gets an earlier command's result
		got.IDs = resultIDs(r.executed[res.Revision], &res)
	}
	if d := cmp.Diff(want, got); d != "" {
		t.Fatalf("result of %s %+v with envelope %+v differs from the model (error %v)\n-model +catalog\n%s", cmd.Kind(),
			cmd, r.env, res.Err(), d)
	}
	if ev != nil {
		if len(ev.Changes) == 0 || !res.Changed || uint64(ev.Revision) != r.rev {
			t.Fatalf("%s emitted event %+v, which is inconsistent with result %+v", cmd.Kind(), ev, res)
		}
	}

	now := r.tx.View()
	if cmd.Kind() == opcode.RegisterServer || cmd.Kind() == opcode.ExpireServers {
		r.followElections(now)
	}

	r.followRepairs(now)
	r.m.recordLossEpochs()

	err := errors.Join(now.Check(), checkEvent(ev))
	if r.last != nil { // the state before this command was published
		err = errors.Join(err, checkStep(r.last, now))
	}
	if err != nil {
		t.Fatalf("invariant violated after %s %+v: %v", cmd.Kind(), cmd, err)
	}
	if d := cmp.Diff(r.m.dump(), dump(now)); d != "" {
		t.Fatalf("state after %s %+v: -model +catalog\n%s", cmd.Kind(), cmd, d)
	}

	r.last = nil
	if r.between(0, 3) > 0 {
		r.last = r.tx.Publish()
		r.kept = append(r.kept, keptState{r.last, r.last.Hash()})
	}
}

// followElections copies table revisions from the catalog into the model. It does so for tables
// whose bucket leaders changed when a server expired or registered again. The model does not
// implement elections; other tests cover them.
func (r *modelRun) followElections(now *State) {
	for path, t := range r.m.tables {
		if row, ok := now.Table(path); ok && t.placement != "" && uint64(row.Revision) == r.rev {
			t.rev = r.rev
		}
	}
}

// followRepairs copies new placements from the catalog into the model, if they differ from the model's
// only in the choice of online servers. The model does not implement the goals; other tests cover them.
func (r *modelRun) followRepairs(now *State) {
	maskOnline := func(placement string) string {
		return serverNumber.ReplaceAllStringFunc(placement, func(number string) string {
			id, _ := strconv.Atoi(number)
			if v := r.m.servers[id]; v != nil && v.online() {
				return "online"
			}
			return number
		})
	}
	follow := func(modeled *string, p *catalog.Placement) {
		want, isNew := strings.CutPrefix(*modeled, unrepaired)
		got := dumpReplicas(p)
		if isNew && maskOnline(got) == maskOnline(want) {
			*modeled = got
		}
	}

	for _, s := range r.m.successors() {
		_, placement, _ := now.findPlacement(objectOf(s.successor.V.Bucket(0)))
		follow(&s.placement, placement)
	}

	for path, t := range r.m.tables {
		row, ok := now.Table(path)
		if !ok {
			continue
		}
		follow(&t.placement, row.Placement)
		for name, p := range t.parts {
			if partition, ok := now.Partition(row.ID, name); ok {
				follow(&p.placement, partition.Placement)
			}
		}
	}
}

var serverNumber = regexp.MustCompile(`\d+`)

// envelope picks a random client, sequence number, watermark and fence. The values often represent
// a retry or a client error.
func (r *modelRun) envelope() {
	r.env.Client = 0
	r.env.Sequence = 0
	r.env.Ack = 0
	r.env.Fence = catalog.Opt[Fence]{}
	if r.between(0, 19) == 0 {
		r.env.Fence = catalog.Some(Fence{Incarnation: 0, Coordinator: catalog.CoordinatorEpoch(r.between(-1, 2))})
	}
	if r.between(0, 1) == 0 {
		return
	}

	r.env.Client = catalog.ClientID(r.upTo(1, r.m.nextClient))
	var mark uint64
	if c := r.m.clients[uint64(r.env.Client)]; c != nil {
		mark = c.watermark
	}

	r.env.Sequence = mark +
		one(r, []uint64{0, 1, 2, 3, 1 + r.upTo(0, 30), 1 + r.upTo(0, 30), 1 + r.upTo(0, 30), 1 + r.upTo(0, 30), 4096, 4097})
	r.env.Ack = mark + one(r, []uint64{0, 0, 0, 0, 0, 1, 9})
}

func (r *modelRun) pick(_ string, from ...string) string {
	return one(r, from)
}

func (r *modelRun) coin(_ string) bool { return r.rnd.IntN(2) == 0 }

func (r *modelRun) path() string { return r.pick("table", "a.t", "a.u", "b.t") }

// tableID returns no ID, the correct ID or a wrong ID at random.
func (r *modelRun) tableID(path string) catalog.Opt[catalog.TableID] {
	t := r.m.tables[path]
	if t == nil || r.coin("no id") {
		return catalog.Opt[catalog.TableID]{}
	}
	return catalog.Some(catalog.TableID(t.id + one(r, []uint64{0, 0, 0, 1})))
}

func (r *modelRun) specs() []catalog.PartitionSpec {
	values := r.some([]string{"1", "2", "3", "4", "5", "6", "7", "8", "1", "2", "3", "$", "__x"})
	return dt(values...)
}

func (r *modelRun) command() catalog.Command {
	if sources := r.m.sources(); len(sources) > 0 && r.coin("advance a reshard") {
		return r.reshardProgress(one(r, sources))
	}

	switch kind := one(r, modelKinds); kind {
	case opcode.ReshardTable:
		return r.reshardCommand()
	case opcode.NewTerm:
		return NewTerm{Term: r.upTo(0, 9)}
	case opcode.SetLimits:
		c := catalog.SetLimits{Database: r.pick("scope", "", "a", "b")}
		c.Limits.Buckets = one(r, []uint32{0, 3, 8, 4096, 65_537})
		c.Limits.Partitions = one(r, []uint32{0, 0, 3, 100})
		c.Limits.Replicas = one(r, []uint32{0, 0, 10, 65_536})
		return c
	case opcode.CreateDatabase:
		return catalog.CreateDatabase{
			Name:        r.pick("db", "a", "b"),
			Comment:     r.pick("comment", "", "x"),
			IfNotExists: r.coin("if"),
		}
	case opcode.AlterDatabase:
		c := catalog.AlterDatabase{Name: r.pick("db", "a", "b"), IfExists: r.coin("if")}
		c.Set, c.Reset, c.Comment = r.alteration()
		if d := r.m.dbs[c.Name]; d != nil && r.coin("expect") {
			c.ExpectedRevision = catalog.Some(catalog.Revision(d.rev + r.upTo(0, 1)))
		}
		return c
	case opcode.DropDatabase:
		return catalog.DropDatabase{Name: r.pick("db", "a", "b"), Cascade: r.between(0, 4) == 0, IfExists: r.coin("if")}
	case opcode.CreateTable:
		c := ordersTable(r.path(), int32(r.between(0, 9)))
		if r.between(0, 3) == 0 {
			c = plainTable(c.Table, c.Buckets.V)
		}
		c.IfNotExists = r.coin("if")
		c.Properties = []catalog.Property{replication(one(r, []int{1, 1, 1, 2, 2, 3, 3, 3, 5, 0}))}
		if f := r.pick("lake", "", "", "paimon", "iceberg"); f != "" {
			c.Properties = append(c.Properties, catalog.Property{Key: catalog.PropLakeFormat, Value: f},
				catalog.Property{Key: catalog.PropLakeEnabled, Value: "true"})
		}
		return c
	case opcode.AlterTable:
		path := r.path()
		c := catalog.AlterTable{Table: path, TableID: r.tableID(path), IfExists: r.coin("if")}
		c.Set, c.Reset, c.Comment = r.alteration()
		if x := r.m.tables[path]; x != nil && r.coin("expect") {
			c.ExpectedRevision = catalog.Some(catalog.Revision(x.rev + r.upTo(0, 1)))
		}
		return c
	case opcode.RescaleTable:
		path := r.path()
		c := catalog.RescaleTable{
			Table: path, TableID: r.tableID(path), Buckets: int32(r.between(-1, 9)),
		}
		if x := r.m.tables[path]; x != nil && r.coin("expect") {
			c.ExpectedEpoch = catalog.Some(catalog.Epoch(max(0, int(x.epoch)+r.between(-1, 1))))
		}
		return c
	case opcode.DropTable:
		path := r.path()
		return catalog.DropTable{Table: path, TableID: r.tableID(path), IfExists: r.coin("if")}
	case opcode.CreatePartitions:
		return r.creation()
	case opcode.DropPartitions:
		path := r.path()
		c := catalog.DropPartitions{Table: path, TableID: r.tableID(path), Specs: r.specs(), IfExists: r.coin("if")}
		if r.coin("ids") {
			for range c.Specs {
				c.IDs = append(c.IDs, catalog.PartitionID(r.upTo(0, r.m.nextPart+1)))
			}
		}
		return c
	default:
		return r.otherCommand(kind)
	}
}

func (r *modelRun) alteration() (set []catalog.Property, reset []string, comment catalog.Opt[string]) {
	if r.coin("set") {
		set = []catalog.Property{{Key: r.pick("key", "k", "l"), Value: r.pick("value", "1", "2")}}
	}
	if r.coin("reset") {
		reset = []string{r.pick("reset key", "k", "l")}
	}
	if r.coin("comment") {
		comment = catalog.Some(r.pick("comment text", "", "x"))
	}
	return set, reset, comment
}

func (r *modelRun) creation() catalog.CreatePartitions {
	path := r.path()
	c := catalog.CreatePartitions{Table: path, TableID: r.tableID(path), Specs: r.specs(), IfNotExists: r.coin("if")}
	if r.between(0, 3) == 0 {
		c.Buckets = int32(r.between(-1, 9))
	}
	if x := r.m.tables[path]; x != nil && r.between(0, 4) == 0 {
		for range max(1, x.buckets-r.between(0, 1)) {
			c.Assignment = append(c.Assignment, slices.Repeat([]catalog.ServerID{catalog.ServerID(r.between(0, 4))}, 1))
		}
		if x.rf > 1 {
			c.Assignment = nil // the model derives the replica count from the replication factor
		}
	}
	return c
}

var modelKinds = []catalog.Kind{
	opcode.NewTerm,
	opcode.SetLimits,
	opcode.CreateDatabase,
	opcode.CreateDatabase,
	opcode.AlterDatabase,
	opcode.CreateTable,
	opcode.CreateTable,
	opcode.CreateTable,
	opcode.AlterTable,
	opcode.RescaleTable,
	opcode.RescaleTable,
	opcode.RescaleTable,
	opcode.ReshardTable,
	opcode.ReshardTable,
	opcode.ReshardTable,
	opcode.DropTable,
	opcode.CreatePartitions,
	opcode.CreatePartitions,
	opcode.CreatePartitions,
	opcode.CreatePartitions,
	opcode.DropPartitions,
	opcode.ImportBatch,
	opcode.ImportBatch,
	opcode.RegisterClient,
	opcode.ExpireClients,
	opcode.UnregisterClient,
	opcode.RenewLeases,
	opcode.PutKV,
	opcode.PutKV,
	opcode.DeleteKV,
	opcode.Txn,
	opcode.AllocateIDs,
	opcode.RegisterServer,
	opcode.RegisterServer,
	opcode.UnregisterServer,
	opcode.AssignPending,
	opcode.SweepDropped,
	opcode.DropDatabase,
	opcode.CommitSnapshots,
	opcode.CommitSnapshots,
	opcode.CommitSnapshots,
	opcode.CommitLakeSnapshot,
	opcode.CommitLakeSnapshot,
	opcode.Grant,
	opcode.Grant,
	opcode.Revoke,
	opcode.AddToken,
	opcode.RegisterServer,
	opcode.ExpireServers,
	opcode.TagServer,
}

func (r *modelRun) otherCommand(kind catalog.Kind) catalog.Command {
	key := func() string { return r.pick("kv key", "k1", "k2", "k3") }
	version := func() uint64 { return r.upTo(0, 3) }
	session := func() catalog.ClientID { return catalog.ClientID(r.upTo(0, min(r.m.nextClient, 4))) }
	switch kind {
	case opcode.CommitSnapshots, opcode.CommitLakeSnapshot:
		return r.storageCommand(kind)
	case opcode.ImportBatch:
		return r.importBatch()
	case opcode.RegisterClient:
		return syscmd.RegisterClient{TTL: []catalog.Millis{0, 0, 1000, 60_000, 999, 3_600_001}[r.between(0, 5)]}
	case opcode.ExpireClients:
		var c ExpireClients
		for _, id := range slices.Sorted(maps.Keys(r.m.clients)) {
			if r.coin("expire") {
				c.Clients = append(c.Clients,
					ClientActivity{catalog.ClientID(id), catalog.Revision(r.m.clients[id].activeAt - r.upTo(0, 1))})
			}
		}
		return c
	case opcode.UnregisterClient:
		return syscmd.UnregisterClient{ID: catalog.ClientID(r.upTo(1, r.m.nextClient))}
	case opcode.RenewLeases:
		return RenewLeases{Clients: []catalog.ClientID{session(), session()}}
	case opcode.PutKV:
		c := catalog.PutKV{Key: key(), Value: []byte(r.pick("value", "", "v")), Session: session()}
		if r.coin("expect") {
			c.ExpectedVersion = catalog.Some(version())
		}
		return c
	case opcode.DeleteKV:
		c := catalog.DeleteKV{Key: key(), IfExists: r.coin("if")}
		if r.coin("expect") {
			c.ExpectedVersion = catalog.Some(version())
		}
		return c
	case opcode.Txn:
		c := catalog.Txn{
			Ops: []catalog.Op{{Key: key(), Value: []byte("t")}, {Key: key(), Delete: r.coin("delete"), Session: session()}},
		}
		for range r.between(0, 2) {
			k := key()
			c.Compares = append(c.Compares, catalog.Compare{Key: k, Version: catalog.Some(r.m.version(k) + r.upTo(0, 1))})
		}
		return c
	case opcode.AllocateIDs:
		return catalog.AllocateIDs{Counter: r.pick("counter", "x", "y"), Count: r.upTo(0, 5)}
	case opcode.RegisterServer:
		return syscmd.RegisterServer{
			ID:          catalog.ServerID(r.between(0, 4)),
			DirectoryID: r.pick("dir", "d1", "d1", "d2"),
			Listeners:   []string{"h:1"},
			TTL:         10_000,
			Copies:      r.between(0, 9) > 0,
		}
	case opcode.ExpireServers:
		e := Expiry{ID: catalog.ServerID(r.between(0, 4))}
		if v := r.m.servers[int(e.ID)]; v != nil { // the generator does not renew server leases
			e.Incarnation = catalog.ServerIncarnation(v.incarnation)
			e.RenewRevision = catalog.Revision(v.incarnation)
		}
		return ExpireServers{Servers: []Expiry{e}}
	case opcode.TagServer:
		return catalog.TagServer{
			IDs:    ids(catalog.ServerID(r.between(0, 4))),
			Tag:    one(r, []catalog.ServerTag{catalog.PermanentOffline, catalog.TemporaryOffline}),
			Remove: r.coin("remove"),
		}
	case opcode.UnregisterServer:
		c := catalog.UnregisterServer{ID: catalog.ServerID(r.between(0, 4))}
		if v, ok := r.m.servers[int(c.ID)]; ok && r.coin("incarnation") {
			c.Incarnation = catalog.Some(catalog.ServerIncarnation(v.incarnation + uint64(r.between(0, 1))))
		}
		return c
	case opcode.Grant, opcode.Revoke, opcode.AddToken:
		return r.accessCommand(kind)
	case opcode.AssignPending:
		return syscmd.AssignPending{MaxReplicas: one(r, []uint32{0, 1, 5, 20})}
	default:
		return SweepDropped{Max: 10}
	}
}

func (r *modelRun) importBatch() syscmd.ImportBatch {
	c := syscmd.ImportBatch{Import: catalog.ImportID{Revision: catalog.Revision(r.between(1, 2))}, Last: r.coin("last")}
	path := r.path()
	id := catalog.TableID(r.upTo(0, r.m.nextTable+2))
	if x := r.m.tables[path]; x != nil && r.coin("same") {
		id = catalog.TableID(x.id)
	}
	if r.coin("with table") {
		c.Tables = []syscmd.ImportTable{exportedTable(id, path, int32(r.between(1, 9)))}
	}

	for range r.between(0, 2) {
		c.Partitions = append(c.Partitions,
			legacyRow(id, catalog.PartitionID(r.upTo(0, r.m.nextPart+3)), r.pick("name", "l1", "l2", "1")))
	}
	return c
}

// dump lists the visible state in the same order as model.dump.
func dump(s *State) []string {
	var out []string
	c := s.Cluster()
	out = append(out, fmt.Sprint("cluster ", c.Term, c.Coordinator, c.NextTable, c.NextPartition, c.NextClient, c.Lease,
		c.Wall, " at ", s.Revision()))
	for d := range s.Databases() {
		out = append(out, fmt.Sprintf("db %s %q %v rev %d created %d", d.Name, d.Comment, d.Properties,
			d.Revision, d.CreateTime))
	}

	for t := range s.Tables("") {
		out = append(out, fmt.Sprintf("table %s %d buckets %d epoch %d legacy %d custom %v %q rev %d %s lake %d, %s", t.Path,
			t.ID, t.Buckets, t.Epoch,
			t.LegacyCount.V, t.CustomProperties, t.Comment, t.Revision, dumpReplicas(t.Placement), s.LakeSnapshot(t.ID).ID,
			dumpStored(s, t.ID, catalog.Opt[catalog.PartitionID]{})))
		out = append(out, dumpReshard(s, t.Reshard)...)
		for p := range s.Partitions(t.ID, "") {
			n, err := catalog.EffectiveCount(t, p)
			out = append(out, fmt.Sprintf("  %s %d count %d %v epoch %d %s %s", p.Name, p.ID, n, err, p.Epoch,
				dumpReplicas(p.Placement),
				dumpStored(s, t.ID, catalog.Some(p.ID))))
			out = append(out, dumpReshard(s, p.Reshard)...)
		}
	}

	for v := range s.KeyValues("") {
		out = append(out, fmt.Sprintf("kv %s %q %d of %d", v.Key, v.Value, v.Version, v.Session))
	}

	for v := range s.Counters() {
		out = append(out, fmt.Sprintf("counter %s %d", v.Name, v.Next))
	}

	for v := range s.Servers() {
		out = append(out, fmt.Sprintf("server %d %s %d", v.ID, v.DirectoryID, v.Incarnation))
	}

	for p := range s.Principals() {
		out = append(out, dumpPrincipal(p))
	}

	for v := range s.Clients() {
		n := 0
		for range v.Results() {
			n++
		}
		out = append(out, fmt.Sprintf("client %d %d active %d %d results %d", v.ID, v.Watermark, v.ActiveTime,
			v.ActiveRevision, n))
	}
	return out
}

func dumpReplicas(p *catalog.Placement) (text string) {
	for i := range p.Len() {
		text += fmt.Sprint(p.Bucket(i).Replicas)
	}
	return text
}

func properties(m map[string]string) (out []catalog.Property) {
	for _, k := range slices.Sorted(maps.Keys(m)) {
		out = append(out, catalog.Property{Key: k, Value: m[k]})
	}
	return out
}

func (m *model) dump() []string {
	out := []string{
		fmt.Sprint("cluster ", m.term, m.coordinator, m.nextTable, m.nextPart, m.nextClient, m.lease, m.wall, " at ", m.rev),
	}
	for _, n := range slices.Sorted(maps.Keys(m.dbs)) {
		d := m.dbs[n]
		out = append(out, fmt.Sprintf("db %s %q %v rev %d created %d", n, d.comment, properties(d.props), d.rev, d.created))
	}

	for _, n := range slices.Sorted(maps.Keys(m.tables)) {
		t := m.tables[n]
		out = append(out, fmt.Sprintf("table %s %d buckets %d epoch %d legacy %d custom %v %q rev %d %s lake %d, %s", n,
			t.id, t.buckets, t.epoch, t.legacy,
			properties(t.custom), t.comment, t.rev, t.placement, t.lakeID, t.stored))
		out = append(out, t.reshard.dump()...)
		for _, v := range slices.Sorted(maps.Keys(t.parts)) {
			p := t.parts[v]
			out = append(out, fmt.Sprintf("  %s %d count %d %v epoch %d %s %s", v, p.id, t.effective(p), nil, p.epoch,
				p.placement, p.stored))
			out = append(out, p.reshard.dump()...)
		}
	}

	for _, k := range slices.Sorted(maps.Keys(m.kv)) {
		out = append(out, fmt.Sprintf("kv %s %q %d of %d", k, m.kv[k].value, m.kv[k].version, m.kv[k].session))
	}

	for _, k := range slices.Sorted(maps.Keys(m.counters)) {
		out = append(out, fmt.Sprintf("counter %s %d", k, m.counters[k]))
	}

	for _, id := range slices.Sorted(maps.Keys(m.servers)) {
		out = append(out, fmt.Sprintf("server %d %s %d", id, m.servers[id].dir, m.servers[id].incarnation))
	}

	for _, name := range slices.Sorted(maps.Keys(m.principals)) {
		out = append(out, m.principals[name].dump(name))
	}

	for _, id := range slices.Sorted(maps.Keys(m.clients)) {
		c := m.clients[id]
		out = append(out, fmt.Sprintf("client %d %d active %d %d results %d", id, c.watermark, c.active,
			c.activeAt, len(c.results)))
	}
	return out
}
