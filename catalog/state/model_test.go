package state

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/syscmd"
)

// model is a naive reference implementation of the catalog. It uses plain maps and recomputes all
// derived values. It shares only the command types with the real implementation.
type model struct {
	rev, lease, wall uint64
	term             uint64
	coordinator      int
	limits           [3]uint64 // bucket, partition and replica limits (0 means the default)
	dbs              map[string]*modelDB
	tables           map[string]*modelTable
	dead, deadParts  map[uint64]bool // IDs of dropped tables and partitions
	nextTable        uint64
	nextPart         uint64
	nextClient       uint64
	clients          map[uint64]*modelClient
	kv               map[string]*modelKV
	counters         map[string]uint64
	servers          map[int]*modelServer
	importing        map[string]*modelImport
	principals       map[string]*modelPrincipal
	// leads returns the leader of a bucket. It reads the real catalog, because the model does not
	// implement elections.
	leads func(catalog.BucketRef) (catalog.ServerID, catalog.LeaderEpoch, bool)
	// placementOf is like leads, for all buckets of a table or partition.
	placementOf func(catalog.ObjectRef) *catalog.Placement
	// hasLostLoneReplica reports whether a bucket of a reshard has a single replica, which was damaged during the copy. It
	// also reads the real catalog.
	hasLostLoneReplica func(source, successor catalog.ObjectRef) bool
	// soleCopies returns the number of buckets whose only copy is on the given server. It also
	// reads the real catalog.
	soleCopies func(catalog.ServerID) int
}

type modelImport struct{ baseTable, basePart uint64 }

type modelDB struct {
	comment string
	props   map[string]string
	rev     uint64
	limits  [3]uint64
	created uint64
}

type modelTable struct {
	id          uint64
	buckets, rf int
	automatic   bool // rf follows the servers
	epoch       uint64
	legacy      int // 0 if not set
	partitioned bool
	lake        string // lake format, or empty if there is none
	tiered      bool
	imp         string
	comment     string
	custom      map[string]string
	parts       map[string]*modelPart
	placement   string
	rev         uint64
	layouts     []string
	lakeID      uint64
	stored      modelStored
	reshard     *modelReshard
}

type modelPart struct {
	id        uint64
	own       int // 0 for a legacy partition
	epoch     uint64
	placement string
	stored    modelStored
	reshard   *modelReshard
}

type modelClient struct {
	watermark, active, activeAt, ttl uint64
	results                          map[uint64]outcome
}

type modelKV struct {
	value   string
	version uint64
	session uint64
}

type modelServer struct {
	dir         string
	incarnation uint64
	renewed     uint64
	ttl         uint64
	expired     bool
	copies      bool
	tag         catalog.ServerTag
}

func (v *modelServer) online() bool { return !v.expired && v.tag == catalog.NoTag }

// outcome is the result of a command in plain values.
type outcome struct {
	Code    catalog.Code
	IDs     []uint64
	Count   int
	Epoch   uint64
	Version uint64
	Changed bool
	Rev     uint64
	Buckets []catalog.Code
}

func newModel() *model {
	return &model{
		coordinator: -1, nextClient: 1, dbs: map[string]*modelDB{}, tables: map[string]*modelTable{},
		dead: map[uint64]bool{}, deadParts: map[uint64]bool{},
		clients: map[uint64]*modelClient{}, kv: map[string]*modelKV{}, counters: map[string]uint64{},
		servers:   map[int]*modelServer{},
		importing: map[string]*modelImport{}, principals: map[string]*modelPrincipal{},
	}
}

func no(c catalog.Code) outcome { return outcome{Code: c} }

func (m *model) limit(db string, i int) uint64 {
	v := [3]uint64{4096, 100_000, 65_536}[i]
	if m.limits[i] != 0 {
		v = m.limits[i]
	}
	if d := m.dbs[db]; d != nil && d.limits[i] != 0 {
		v = d.limits[i]
	}
	return v
}

// apply executes one command with deduplication and clocks.
func (m *model) apply(rev uint64, env Envelope, cmd catalog.Command) outcome {
	m.rev = rev
	m.lease = max(m.lease, uint64(env.Lease))
	m.wall = max(m.wall, uint64(max(0, env.Wall)))
	if env.Client == 0 {
		if env.Sequence+env.Ack != 0 {
			return m.at(no(catalog.ErrInvalidArgument))
		}
		return m.at(m.fencedOr(env, cmd))
	}

	c := m.clients[uint64(env.Client)]
	if c == nil {
		return m.at(no(catalog.ErrClientExpired))
	}
	if env.Sequence == 0 {
		return m.at(no(catalog.ErrInvalidArgument))
	}

	c.active = m.lease
	c.activeAt = rev
	c.watermark = max(c.watermark, env.Ack)
	maps.DeleteFunc(c.results, func(seq uint64, _ outcome) bool { return seq <= c.watermark })
	if env.Sequence <= c.watermark {
		return m.at(no(catalog.ErrAlreadyAcknowledged))
	}
	if r, ok := c.results[env.Sequence]; ok {
		return r
	}
	if env.Sequence > c.watermark+4096 {
		return m.at(no(catalog.ErrBusy))
	}

	r := m.at(m.fencedOr(env, cmd))
	c.results[env.Sequence] = r
	return r
}

func (m *model) at(o outcome) outcome {
	o.Rev = m.rev
	return o
}

func (m *model) fencedOr(env Envelope, cmd catalog.Command) outcome {
	if env.Fence.Set && (env.Fence.V.Incarnation != 0 || int(env.Fence.V.Coordinator) != m.coordinator) {
		return no(catalog.ErrFenced)
	}
	return m.run(cmd)
}

func (m *model) run(cmd catalog.Command) outcome {
	switch c := cmd.(type) {
	case NewTerm:
		changed := c.Term > m.term
		if changed {
			m.term = c.Term
			m.coordinator++
		}
		return outcome{Epoch: uint64(max(0, m.coordinator)), Changed: changed}
	case catalog.SetLimits:
		return m.setLimits(c)
	case catalog.CreateDatabase:
		if m.dbs[c.Name] != nil {
			if c.IfNotExists {
				return outcome{}
			}
			return no(catalog.ErrDatabaseAlreadyExist)
		}
		m.dbs[c.Name] = &modelDB{comment: c.Comment, props: map[string]string{}, rev: m.rev, created: m.wall}
		return outcome{Changed: true}
	case catalog.AlterDatabase:
		return m.alterDatabase(c)
	case catalog.DropDatabase:
		return m.dropDatabase(c)
	case catalog.CreateTable:
		return m.createTable(c)
	case catalog.AlterTable:
		return m.alterTable(c)
	case catalog.RescaleTable:
		return m.rescale(c)
	case catalog.ReshardTable:
		return m.reshard(c)
	case syscmd.ReportCopies:
		return m.reportCopies(c)
	case StepReshard:
		return m.stepReshard(c)
	case catalog.DropTable:
		t := m.tables[c.Table]
		if !t.matches(c.TableID) {
			return m.missing(c.IfExists)
		}
		m.drop(c.Table)
		return outcome{IDs: []uint64{t.id}, Changed: true}
	case catalog.CreatePartitions:
		return m.createPartitions(c)
	case catalog.DropPartitions:
		return m.dropPartitions(c)
	case syscmd.ImportBatch:
		return m.importBatch(c)
	default:
		return m.runOther(cmd)
	}
}

func (m *model) missing(ignore bool) outcome {
	if ignore {
		return outcome{}
	}
	return no(catalog.ErrTableNotExist)
}

func (m *model) setLimits(c catalog.SetLimits) outcome {
	set := [3]uint64{uint64(c.Limits.Buckets), uint64(c.Limits.Partitions), uint64(c.Limits.Replicas)}
	for i, most := range []uint64{65_536, 10_000_000, 1_048_576} {
		if set[i] > most {
			return no(catalog.ErrTooLarge)
		}
	}

	to := &m.limits
	if c.Database != "" {
		d := m.dbs[c.Database]
		if d == nil {
			return no(catalog.ErrDatabaseNotExist)
		}
		to = &d.limits
	}

	changed := false
	for i, v := range set {
		if v != 0 && to[i] != v {
			to[i] = v
			changed = true
		}
	}

	if changed && c.Database != "" {
		m.dbs[c.Database].rev = m.rev
	}
	return outcome{Changed: changed}
}

// alterMap applies the properties to set and then the properties to reset. It reports whether
// anything changed.
func alterMap(have map[string]string, set []catalog.Property, reset []string) (map[string]string, bool) {
	out := maps.Clone(have)
	for _, p := range set {
		out[p.Key] = p.Value
	}
	for _, k := range reset {
		delete(out, k)
	}
	return out, !maps.Equal(out, have)
}

func (m *model) alterDatabase(c catalog.AlterDatabase) outcome {
	d := m.dbs[c.Name]
	if d == nil {
		if c.IfExists {
			return outcome{}
		}
		return no(catalog.ErrDatabaseNotExist)
	}
	if c.ExpectedRevision.Set && uint64(c.ExpectedRevision.V) != d.rev {
		return no(catalog.ErrVersionConflict)
	}

	props, changed := alterMap(d.props, c.Set, c.Reset)
	if comment := c.Comment.Or(d.comment); comment != d.comment || changed {
		d.comment = comment
		d.props = props
		d.rev = m.rev
		return outcome{Changed: true}
	}
	return outcome{}
}

func (m *model) dropDatabase(c catalog.DropDatabase) outcome {
	if m.dbs[c.Name] == nil {
		if c.IfExists {
			return outcome{}
		}
		return no(catalog.ErrDatabaseNotExist)
	}

	var tables []string
	for p := range m.tables {
		if strings.HasPrefix(p, c.Name+".") {
			tables = append(tables, p)
		}
	}

	if len(tables) > 0 && !c.Cascade {
		return no(catalog.ErrDatabaseNotEmpty)
	}

	for _, p := range tables {
		m.drop(p)
	}

	delete(m.dbs, c.Name)
	return outcome{Changed: true}
}

func (m *model) drop(path string) {
	t := m.tables[path]
	m.dead[t.id] = true
	m.dropSuccessor(t.reshard)
	delete(m.tables, path)
	for _, other := range m.tables {
		if other.imp == t.imp {
			return
		}
	}
	delete(m.importing, t.imp) // the import is abandoned
}

// unrepaired marks a placement that followRepairs has not seen yet.
const unrepaired = "unrepaired "

// place returns a description of the expected placement, or the code of the expected rejection.
func (m *model) place(id uint64, buckets, rf int) (string, catalog.Code) {
	if len(m.servers) == 0 {
		return "", catalog.Done
	}

	var ids, recent, gone []int
	for _, id := range slices.Sorted(maps.Keys(m.servers)) {
		switch v := m.servers[id]; {
		case v.online():
			ids = append(ids, id)
		case v.tag == catalog.PermanentOffline:
		case v.expired && m.lease >= v.renewed+v.ttl+300_000:
			gone = append(gone, id)
		default:
			recent = append(recent, id)
		}
	}

	n := len(ids)
	if rf > n+len(recent)+len(gone) || 2*n <= rf {
		return "", catalog.ErrInvalidReplicationFactor
	}

	var out []string
	start := int(id % uint64(n))
	shift := int(id / uint64(n) % uint64(max(1, n-1)))
	for b := range buckets {
		round := shift + b/n
		first := (b + start) % n
		list := []int{ids[first]}
		for j := 0; j < min(rf, n)-1; j++ {
			list = append(list, ids[(first+1+(round+j)%(n-1))%n])
		}
		for _, offline := range [][]int{recent, gone} {
			for j := 0; j < len(offline) && len(list) < rf; j++ {
				list = append(list, offline[(int(id)+b+j)%len(offline)])
			}
		}
		out = append(out, fmt.Sprint(list))
	}
	return unrepaired + strings.Join(out, ""), catalog.Done
}

func (m *model) automaticFactor() int {
	for _, rf := range []int{3, 2} {
		if _, code := m.place(0, 1, rf); code == catalog.Done && len(m.servers) > 0 {
			return rf
		}
	}
	return 1
}

func (m *model) createTable(c catalog.CreateTable) outcome {
	db, _, _ := strings.Cut(c.Table, ".")
	if m.dbs[db] == nil {
		return no(catalog.ErrDatabaseNotExist)
	}
	if t := m.tables[c.Table]; t != nil {
		if c.IfNotExists {
			return outcome{IDs: []uint64{t.id}, Count: t.buckets, Epoch: t.epoch}
		}
		return no(catalog.ErrTableAlreadyExist)
	}

	t := &modelTable{
		id: m.nextTable, buckets: int(c.Buckets.Or(1)), partitioned: len(c.PartitionKeys) > 0,
		rf: m.automaticFactor(), automatic: true,
		custom: map[string]string{},
		parts:  map[string]*modelPart{}, rev: m.rev, comment: c.Comment,
	}
	for _, p := range c.Properties {
		switch p.Key {
		case catalog.PropReplication:
			fmt.Sscan(p.Value, &t.rf)
			t.automatic = false
		case catalog.PropLakeFormat:
			t.lake = p.Value
		case catalog.PropLakeEnabled:
			t.tiered = p.Value == "true"
		}
	}

	switch {
	case t.buckets < 1:
		return no(catalog.ErrInvalidTable)
	case uint64(t.buckets) > m.limit(db, 0):
		return no(catalog.ErrBucketMaxNum)
	case t.rf < 1:
		return no(catalog.ErrInvalidConfig)
	}

	if !t.partitioned {
		var code catalog.Code
		t.placement, code = m.place(t.id, t.buckets, t.rf)
		if code != catalog.Done {
			return no(code)
		}
		if uint64(t.buckets*t.rf) > m.limit(db, 2) {
			return no(catalog.ErrTooLarge)
		}
	}

	t.layouts = []string{fmt.Sprint(0, t.buckets)}
	m.tables[c.Table] = t
	m.nextTable++
	return outcome{IDs: []uint64{t.id}, Count: t.buckets, Changed: true}
}

func (m *model) alterTable(c catalog.AlterTable) outcome {
	t := m.tables[c.Table]
	if !t.matches(c.TableID) {
		return m.missing(c.IfExists)
	}
	if t.imp != "" {
		return no(catalog.ErrTableImporting)
	}
	if c.ExpectedRevision.Set && uint64(c.ExpectedRevision.V) != t.rev {
		return no(catalog.ErrVersionConflict)
	}

	custom, changed := alterMap(t.custom, c.Set, c.Reset)
	if comment := c.Comment.Or(t.comment); comment != t.comment || changed {
		t.comment = comment
		t.custom = custom
		t.rev = m.rev
		return outcome{IDs: []uint64{t.id}, Count: t.buckets, Epoch: t.epoch, Changed: true}
	}
	return outcome{}
}

func (m *model) rescale(c catalog.RescaleTable) outcome {
	db, _, _ := strings.Cut(c.Table, ".")
	t := m.tables[c.Table]
	n := int(c.Buckets)
	switch {
	case !t.matches(c.TableID):
		return no(catalog.ErrTableNotExist)
	case c.ExpectedEpoch.Set && uint64(c.ExpectedEpoch.V) != t.epoch:
		return no(catalog.ErrVersionConflict)
	case !t.partitioned:
		return no(catalog.ErrInvalidAlterTable)
	case t.imp != "":
		return no(catalog.ErrTableImporting)
	case n < 1:
		return no(catalog.ErrInvalidAlterTable)
	case t.lake == "iceberg" && t.tiered:
		if uint64(n) > m.limit(db, 0) {
			return no(catalog.ErrBucketMaxNum)
		}
		return no(catalog.ErrInvalidAlterTable)
	case uint64(n) > m.limit(db, 0):
		return no(catalog.ErrBucketMaxNum)
	case n == t.buckets:
		return outcome{IDs: []uint64{t.id}, Count: n, Epoch: t.epoch}
	case t.lake == "paimon" && t.tiered: // TestRescale_RacingCallers covers the steps with a lake
		return no(catalog.ErrInvalidAlterTable)
	}

	m.startEpoch(t, n)
	return outcome{IDs: []uint64{t.id}, Count: n, Epoch: t.epoch, Changed: true}
}

func (m *model) startEpoch(t *modelTable, buckets int) {
	if t.epoch == 0 {
		t.legacy = t.buckets
	}

	t.epoch++
	t.buckets = buckets
	t.rev = m.rev
	t.layouts = append(t.layouts, fmt.Sprint(t.epoch, buckets))
}
