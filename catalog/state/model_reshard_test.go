package state

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/syscmd"
)

// modelReshard models a reshard together with its successor.
type modelReshard struct {
	buckets   int
	successor catalog.Opt[catalog.ObjectRef]
	placement string // of the successor
	// losses lists the loss epochs of all buckets at the successor's creation. The catalog only has their sum.
	losses []catalog.LeaderEpoch
	stages []catalog.CopyStage
	// reporters has the leader epoch of each stage.
	reporters        []catalog.LeaderEpoch
	seal, deadline   uint64
	restarts, failed int
	// samplesOnly is set until the keys of a source with one bucket are confirmed. All modeled tables have bucket keys.
	samplesOnly bool
}

func (r *modelReshard) dump() []string {
	if r == nil {
		return nil
	}
	line := fmt.Sprintf(
		"reshard %d %v %s %d %d %d %d %t",
		r.buckets, r.successor, r.placement, r.stages, r.seal, r.restarts, r.failed, r.samplesOnly,
	)
	return []string{line}
}

func dumpReshard(s *State, r *catalog.Reshard) []string {
	if r == nil {
		return nil
	}

	m := modelReshard{
		buckets: int(r.Buckets), successor: r.Successor, seal: uint64(r.Seal), restarts: int(r.Restarts),
		failed: int(r.FailedSwitches), samplesOnly: r.SamplesOnly,
	}
	if r.Successor.Set {
		successor, _ := s.owner(r.Successor.V)
		m.placement = dumpReplicas(successor.placement())
	}
	for _, c := range r.Copies {
		m.stages = append(m.stages, c.Stage)
	}
	return m.dump()
}

// modelSource is a table without partitions, or a partition with its table.
type modelSource struct {
	path  string
	table *modelTable
	part  *modelPart // may be nil
}

func (s modelSource) ref() catalog.ObjectRef {
	ref := catalog.ObjectRef{Table: catalog.TableID(s.table.id)}
	if s.part != nil {
		ref.Partition = catalog.Some(catalog.PartitionID(s.part.id))
	}
	return ref
}

func (s modelSource) reshard() *modelReshard {
	if s.part != nil {
		return s.part.reshard
	}
	return s.table.reshard
}

func (s modelSource) layout() (count int, placement string) {
	if s.part != nil {
		return s.table.effective(s.part), s.part.placement
	}
	return s.table.buckets, s.table.placement
}

func (m *model) putReshard(s modelSource, r *modelReshard) {
	if s.part != nil {
		s.part.reshard = r
		return
	}
	s.table.reshard = r
	s.table.rev = m.rev
}

// sources returns the tables and partitions that are being resharded.
func (m *model) sources() (out []modelSource) {
	for _, path := range m.byID() {
		t := m.tables[path]
		out = append(out, modelSource{path: path, table: t})
		for _, name := range slices.Sorted(maps.Keys(t.parts)) {
			out = append(out, modelSource{path: path, table: t, part: t.parts[name]})
		}
	}
	return slices.DeleteFunc(out, func(s modelSource) bool { return s.reshard() == nil })
}

func (m *model) findSource(ref catalog.ObjectRef) (modelSource, bool) {
	for _, s := range m.sources() {
		if s.ref() == ref {
			return s, true
		}
	}
	return modelSource{}, false
}

// successors returns the reshards that have a successor.
func (m *model) successors() (out []*modelReshard) {
	for _, s := range m.sources() {
		if s.reshard().successor.Set {
			out = append(out, s.reshard())
		}
	}
	return out
}

func (m *model) isSuccessor(ref catalog.ObjectRef) bool {
	return slices.ContainsFunc(m.successors(), func(r *modelReshard) bool { return r.successor.V == ref })
}

func (m *model) lossEpochs(s modelSource) (epochs []catalog.LeaderEpoch) {
	for _, object := range []catalog.ObjectRef{s.ref(), s.reshard().successor.V} {
		for _, b := range m.placementOf(object).Buckets() {
			epochs = append(epochs, b.LossEpoch)
		}
	}
	return epochs
}

// recordLossEpochs completes the successors that the catalog has just created.
func (m *model) recordLossEpochs() {
	for _, s := range m.sources() {
		if r := s.reshard(); r.successor.Set && r.losses == nil {
			r.losses = m.lossEpochs(s)
		}
	}
}

// slowestStage returns the stage that the current leaders of all source buckets have reported.
func (m *model) slowestStage(s modelSource) catalog.CopyStage {
	r := s.reshard()
	if !r.successor.Set {
		return catalog.CopyPending
	}

	for _, b := range m.placementOf(r.successor.V).Buckets() {
		if b.Leader == catalog.NoServer {
			return catalog.CopyPending
		}
	}
	for i, b := range m.placementOf(s.ref()).Buckets() {
		if b.LeaderEpoch != r.reporters[i] {
			return catalog.CopyPending
		}
	}
	return slices.Min(r.stages)
}

func (m *model) reshard(c catalog.ReshardTable) outcome {
	t := m.tables[c.Table]
	switch {
	case !t.matches(c.TableID):
		return no(catalog.ErrTableNotExist)
	case !t.partitioned && len(c.Partition) > 0:
		return no(catalog.ErrTableNotPartitioned)
	case t.imp != "":
		return no(catalog.ErrTableImporting)
	case t.partitioned && len(c.Partition) == 0:
		return no(catalog.ErrPartitionSpecInvalid)
	}

	s := modelSource{path: c.Table, table: t}
	if t.partitioned {
		s.part = t.parts[c.Partition[0].Value]
	}
	if t.partitioned && s.part == nil {
		return no(catalog.ErrPartitionNotExists)
	}

	count, placement := s.layout()
	running := s.reshard()
	isRepeated := running != nil && running.buckets == int(c.Buckets)
	res := outcome{IDs: []uint64{t.id}, Count: count}
	switch {
	case c.Cancel && c.Buckets != 0:
		return no(catalog.ErrInvalidArgument)
	case c.Cancel && running == nil:
		return res
	case c.Cancel:
		m.dropSuccessor(running)
		m.putReshard(s, nil)
	case isRepeated && running.samplesOnly && c.KeysConfirmed:
		running.samplesOnly = false
		m.putReshard(s, running)
	case isRepeated:
		return res
	case running != nil, c.Buckets < 1:
		return no(catalog.ErrInvalidAlterTable)
	case int(c.Buckets) == count:
		return res
	case t.tiered, t.lakeID != 0, placement == "":
		return no(catalog.ErrInvalidAlterTable)
	default:
		started := modelReshard{buckets: int(c.Buckets), samplesOnly: count == 1 && !c.KeysConfirmed}
		if code := m.createSuccessor(s, started); code != catalog.Done {
			return no(code)
		}
	}

	res.Changed = true
	return res
}

func (m *model) createSuccessor(s modelSource, r modelReshard) catalog.Code {
	db, _, _ := strings.Cut(s.path, ".")
	if uint64(r.buckets) > m.limit(db, 0) {
		return catalog.ErrBucketMaxNum
	}
	for _, v := range m.servers {
		if !v.expired && !v.copies {
			return catalog.ErrInvalidAlterTable
		}
	}

	next := &m.nextTable
	ref := catalog.ObjectRef{Table: catalog.TableID(m.nextTable)}
	if s.part != nil {
		next = &m.nextPart
		ref = catalog.ObjectRef{Table: s.ref().Table, Partition: catalog.Some(catalog.PartitionID(m.nextPart))}
	}

	placement, code := m.place(*next, r.buckets, s.table.rf)
	if code != catalog.Done {
		return code
	}
	if uint64(r.buckets*s.table.rf) > m.limit(db, 2) {
		return catalog.ErrTooLarge
	}

	*next++
	count, _ := s.layout()
	r.successor = catalog.Some(ref)
	r.placement = placement
	r.stages = make([]catalog.CopyStage, count)
	r.reporters = make([]catalog.LeaderEpoch, count)
	m.putReshard(s, &r)
	return catalog.Done
}

func (m *model) dropSuccessor(r *modelReshard) {
	if r != nil && r.successor.Set {
		m.markDropped(r.successor.V)
	}
}

func (m *model) markDropped(ref catalog.ObjectRef) {
	if ref.Partition.Set {
		m.deadParts[uint64(ref.Partition.V)] = true
	} else {
		m.dead[uint64(ref.Table)] = true
	}
}

func (m *model) restartReshard(s modelSource) {
	r := s.reshard()
	m.dropSuccessor(r)
	m.putReshard(s, &modelReshard{
		buckets: r.buckets, stages: make([]catalog.CopyStage, len(r.stages)), restarts: r.restarts + 1,
		deadline: m.lease + 500<<min(r.restarts, 5), samplesOnly: r.samplesOnly,
	})
}

// reportCopies applies the reports for one source. The generator produces no others.
func (m *model) reportCopies(c syscmd.ReportCopies) outcome {
	if code := m.checkCaller(c.Server, c.Incarnation); code != catalog.Done {
		return no(code)
	}

	s, _ := m.findSource(c.Buckets[0].Bucket.Object())
	r := s.reshard()
	var res outcome
	hasFailed := false
	for _, report := range c.Buckets {
		code := catalog.Done
		switch leader, epoch, _ := m.leads(report.Bucket); {
		case leader != c.Server || epoch != report.LeaderEpoch:
			code = catalog.ErrFencedLeaderEpoch
		case r.successor != catalog.Some(report.Successor) || r.seal != uint64(report.Seal):
			code = catalog.ErrInvalidUpdateVersion
		case report.Restart != 0:
			hasFailed = true
		case r.stages[report.Bucket.Bucket] != report.Stage || r.reporters[report.Bucket.Bucket] != epoch:
			r.stages[report.Bucket.Bucket] = report.Stage
			r.reporters[report.Bucket.Bucket] = epoch
			res.Changed = true
		}
		res.Buckets = append(res.Buckets, code)
	}

	if hasFailed {
		m.restartReshard(s)
		res.Changed = true
	} else if slices.Contains(res.Buckets, catalog.Done) {
		hasAdvanced := m.stepReshard(StepReshard{Source: s.ref()}).Changed
		res.Changed = res.Changed || hasAdvanced
	}
	return res
}

func (m *model) stepReshard(c StepReshard) outcome {
	s, _ := m.findSource(c.Source)
	r := s.reshard()
	switch slowest := m.slowestStage(s); {
	case !r.successor.Set && m.lease < r.deadline:
		return outcome{}
	case !r.successor.Set:
		if m.createSuccessor(s, *r) != catalog.Done {
			r.deadline = m.lease + 500<<min(r.restarts, 5)
		}
	case !slices.Equal(r.losses, m.lossEpochs(s)), m.hasLostLoneReplica(s.ref(), r.successor.V):
		m.restartReshard(s)
	case r.samplesOnly:
		return outcome{}
	case r.seal == 0 && slowest >= catalog.CopyCaughtUp:
		r.seal = m.rev
		r.deadline = m.lease + 2000<<min(r.failed, 3)
		m.putReshard(s, r)
	case r.seal != 0 && slowest == catalog.CopyFinished:
		m.commitReshard(s)
	case r.seal != 0 && m.lease >= r.deadline:
		r.seal = 0
		r.failed++
		r.stages = slices.Repeat([]catalog.CopyStage{catalog.CopyBehind}, len(r.stages))
		m.putReshard(s, r)
	default:
		return outcome{}
	}
	return outcome{Changed: true}
}

func (m *model) commitReshard(s modelSource) {
	r := s.reshard()
	t := s.table
	m.markDropped(s.ref())
	if s.part != nil {
		m.startEpoch(t, t.buckets)
		*s.part = modelPart{id: uint64(r.successor.V.Partition.V), own: r.buckets, epoch: t.epoch, placement: r.placement}
		return
	}

	m.startEpoch(t, r.buckets)
	t.id = uint64(r.successor.V.Table)
	t.placement = r.placement
	t.stored = modelStored{}
	t.lakeID = 0
	t.reshard = nil
}

func (r *modelRun) reshardCommand() catalog.Command {
	path := r.path()
	c := catalog.ReshardTable{Table: path, TableID: r.tableID(path), Buckets: int32(r.between(-1, 9))}
	if r.between(0, 5) == 0 {
		c.Cancel = true
		c.Buckets = one(r, []int32{0, 0, 0, 1})
	} else {
		c.KeysConfirmed = r.coin("confirm the keys")
	}

	t := r.m.tables[path]
	isPartitioned := t != nil && t.partitioned
	isMistake := r.between(0, 9) == 0
	if isPartitioned != isMistake {
		c.Partition = dt(r.pick("partition", "1", "2", "3", "l1"))[0]
	}
	return c
}

// reshardProgress returns a step, or the reports of one leader. Most reports are current, and complete the phase.
func (r *modelRun) reshardProgress(s modelSource) catalog.Command {
	reshard := s.reshard()
	server, _, _ := r.m.leads(s.ref().Bucket(catalog.BucketID(r.rnd.IntN(len(reshard.stages)))))
	v := r.m.servers[int(server)]
	if v == nil || r.between(0, 5) == 0 {
		return StepReshard{Source: s.ref()}
	}

	c := syscmd.ReportCopies{Server: server, Incarnation: catalog.ServerIncarnation(v.incarnation)}
	for i := range reshard.stages {
		report := syscmd.CopyReport{
			Bucket: s.ref().Bucket(catalog.BucketID(i)), Successor: reshard.successor.V,
			Seal: catalog.Revision(reshard.seal), Stage: catalog.CopyCaughtUp, Part: catalog.CopyLog,
		}
		_, report.LeaderEpoch, _ = r.m.leads(report.Bucket)
		if reshard.seal != 0 {
			report.Stage = catalog.CopyFinished
		}

		switch r.between(0, 60) {
		case 0:
			report.LeaderEpoch++
		case 1:
			report.Seal++
		case 2:
			report.Successor.Table++
		case 3:
			report.Stage = catalog.CopyBehind
		case 4:
			report.Restart = catalog.RestartLogTrimmed
		}
		c.Buckets = append(c.Buckets, report)
	}
	return c
}

func (r *modelRun) hasLostLoneReplica(source, successor catalog.ObjectRef) bool {
	s := r.tx.Publish()
	owner, _ := s.owner(successor)
	return s.hasDamagedLoneReplica(owner.creation().Revision, r.settledPlacement(source), r.settledPlacement(successor))
}

func (r *modelRun) settledPlacement(ref catalog.ObjectRef) *catalog.Placement {
	tx := r.tx.Publish().Begin()
	tx.settleObject(ref.Bucket(0))
	return tx.View().Placement(ref)
}
