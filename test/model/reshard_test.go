package model

// reshardRules are the rules of a reshard; see docs/internals/reshard.md.
type reshardRules struct {
	// If ReportsCommittedRows is true, the position in a report only covers the rows that the successor has acknowledged.
	ReportsCommittedRows bool
	// If SkipsRepeatedRows is true, the successor's leader appends only the rows after its last one.
	SkipsRepeatedRows bool
	// If LogsPosition is true, a new leader of the successor finds that row in the notes of its log.
	LogsPosition bool
	// If CountsSurvivingRows is true, it allows for a last batch of which it only has a part.
	CountsSurvivingRows bool
	// If AwaitsWriters is true, a copy is not finished while a write that preceded the seal is in flight.
	AwaitsWriters bool
	// If PausesReads is true, a sealed source rejects reads too.
	PausesReads bool
	// If NamesSeal is true, a report only counts for the seal that its leader had seen.
	NamesSeal bool
	// If ForgetsReports is true, lifting a seal discards the reports.
	ForgetsReports bool
	// If LiftsSeal is true, a seal times out.
	LiftsSeal bool
}

// maxRows is the length of the successor's log. It has room for duplicates.
const maxRows = 6

// reshard models the cluster, the leaders of one source bucket and one bucket of its successor, and a client. The
// source's rows are the numbers 1, 2, 3 and so on. The leaders have a log that is always committed, because the model of
// bucket replication covers that.
type reshard struct {
	cluster reshardRecord
	source  sourceLeader
	target  targetLeader
	// batches and report are in the network. They can be delivered at any time, and repeatedly.
	batches [2]copyBatch
	report  copyReport

	// These fields count what the bounds limit.
	seals, elections     uint8
	isCutOff             bool // the source can no longer reach the successor
	isWrittenAfterCommit bool
	broken               property
}

// lifecycle is what the feed delivers. A seal is never 0.
type lifecycle struct{ seal uint8 }

type reshardRecord struct {
	lifecycle
	stage       copyStage
	copied      uint8 // the recorded position
	isCommitted bool
}

type copyStage uint8

const (
	behind copyStage = iota
	caughtUp
	finished
)

type sourceLeader struct {
	view      lifecycle
	epoch     uint8
	isDropped bool // it knows of the commit
	rows      uint8
	isWriting bool // a write has passed the check
	// copied rows are acknowledged by the successor. The next batch ends at row sending, or is not sent yet if that is 0.
	copied, sending uint8
}

type targetLeader struct {
	rows   [maxRows]uint8
	length uint8
	last   uint8 // the last row, as far as the leader knows
}

// copyBatch has the rows after from, up to and including end.
type copyBatch struct{ from, end uint8 }

type copyReport struct {
	lifecycle
	epoch, copied uint8
	stage         copyStage
}

// The bounds are the number of rows (entries), of seals (terms), and of elections (crashes).
func (r reshardRules) system(b bounds) system[reshard] {
	return system[reshard]{
		next: func(s reshard, emit func(step, reshard)) {
			do := change(s, emit)
			r.stepCluster(s, b, do)
			r.stepSource(s, b, do)
			r.stepNetwork(s, do)
			r.stepFaults(s, b, do)
		},
		broken:      reshard.violation,
		recovered:   reshard.isServing,
		mustRecover: func(reshard) bool { return true },
		stuck:       staysPaused,
	}
}

// violation compares the successor with the source from the commit on.
func (s reshard) violation() property {
	if !s.cluster.isCommitted || s.broken != intact {
		return s.broken
	}

	var want targetLeader
	want.append(0, s.source.rows)
	if s.target.rows != want.rows {
		return wrongCopy
	}
	return intact
}

func (s reshard) isServing() bool {
	return s.cluster.isCommitted || (s.cluster.seal == 0 && s.source.view.seal == 0)
}

func (t *targetLeader) append(from, end uint8) {
	for row := from + 1; row <= end && t.length < maxRows; row++ {
		t.rows[t.length] = row
		t.length++
		t.last = row
	}
}

// stepCluster emits the transitions of the state machine, and the requests to a committed successor.
func (r reshardRules) stepCluster(s reshard, b bounds, do func(step, func(*reshard))) {
	c := s.cluster
	switch {
	case c.isCommitted:
		do(fault("the successor acknowledges a write"), func(s *reshard) { s.isWrittenAfterCommit = true })
	case c.seal == 0:
		if c.stage >= caughtUp && s.seals < b.terms {
			do(action("the cluster sets seal %d", s.seals+1), func(s *reshard) {
				s.seals++
				s.cluster.seal = s.seals
			})
		}
	default:
		r.stepSwitch(c, do)
	}
}

// stepSwitch emits the ends of a seal. It can time out after this bucket has finished, because another one has not.
func (r reshardRules) stepSwitch(c reshardRecord, do func(step, func(*reshard))) {
	if c.stage == finished {
		do(action("the cluster commits"), func(s *reshard) { s.cluster.isCommitted = true })
	}
	if r.LiftsSeal {
		do(action("the seal times out"), func(s *reshard) {
			s.cluster.seal = 0
			if r.ForgetsReports {
				s.cluster.stage = behind
			}
		})
	}
}

// stepSource emits the steps of the source's leader.
func (r reshardRules) stepSource(s reshard, b bounds, do func(step, func(*reshard))) {
	l := s.source
	if l.isWriting {
		do(action("the source acknowledges row %d", l.rows+1), func(s *reshard) {
			s.source.rows++
			s.source.isWriting = false
		})
	}
	if l.isDropped {
		return
	}

	do(action("the source receives the feed"), (*reshard).followFeed)

	isSealed := l.view.seal != 0
	if !isSealed && !l.isWriting && l.rows < b.entries {
		do(fault("a write passes the source's check"), func(s *reshard) { s.source.isWriting = true })
	}

	servesReads := !isSealed || !r.PausesReads
	if servesReads && s.isWrittenAfterCommit {
		do(action("the source serves a read"), func(s *reshard) { s.broken = staleRead })
	}

	r.stepCopy(s, do)
}

func (s *reshard) followFeed() {
	s.source.view = s.cluster.lifecycle
	s.source.isDropped = s.cluster.isCommitted
}

func (r reshardRules) stepCopy(s reshard, do func(step, func(*reshard))) {
	l := s.source
	if l.copied < l.rows && l.sending == 0 {
		do(action("the source sends rows %d to %d", l.copied+1, l.rows), func(s *reshard) {
			s.source.sending = l.rows
			s.batches[1] = s.batches[0]
			s.batches[0] = copyBatch{from: l.copied, end: l.rows}
		})
	}

	stage := caughtUp
	hasNoWriter := !l.isWriting || !r.AwaitsWriters
	if l.view.seal != 0 && l.copied == l.rows && hasNoWriter {
		stage = finished
	}

	text := "the source reports that it has caught up"
	if stage == finished {
		text = "the source reports that it has finished"
	}

	report := copyReport{lifecycle: l.view, epoch: l.epoch, copied: l.copied, stage: stage}
	if !r.ReportsCommittedRows {
		report.copied = max(l.copied, l.sending)
	}
	do(action(text), func(s *reshard) { s.report = report })
}

// stepNetwork emits the deliveries of messages.
func (r reshardRules) stepNetwork(s reshard, do func(step, func(*reshard))) {
	c := s.cluster
	if c.isCommitted {
		return
	}

	isForSeal := s.report.seal == c.seal || !r.NamesSeal
	if s.report.stage != behind && s.report.epoch == s.source.epoch && isForSeal {
		do(action("the cluster records the report"), func(s *reshard) {
			s.cluster.stage = s.report.stage
			s.cluster.copied = s.report.copied
		})
	}

	for _, batch := range s.deliverable() {
		if from := r.firstNewRow(s, batch); from < batch.end {
			do(action("the successor appends rows %d to %d", from+1, batch.end), func(s *reshard) {
				s.target.append(from, batch.end)
			})
		}

		isAwaited := batch == copyBatch{from: s.source.copied, end: s.source.sending}
		if isAwaited && s.target.last >= batch.end {
			do(action("the successor acknowledges the rows up to %d", batch.end), func(s *reshard) {
				s.source.copied = batch.end
				s.source.sending = 0
			})
		}
	}
}

// deliverable returns the batches that can reach the successor.
func (s reshard) deliverable() (batches []copyBatch) {
	for _, batch := range s.batches {
		if batch.end > 0 && !s.isCutOff {
			batches = append(batches, batch)
		}
	}
	return batches
}

// firstNewRow returns the row after which the successor appends a batch.
func (r reshardRules) firstNewRow(s reshard, batch copyBatch) uint8 {
	if r.SkipsRepeatedRows {
		return max(batch.from, s.target.last)
	}
	return batch.from
}

// stepFaults emits elections, which lose what a leader has in memory, and the loss of the link to the successor.
func (r reshardRules) stepFaults(s reshard, b bounds, do func(step, func(*reshard))) {
	if s.cluster.isCommitted {
		return
	}

	do(fault("the source can no longer reach the successor"), func(s *reshard) { s.isCutOff = true })
	if s.elections == b.crashes {
		return
	}

	do(fault("the source gets another leader"), func(s *reshard) {
		s.elections++
		s.cluster.stage = behind
		s.source = sourceLeader{
			view: s.cluster.lifecycle, epoch: s.source.epoch + 1, rows: s.source.rows, copied: s.cluster.copied,
		}
	})
	do(fault("the successor gets another leader"), r.electTarget)

	for _, batch := range s.deliverable() {
		from := r.firstNewRow(s, batch)
		if from+1 >= batch.end {
			continue
		}

		do(fault("the successor gets another leader, which has only row %d of a batch", from+1), func(s *reshard) {
			s.target.append(from, from+1)
			if !r.CountsSurvivingRows {
				s.target.last = batch.end
			}
			r.electTarget(s)
		})
	}
}

func (r reshardRules) electTarget(s *reshard) {
	s.elections++
	if !r.LogsPosition {
		s.target.last = 0
	}
}
