package history

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
	"github.com/stavedb/stave/fsm"
	"github.com/stavedb/stave/snapshots"
)

// checker holds the state for checking one history.
type checker struct {
	*Report
	h *History
	r *Replay // nil if there is no reference log
	// found contains the problems that the current checker has found.
	found []string
	// firstRevisions maps each write to the first revision at which the log contains it.
	firstRevisions map[writeID]uint64
	// values maps the unique value of each znode write to the revision that executed the write.
	values map[string]uint64
}

// writeID identifies a write across its retries.
type writeID struct {
	client   catalog.ClientID
	sequence uint64
}

// maxProblems is the maximum number of problems that each checker reports.
const maxProblems = 20

func (j *checker) problem(format string, args ...any) {
	if len(j.found) < maxProblems {
		j.found = append(j.found, fmt.Sprintf(format, args...))
	}
}

// verdict adds the current checker's result to the report. The format string describes what was
// checked.
func (j *checker) verdict(name, format string, args ...any) {
	j.Add(name, fmt.Sprintf(format, args...), j.found...)
	j.found = nil
}

// verdictOn is like verdict, but marks the checker as skipped if the item count is 0.
func (j *checker) verdictOn(items int, name, format string, args ...any) {
	if items == 0 {
		j.Skip(name, "the workloads produced nothing to check")
		return
	}
	j.verdict(name, format, args...)
}

// Check shuts down the cluster and runs all checkers on a history. The load must have stopped.
func Check(c *cluster.Cluster, h *History) *Report {
	err := c.Finish()
	h.Events = c.Events()
	h.Virtual = c.Kind() == cluster.Sim
	if c.Archived() {
		logs, readErr := cluster.ReadLog(c.LogDir(cluster.ArchiveHost))
		h.Log = logs[:min(uint64(len(logs)), c.Applied())]
		if readErr == nil && len(h.Log) == 0 {
			readErr = errors.New("the archive has not applied any entries")
		}
		err = errors.Join(err, readErr)
	}

	j := h.check(c.Counts())
	j.Meters = c.Meters()
	if j.r != nil {
		j.nodeLogs(c)
		j.snapshots(c)
		j.verdict("logs", "%d log entries and %d snapshot files on the nodes' disks", j.LogEntries, j.Snapshots)
	}

	for _, line := range c.FatalLogLines() {
		j.problem("%s", line)
	}

	if err != nil {
		j.problem("%v", err)
	}

	j.verdict("processes", "no panic, divergence or unexpected exit")
	return j.Report
}

// Check runs the checkers that do not need the cluster's files. If the history has no reference
// log, some checkers are skipped and others run a weaker check.
func (h *History) Check() *Report { return h.check(nil).Report }

func (h *History) check(faults map[string]int) *checker {
	j := h.newChecker(faults)
	if len(h.Log) > 0 {
		j.replay()
	}

	j.objects()
	j.realTime()
	j.verdictOn(j.Acked, "real-time", "revisions follow the order of %d acknowledged calls", j.Acked)
	if j.r == nil {
		for _, name := range []string{"replay", "invariants", "hashes", "exactly-once"} {
			j.Skip(name, "needs the reference log")
		}
		j.bank()
		j.watchesWithoutLog()
	} else {
		j.hashes()
		j.verdict("hashes", "%d state hashes equal the replay, and terms never decrease", j.Hashes)
		j.outcomes()
		j.allocations()
		j.ids()
		j.verdict("exactly-once", "%d duplicates in the log, %d unknown outcomes", j.Repeats, j.Unknown)
		j.watches()
	}

	j.verdictOn(j.Watches, "watches", "%d events in %d watches", j.WatchSteps, j.Watches)
	j.rows()
	j.clients()
	j.availability()
	return j
}

// clients reports what the callers checked themselves.
func (j *checker) clients() {
	j.Workloads = slices.Sorted(slices.Values(j.h.Workloads))
	switch {
	case len(j.Workloads) > 0:
		j.Add("clients", "the checks of the workloads "+strings.Join(j.Workloads, ", "), j.h.Errors...)
	case j.Calls+len(j.h.Errors) > 0:
		j.Add("clients", "the checks that callers made during the run", j.h.Errors...)
	default:
		j.Skip("clients", "no workload ran")
	}
}

func (h *History) newChecker(faults map[string]int) *checker {
	return &checker{
		Report: h.newReport(faults), h: h, firstRevisions: map[writeID]uint64{}, values: map[string]uint64{},
	}
}

// replay executes the reference log, and compares all responses and reads with the results of the
// replay.
func (j *checker) replay() {
	var err error
	j.r, err = replay(j.h.Log, j.readChecks())
	if errors.Is(err, errRestored) {
		j.found = nil
		j.Skip("reference-log", err.Error())
		return
	}
	if err != nil {
		j.problem("%v", err)
		j.verdict("reference-log", "the archive has the whole log")
		return
	}

	j.Entries = len(j.r.Entries) - 1
	j.Repeats = j.r.Repeats
	j.Events = j.r.Events
	for i := range j.r.Entries {
		e := &j.r.Entries[i]
		id := writeID{client: e.Client, sequence: e.Sequence}
		if e.Client != 0 && j.firstRevisions[id] == 0 {
			j.firstRevisions[id] = uint64(i)
		}
	}

	j.znodeWrites()
	j.calls()
	j.verdict("replay", "%d responses, including %d reads, equal a replay of the log", j.Acked, j.Reads)
	j.found = j.r.problems
	j.terms()
	j.verdict("invariants", "catalog invariants, leases and epochs in %d commands", j.Entries)
}

// executed looks up a write whose outcome is unknown. It returns the revision at which the write
// took effect, or 0 if the write had no effect or there is no reference log.
func (j *checker) executed(op *Op) uint64 {
	if j.r == nil {
		return 0
	}
	if value := registerValue(op.Command); value != "" {
		return j.values[value]
	}
	at := j.firstRevisions[writeID{client: op.Client, sequence: op.Sequence}]
	if _, canceled := j.r.Entries[at].Command.(catalog.CancelWrite); canceled {
		return 0
	}
	return at
}

// readChecks returns one check for each read. The check compares the result of the read with the
// replayed state at the read's revision.
func (j *checker) readChecks() []stateCheck {
	var out []stateCheck
	for i := range j.h.Ops {
		op := &j.h.Ops[i]
		if op.Read == nil {
			continue
		}
		out = append(out, stateCheck{at: op.Revision, do: func(s *state.State) {
			if want := expectedRead(s, op); want != *op.Read {
				j.problem("caller %d read %s at revision %d: got %+v, want %+v from the log", op.Caller,
					cmp.Or(op.Object, op.Read.Value), op.Revision, *op.Read, want)
			}
		}})
	}

	slices.SortStableFunc(out, func(a, b stateCheck) int { return cmp.Compare(a.at, b.at) })
	return out
}

// expectedRead returns what a read should have observed in state s.
func expectedRead(s *state.State, op *Op) Seen {
	switch kind, name, _ := strings.Cut(op.Object, " "); {
	case kind == "kv":
		if v, ok := s.KeyValue(name); ok {
			return Seen{Version: v.Version, Value: string(v.Value)}
		}
		return Seen{}
	case kind == "znode":
		return SeeZnode(s, name)
	case kind == "layout":
		if t, ok := s.Table(name); ok {
			return Seen{Version: uint64(t.Epoch), Value: strconv.Itoa(int(t.Buckets))}
		}
		return Seen{}
	case op.Read.Value == "bank/":
		return Seen{Value: "bank/", Sum: bankSum(s)}
	}

	t, ok := s.Table(op.Read.Value)
	if !ok {
		return Seen{Value: op.Read.Value}
	}

	sum := uint64(t.Epoch)
	for p := range s.Partitions(t.ID, "") {
		sum = partitionSum(sum, p)
	}
	return Seen{Value: t.Path, Version: uint64(t.ID) + 1, Sum: sum}
}

// bankSum returns the expected total of all accounts, or 0 if they do not exist yet.
func bankSum(s *state.State) uint64 {
	if _, open := s.KeyValue(account(0)); open {
		return accounts * deposit
	}
	return 0
}

// calls compares every response with the result of replaying the call's log entry.
func (j *checker) calls() {
	for i := range j.h.Ops {
		op := &j.h.Ops[i]
		isLoggedWrite := op.Outcome == Acked && op.Command != nil && op.Result.Revision != 0
		if !isLoggedWrite {
			continue
		}
		if registerValue(op.Command) != "" {
			continue // see checkZnodeWrites
		}
		if uint64(op.Result.Revision) >= uint64(len(j.r.Entries)) {
			j.problem("acknowledged command lost: caller %d got a response to %s at revision %d, but the log ends at %d",
				op.Caller, op.Command.Kind(), op.Result.Revision, len(j.r.Entries)-1)
			continue
		}

		e := &j.r.Entries[op.Result.Revision]
		if c, ok := e.Command.(catalog.CancelWrite); ok && c.Rejection.Code == op.Result.Rejection.Code {
			continue // the leader rejected the command
		}
		if !sameCommand(e.Command, op.Command) {
			j.problem("caller %d received a response that %+v committed at revision %d, but the log has %+v at that revision",
				op.Caller, op.Command,
				op.Result.Revision, e.Command)
		} else if !sameResult(e.Result, op.Result) {
			j.problem("caller %d got %+v for %s at revision %d, want %+v from the log", op.Caller, op.Result, op.Command.Kind(),
				e.Revision, e.Result)
		}
	}
}

// outcomes checks that the log agrees with the outcome of each unacknowledged write of a unique
// value. A failed write must not be in the log. A write with an unknown outcome may be in the log,
// but only with the client ID and sequence number that its caller used.
func (j *checker) outcomes() {
	byValue := map[string]*Op{}
	for i := range j.h.Ops {
		op := &j.h.Ops[i]
		if c, ok := op.Command.(catalog.PutKV); ok && op.Outcome != Acked {
			byValue[c.Key+" "+string(c.Value)] = op
		}
	}

	for i := range j.r.Entries {
		e := &j.r.Entries[i]
		c, ok := e.Command.(catalog.PutKV)
		if !ok || e.Repeat {
			continue
		}
		op := byValue[c.Key+" "+string(c.Value)]
		if op == nil {
			continue
		}

		sameID := op.Client == e.Client && op.Sequence == e.Sequence
		if op.Outcome == Failed || !sameID {
			j.problem("revision %d (term %d) has a write by client %d, sequence %d, "+
				"but the call of caller %d from %s to %s (client %d, sequence %d) returned: %v",
				e.Revision, e.Term, e.Client, e.Sequence, op.Caller, op.Call, op.Return, op.Client, op.Sequence, op.Err)
		}
	}
}

func sameCommand(a, b catalog.Command) bool {
	if a == nil || b == nil || a.Kind() != b.Kind() {
		return false
	}
	if reflect.DeepEqual(a, b) {
		return true
	}
	x, errX := fsm.AppendEntry(nil, state.Envelope{}, a)
	y, errY := fsm.AppendEntry(nil, state.Envelope{}, b)
	return errX == nil && errY == nil && bytes.Equal(x, y)
}

// edge is the start or the return of a call that has a revision.
type edge struct {
	time     time.Duration
	op       *Op
	revision catalog.Revision
	isReturn bool
}

// compareEdges orders edges by time. On a tie, a start precedes a return, so that the calls count as
// concurrent.
func compareEdges(a, b edge) int {
	switch {
	case a.time != b.time:
		return cmp.Compare(a.time, b.time)
	case a.isReturn == b.isReturn:
		return 0
	case b.isReturn:
		return -1
	default:
		return 1
	}
}

// sortedEdges returns the edges of all calls that took effect. A call with an unknown outcome never returns.
func (j *checker) sortedEdges() []edge {
	var edges []edge
	for i := range j.h.Ops {
		op := &j.h.Ops[i]
		rev := op.Revision
		if op.Command != nil {
			rev = op.Result.Revision
		}
		if op.Outcome == Unknown {
			rev = catalog.Revision(j.executed(op))
		}
		if rev == 0 || op.Outcome == Failed {
			continue
		}

		edges = append(edges, edge{time: op.Call, op: op, revision: rev})
		if op.Outcome == Acked {
			edges = append(edges, edge{time: op.Return, op: op, revision: rev, isReturn: true})
		}
	}

	slices.SortStableFunc(edges, compareEdges)
	return edges
}

// realTime checks that if one call returns before another starts, the later call does not have an
// earlier revision.
func (j *checker) realTime() {
	var highest edge // the return with the highest revision so far
	for _, e := range j.sortedEdges() {
		if e.isReturn {
			if e.revision > highest.revision {
				highest = e
			}
			continue
		}

		// A read can see the same revision again, but a write needs a new one.
		what := "read"
		minRevision := highest.revision
		if e.op.Command != nil {
			what = e.op.Command.Kind().String()
			minRevision++
		}

		if e.revision < minRevision {
			j.problem("caller %d started a %s at %s and got revision %d, but caller %d had already received revision %d at %s",
				e.op.Caller, what, seconds(e.time), e.revision, highest.op.Caller, highest.revision, seconds(highest.time))
		}
	}
}

// allocations checks that the log does not contain more allocations than the callers requested. This
// shows that failed calls had no effect and that retried calls executed once.
func (j *checker) allocations() {
	requested := 0
	for i := range j.h.Ops {
		op := &j.h.Ops[i]
		if _, ok := op.Command.(catalog.AllocateIDs); !ok {
			continue
		}

		lostResponse := op.Outcome == Unknown && j.executed(op) != 0
		if op.Outcome == Acked || lostResponse {
			requested++
		}
	}

	logged := 0
	for i := range j.r.Entries {
		e := &j.r.Entries[i]
		if _, ok := e.Command.(catalog.AllocateIDs); ok && !e.Repeat {
			logged++
		}
	}

	if logged > requested {
		j.problem("the log has %d allocations that no caller accounts for", logged-requested)
	}
}

// ids checks that no ID was allocated twice.
func (j *checker) ids() {
	given := map[string]map[uint64]bool{}
	for i := range j.h.Ops {
		op := &j.h.Ops[i]
		c, ok := op.Command.(catalog.AllocateIDs)
		if !ok || op.Outcome != Acked || !op.Result.Changed {
			continue
		}
		if given[c.Counter] == nil {
			given[c.Counter] = map[uint64]bool{}
		}
		for k := range c.Count {
			id := op.Result.FirstID + k
			if given[c.Counter][id] {
				j.problem("ID %d of counter %s was allocated twice", id, c.Counter)
			}
			given[c.Counter][id] = true
		}
	}
}

// terms checks that terms never decrease along the log.
func (j *checker) terms() {
	for i := 2; i < len(j.r.Entries); i++ {
		if j.r.Entries[i].Term < j.r.Entries[i-1].Term {
			j.problem("revision %d has term %d, but the previous revision has term %d", i, j.r.Entries[i].Term,
				j.r.Entries[i-1].Term)
		}
	}
}

// hashes compares the state hashes that nodes reported with the replay.
func (j *checker) hashes() {
	last := map[string]uint64{}
	for _, s := range j.h.Samples {
		if uint64(s.Revision) >= uint64(len(j.r.Entries)) {
			j.problem("%s was at revision %d, but the log ends at %d", s.Node, s.Revision, len(j.r.Entries)-1)
			continue
		}
		if s.Hash != 0 && s.Revision > 0 {
			j.Hashes++
			if want := j.r.Entries[s.Revision].Hash; want != s.Hash {
				j.problem("%s had hash %016x at revision %d, want %016x from the log", s.Node, s.Hash, s.Revision, want)
			}
		}
		if s.Term == 0 || s.Revision == 0 { // the sample was taken while Raft was being reopened
			continue
		}
		if s.Term < last[s.Node] {
			j.problem("%s went from term %d back to %d", s.Node, last[s.Node], s.Term)
		}
		last[s.Node] = s.Term
	}
}

// nodeLogs compares each node's log on disk with the archive's log.
func (j *checker) nodeLogs(c *cluster.Cluster) {
	for _, id := range c.Members() {
		logs, err := cluster.ReadLog(c.LogDir(id))
		if err != nil {
			j.problem("log of %s: %v", id, err)
			continue
		}

		for i, l := range logs {
			if i > 0 && l.Index != logs[i-1].Index+1 {
				j.problem("log of %s has a gap: entry %d follows entry %d", id, l.Index, logs[i-1].Index)
			}
			if l.Index > uint64(len(j.h.Log)) {
				break
			}

			j.LogEntries++
			a := j.h.Log[l.Index-1]
			if l.Term < a.Term { // uncommitted entries of a deposed leader, left over when the cluster stopped
				break
			}
			if a.Term != l.Term || a.Type != l.Type || !bytes.Equal(a.Data, l.Data) {
				j.problem("log of %s differs at entry %d: term %d, archive has term %d", id, l.Index, l.Term, a.Term)
			}
		}
	}
}

// snapshots compares the snapshot files of nodes with the replay.
func (j *checker) snapshots(c *cluster.Cluster) {
	for _, id := range c.Members() {
		files, err := filepath.Glob(filepath.Join(c.SnapshotDir(id), "*", "state.bin"))
		if err != nil {
			j.problem("snapshots of %s: %v", id, err)
		}

		for _, name := range files {
			if strings.HasSuffix(filepath.Dir(name), ".tmp") {
				continue
			}

			h, err := inspect(name)
			if err != nil {
				j.problem("snapshot %s: %v", name, err)
				continue
			}

			j.Snapshots++
			if rev := uint64(h.Revision); rev < uint64(len(j.r.Entries)) && j.r.Entries[rev].Hash != h.Hash {
				j.problem("snapshot %s has hash %016x at revision %d, want %016x from the log", name, h.Hash, rev,
					j.r.Entries[rev].Hash)
			}
		}
	}
}

func inspect(name string) (snapshots.Header, error) {
	f, err := os.Open(name)
	if err != nil {
		return snapshots.Header{}, err
	}
	defer func() { _ = f.Close() }()
	return snapshots.Verify(f, state.CurrentLevel)
}

// bank checks the account totals that callers have read. It runs only if there is no reference log,
// because the replay already checks these totals.
func (j *checker) bank() {
	reads := 0
	for i := range j.h.Ops {
		if op := &j.h.Ops[i]; op.Read != nil && op.Read.Value == "bank/" {
			reads++
			if op.Read.Sum != accounts*deposit {
				j.problem("caller %d read a total of %d at revision %d, want %d", op.Caller, op.Read.Sum, op.Revision,
					accounts*deposit)
			}
		}
	}
	j.verdictOn(reads, "transactions", "%d reads of all accounts have the same total", reads)
}
