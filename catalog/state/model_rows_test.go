package state

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/syscmd"
)

func (t *modelTable) effective(p *modelPart) int {
	switch {
	case p.own > 0:
		return p.own
	case t.legacy > 0:
		return t.legacy
	default:
		return t.buckets
	}
}

func badValue(v string, create bool) bool {
	reserved := create && strings.HasPrefix(v, "__")
	return v == "" || strings.Contains(v, "$") || reserved
}

// matches reports whether the table exists, and has the given ID if that is set.
func (t *modelTable) matches(id catalog.Opt[catalog.TableID]) bool {
	if t == nil {
		return false
	}
	return !id.Set || uint64(id.V) == t.id
}

func (m *model) open(path string, id catalog.Opt[catalog.TableID]) (*modelTable, catalog.Code) {
	t := m.tables[path]
	switch {
	case !t.matches(id):
		return nil, catalog.ErrTableNotExist
	case !t.partitioned:
		return nil, catalog.ErrTableNotPartitioned
	case t.imp != "":
		return nil, catalog.ErrTableImporting
	}
	return t, catalog.Done
}

func (m *model) createPartitions(c catalog.CreatePartitions) outcome {
	db, _, _ := strings.Cut(c.Table, ".")
	t, code := m.open(c.Table, c.TableID)
	if code != catalog.Done {
		return no(code)
	}

	count := cmp.Or(int(c.Buckets), t.buckets)
	switch {
	case c.Buckets == 0:
	case count < 1:
		return no(catalog.ErrInvalidAlterTable)
	case uint64(count) > m.limit(db, 0):
		return no(catalog.ErrBucketMaxNum)
	case t.lake == "iceberg" && t.tiered:
		return no(catalog.ErrInvalidAlterTable)
	}

	epoch := t.epoch
	if count != t.buckets {
		epoch++
	}

	var res outcome
	fresh := map[string]*modelPart{}
	order := []string{}
	for _, s := range c.Specs {
		v := s[0].Value
		if badValue(v, true) {
			return no(catalog.ErrPartitionSpecInvalid)
		}
		if p := t.parts[v]; p != nil {
			hasOtherCount := c.Buckets != 0 && t.effective(p) != count
			if !c.IfNotExists || hasOtherCount {
				return no(catalog.ErrPartitionAlreadyExists)
			}
			res.IDs = append(res.IDs, p.id)
			res.Count = t.effective(p)
			res.Epoch = p.epoch
			continue
		}

		p := &modelPart{id: m.nextPart + uint64(len(fresh)), own: count, epoch: epoch}
		switch {
		case fresh[v] != nil:
			return no(catalog.ErrInvalidArgument)
		case uint64(len(t.parts)+len(fresh)+1) > m.limit(db, 1):
			return no(catalog.ErrPartitionMaxNum)
		case uint64(count) > m.limit(db, 0):
			return no(catalog.ErrBucketMaxNum)
		}

		if len(c.Assignment) > 0 {
			if code := m.supplied(count, c.Assignment); code != catalog.Done {
				return no(code)
			}
			p.placement = strings.Trim(strings.ReplaceAll(fmt.Sprint(c.Assignment), "] [", "]["), " ")
			p.placement = p.placement[1 : len(p.placement)-1]
		} else {
			p.placement, code = m.place(p.id, count, t.rf)
			if code != catalog.Done {
				return no(code)
			}
		}

		fresh[v] = p
		order = append(order, v)
		if uint64(len(fresh)*count*t.rf) > m.limit(db, 2) {
			return no(catalog.ErrTooLarge)
		}

		res.IDs = append(res.IDs, p.id)
		res.Count = p.own
		res.Epoch = p.epoch
		res.Changed = true
	}

	if len(fresh) > 0 && count != t.buckets {
		m.startEpoch(t, t.buckets)
	}
	for _, v := range order {
		t.parts[v] = fresh[v]
	}

	m.nextPart += uint64(len(fresh))
	return res
}

func (m *model) supplied(buckets int, lists [][]catalog.ServerID) catalog.Code {
	if len(lists) != buckets {
		return catalog.ErrStaleMetadata
	}

	for _, l := range lists {
		for _, id := range l {
			switch v := m.servers[int(id)]; {
			case v == nil:
				return catalog.ErrServerNotExist
			case v.tag == catalog.PermanentOffline:
				return catalog.ErrIneligibleReplica
			case !v.online(): // the generator supplies one replica per bucket
				return catalog.ErrInvalidReplicationFactor
			}
		}
	}
	return catalog.Done
}

func (m *model) dropPartitions(c catalog.DropPartitions) outcome {
	t, code := m.open(c.Table, c.TableID)
	if code != catalog.Done {
		return no(code)
	}
	if len(c.IDs) > 0 && len(c.IDs) != len(c.Specs) {
		return no(catalog.ErrInvalidArgument)
	}

	var res outcome
	victims := map[string]bool{}
	for i, s := range c.Specs {
		v := s[0].Value
		if badValue(v, false) {
			return no(catalog.ErrPartitionSpecInvalid)
		}

		p := t.parts[v]
		wrongID := p != nil && len(c.IDs) > 0 && uint64(c.IDs[i]) != p.id
		if p == nil || wrongID {
			if !c.IfExists {
				return no(catalog.ErrPartitionNotExists)
			}
			continue
		}
		if !victims[v] {
			res.IDs = append(res.IDs, p.id)
		}

		victims[v] = true
		res.Changed = true
	}

	for v := range victims {
		m.deadParts[t.parts[v].id] = true
		m.dropSuccessor(t.parts[v].reshard)
		delete(t.parts, v)
	}
	return res
}

// importBatch imports one table with legacy partitions. The generator produces no other kind of
// import.
func (m *model) importBatch(c syscmd.ImportBatch) outcome {
	key := c.Import.String()
	run := m.importing[key]
	if run == nil {
		run = &modelImport{m.nextTable, m.nextPart}
	}

	next := m.clone()
	for _, row := range c.Tables {
		r := row.Table
		db, _, _ := strings.Cut(r.Path, ".")
		if next.dbs[db] == nil {
			return no(catalog.ErrDatabaseNotExist)
		}
		if have := next.tables[r.Path]; have != nil {
			same := have.id == uint64(r.ID) && have.buckets == int(r.Buckets) && have.epoch == 0 &&
				have.partitioned && have.rf == 1 &&
				have.lake == "" && have.comment == "" && len(have.custom) == 0 && have.layouts[0] == "imported"
			if !same {
				return no(catalog.ErrTableAlreadyExist)
			}
			continue
		}
		if uint64(r.ID) < run.baseTable || next.dead[uint64(r.ID)] || next.hasTable(uint64(r.ID)) {
			return no(catalog.ErrTableAlreadyExist)
		}
		if uint64(r.Buckets) > next.limit(db, 0) {
			return no(catalog.ErrBucketMaxNum)
		}

		next.tables[r.Path] = &modelTable{
			id: uint64(r.ID), buckets: int(r.Buckets), rf: 1, partitioned: true, custom: map[string]string{},
			parts: map[string]*modelPart{},
			imp:   key, rev: m.rev, layouts: []string{"imported"},
		}
		next.nextTable = max(next.nextTable, uint64(r.ID)+1)
	}

	for _, r := range c.Partitions {
		if code := next.importPartition(r, key, run); code != catalog.Done {
			return no(code)
		}
	}

	added := next.rows() > m.rows()
	finishes := c.Last && m.importing[key] != nil
	changed := added || finishes
	if c.Last {
		for _, t := range next.tables {
			if t.imp == key {
				t.imp = ""
				t.rev = m.rev
			}
		}
		delete(next.importing, key)
	} else if added {
		next.importing[key] = run
	}

	*m = *next
	return outcome{Changed: changed}
}

// rows counts tables and partitions.
func (m *model) rows() int {
	n := len(m.tables)
	for _, t := range m.tables {
		n += len(t.parts)
	}
	return n
}

func (m *model) importPartition(r syscmd.ImportPartition, key string, run *modelImport) catalog.Code {
	var t *modelTable
	var db string
	for path, x := range m.tables {
		if x.id == uint64(r.Table) {
			t = x
			db, _, _ = strings.Cut(path, ".")
		}
	}

	if m.isSuccessor(catalog.ObjectRef{Table: r.Table}) { // it exists, but a reshard has created it
		return catalog.ErrInvalidTable
	}
	if t == nil {
		return catalog.ErrTableNotExist
	}
	if have := t.parts[r.Name]; have != nil {
		if have.id == uint64(r.ID) && have.own == 0 {
			return catalog.Done
		}
		return catalog.ErrPartitionAlreadyExists
	}
	if t.imp != key {
		return catalog.ErrInvalidTable
	}

	for _, x := range m.tables {
		for _, p := range x.parts {
			if p.id == uint64(r.ID) {
				return catalog.ErrPartitionAlreadyExists
			}
		}
	}

	isSuccessor := slices.ContainsFunc(m.successors(), func(s *modelReshard) bool {
		return s.successor.V.Partition == catalog.Some(r.ID)
	})
	if uint64(r.ID) < run.basePart || m.deadParts[uint64(r.ID)] || isSuccessor {
		return catalog.ErrPartitionAlreadyExists
	}
	if uint64(len(t.parts)+1) > m.limit(db, 1) {
		return catalog.ErrPartitionMaxNum
	}

	t.parts[r.Name] = &modelPart{id: uint64(r.ID)}
	m.nextPart = max(m.nextPart, uint64(r.ID)+1)
	return catalog.Done
}

func (m *model) hasTable(id uint64) bool {
	for _, t := range m.tables {
		if t.id == id {
			return true
		}
	}
	return m.isSuccessor(catalog.ObjectRef{Table: catalog.TableID(id)})
}

func (m *model) clone() *model {
	c := *m
	c.tables = map[string]*modelTable{}
	for k, t := range m.tables {
		n := *t
		n.parts = map[string]*modelPart{}
		for v, p := range t.parts {
			q := *p
			n.parts[v] = &q
		}
		c.tables[k] = &n
	}

	c.importing = maps.Clone(m.importing)
	return &c
}

func (m *model) runOther(cmd catalog.Command) outcome {
	switch c := cmd.(type) {
	case syscmd.RegisterClient:
		ttl := uint64(3_600_000)
		if c.TTL != 0 {
			ttl = uint64(c.TTL)
		}
		if ttl < 1000 || ttl > 3_600_000 {
			return no(catalog.ErrInvalidArgument)
		}
		id := m.nextClient
		m.nextClient++
		m.clients[id] = &modelClient{active: m.lease, activeAt: m.rev, ttl: ttl, results: map[uint64]outcome{}}
		return outcome{IDs: []uint64{id}, Changed: true}
	case ExpireClients:
		var res outcome
		for _, a := range c.Clients {
			if x := m.clients[uint64(a.ID)]; x != nil && x.activeAt == uint64(a.ActiveRevision) && m.lease-x.active >= x.ttl {
				m.endClient(uint64(a.ID))
				res.Changed = true
			}
		}
		return res
	case syscmd.UnregisterClient:
		there := m.clients[uint64(c.ID)] != nil
		m.endClient(uint64(c.ID))
		return outcome{Changed: there}
	case RenewLeases:
		var res outcome
		for _, id := range c.Clients {
			if x := m.clients[uint64(id)]; x != nil {
				x.active = m.lease
				x.activeAt = m.rev
				res.Changed = true
			}
		}
		return res
	case catalog.PutKV:
		if c.ExpectedVersion.Set && c.ExpectedVersion.V != m.version(c.Key) {
			return no(catalog.ErrVersionConflict)
		}
		if c.Session != 0 && m.clients[uint64(c.Session)] == nil {
			return no(catalog.ErrSessionExpired)
		}
		return outcome{Changed: true, Version: m.put(c.Key, c.Value, c.Session)}
	case catalog.DeleteKV:
		switch {
		case c.ExpectedVersion.Set && c.ExpectedVersion.V != m.version(c.Key):
			return no(catalog.ErrVersionConflict)
		case m.kv[c.Key] == nil && !c.IfExists:
			return no(catalog.ErrKeyNotExist)
		}
		had := m.kv[c.Key] != nil
		delete(m.kv, c.Key)
		return outcome{Changed: had}
	case catalog.Txn:
		return m.txn(c)
	case catalog.AllocateIDs:
		if c.Count < 1 {
			return no(catalog.ErrInvalidArgument)
		}
		first := m.counters[c.Counter]
		m.counters[c.Counter] += c.Count
		var ids []uint64
		for i := range c.Count {
			ids = append(ids, first+i)
		}
		return outcome{IDs: ids, Changed: true}
	case catalog.Grant:
		return m.grant(c)
	case catalog.Revoke:
		return m.revoke(c)
	case catalog.AddToken:
		return m.addToken(c)
	case syscmd.RegisterServer:
		old := m.servers[int(c.ID)]
		if old != nil && old.dir != c.DirectoryID && m.lease-old.renewed < old.ttl {
			return no(catalog.ErrServerIDInUse)
		}
		if old != nil && old.dir != c.DirectoryID && m.soleCopies(c.ID) > 0 {
			return no(catalog.ErrServerIDInUse)
		}

		v := &modelServer{dir: c.DirectoryID, incarnation: m.rev, renewed: m.lease, ttl: uint64(c.TTL), copies: c.Copies}
		if old != nil {
			v.tag = old.tag
		}

		m.servers[int(c.ID)] = v
		return outcome{IDs: []uint64{m.rev}, Changed: true}
	case ExpireServers:
		return m.expire(c.Servers[0])
	case catalog.TagServer:
		return m.tag(c)
	case catalog.UnregisterServer:
		return m.unregister(c)
	case syscmd.AssignPending:
		return m.assignPending(c)
	case catalog.CommitSnapshots:
		return m.commitSnapshots(c)
	case catalog.CommitLakeSnapshot:
		return m.commitLake(c)
	case SweepDropped:
		return outcome{} // the generator's purge cutoff never matches a drop record
	}
	panic("the model does not implement " + cmd.Kind().String())
}

func (m *model) version(k string) uint64 {
	if v := m.kv[k]; v != nil {
		return v.version
	}
	return 0
}

func (m *model) put(k string, v []byte, session catalog.ClientID) uint64 {
	m.kv[k] = &modelKV{string(v), m.version(k) + 1, uint64(session)}
	return m.kv[k].version
}

func (m *model) endClient(id uint64) {
	delete(m.clients, id)
	maps.DeleteFunc(m.kv, func(_ string, v *modelKV) bool { return v.session == id })
}

func (m *model) txn(c catalog.Txn) outcome {
	seen := map[string]bool{}
	for _, o := range c.Ops {
		deletesWithSession := o.Delete && o.Session != 0
		if seen[o.Key] || deletesWithSession {
			return no(catalog.ErrInvalidArgument)
		}
		seen[o.Key] = true
	}

	for _, p := range c.Compares {
		if m.version(p.Key) != p.Version.V {
			return no(catalog.ErrVersionConflict)
		}
	}

	for _, o := range c.Ops {
		if !o.Delete && o.Session != 0 && m.clients[uint64(o.Session)] == nil {
			return no(catalog.ErrSessionExpired)
		}
	}

	var res outcome
	for _, o := range c.Ops {
		switch {
		case !o.Delete:
			res.Version = m.put(o.Key, o.Value, o.Session)
			res.Changed = true
		case m.kv[o.Key] != nil:
			delete(m.kv, o.Key)
			res.Changed = true
		}
	}
	return res
}

func (m *model) expire(e Expiry) outcome {
	v := m.servers[int(e.ID)]
	if v == nil || v.expired || m.lease-v.renewed < v.ttl {
		return outcome{}
	}
	v.expired = true
	return outcome{Changed: true}
}

func (m *model) tag(c catalog.TagServer) outcome {
	v := m.servers[int(c.IDs[0])]
	switch {
	case v == nil:
		return no(catalog.ErrServerNotExist)
	case c.Remove && v.tag != c.Tag:
		return no(catalog.ErrServerTagNotExist)
	case c.Remove:
		v.tag = catalog.NoTag
	case v.tag == c.Tag:
		return outcome{}
	case v.tag != catalog.NoTag:
		return no(catalog.ErrServerTagAlreadyExist)
	default:
		v.tag = c.Tag
	}
	return outcome{Changed: true}
}

func (m *model) unregister(c catalog.UnregisterServer) outcome {
	v := m.servers[int(c.ID)]
	if v == nil {
		return no(catalog.ErrServerNotExist)
	}
	if c.Incarnation.Set && uint64(c.Incarnation.V) != v.incarnation {
		return no(catalog.ErrFenced)
	}

	for _, t := range m.tables {
		all := t.placement
		for _, p := range t.parts {
			all += p.placement
		}
		for _, s := range m.successors() {
			all += s.placement
		}
		for _, word := range strings.FieldsFunc(all, func(r rune) bool { return r == '[' || r == ']' || r == ' ' }) {
			if word == fmt.Sprint(c.ID) {
				return no(catalog.ErrInvalidArgument)
			}
		}
	}

	delete(m.servers, int(c.ID))
	return outcome{Changed: true}
}

// assignPending tries to place every object in ID order. Generated objects are small, so only the
// command's replica limit can stop the placement.
func (m *model) assignPending(c syscmd.AssignPending) outcome {
	if len(m.servers) == 0 {
		return outcome{}
	}

	raised := false
	for _, t := range m.tables {
		if rf := m.automaticFactor(); t.automatic && t.rf < rf {
			t.rf = rf
			t.rev = m.rev
			raised = true
		}
	}

	bound := min(m.limit("", 2), 65_536)
	if c.MaxReplicas > 0 {
		bound = min(bound, uint64(c.MaxReplicas))
	}

	var used uint64
	full := false
	try := func(id uint64, buckets, rf int, db string, to *string) bool {
		need := uint64(buckets * rf)
		if full || need > m.limit(db, 2) {
			return false
		}

		text, code := m.place(id, buckets, rf)
		if used+need > bound && (used > 0 || need <= bound) {
			full = true
			return false
		}
		if code != catalog.Done {
			return false
		}

		*to, used = text, used+need
		full = need > bound
		return true
	}

	for _, path := range m.byID() {
		t := m.tables[path]
		db, _, _ := strings.Cut(path, ".")
		if !t.partitioned && t.placement == "" && t.imp == "" && try(t.id, t.buckets, t.rf, db, &t.placement) {
			t.rev = m.rev
		}
	}

	for _, path := range m.byID() {
		t := m.tables[path]
		db, _, _ := strings.Cut(path, ".")
		if t.imp != "" {
			continue
		}

		names := slices.SortedFunc(maps.Keys(t.parts), func(a, b string) int {
			return int(t.parts[a].id) - int(t.parts[b].id)
		})
		for _, v := range names {
			if p := t.parts[v]; p.placement == "" {
				try(p.id, t.effective(p), t.rf, db, &p.placement)
			}
		}
	}
	return outcome{Changed: used > 0 || raised}
}

func (m *model) byID() []string {
	return slices.SortedFunc(maps.Keys(m.tables), func(a, b string) int {
		return int(m.tables[a].id) - int(m.tables[b].id)
	})
}
