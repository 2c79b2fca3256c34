package rowcheck

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"sort"
	"strings"
	"time"
)

// maxProblems is the number of problems that a verdict lists.
const maxProblems = 5

// Verdict is the result of one checker.
type Verdict struct {
	Checker string
	// Summary says what was checked or, if IsSkipped is set, why nothing was.
	Summary   string
	IsSkipped bool
	// Problems has the first violations, each with the calls that show it.
	Problems []string
}

// Limits defines a lack of progress.
type Limits struct {
	// MaxStall is how long all writes to a bucket may fail outside of Outages. Zero means no limit.
	MaxStall time.Duration
	// Outages lists the periods in which the cluster had no majority.
	Outages []Interval
}

// findings collects the violations of one checker, at most one for each row.
type findings map[Row]finding

type finding struct {
	at   time.Duration
	text string
}

func (f findings) add(row Row, what string, calls ...*Call) {
	if _, isKnown := f[row]; isKnown {
		return
	}

	calls = slices.Compact(slices.DeleteFunc(calls, func(c *Call) bool { return c == nil }))
	lines := []string{fmt.Sprintf("%s: %s", row, what)}
	for _, call := range calls {
		lines = append(lines, "  "+call.String())
	}
	f[row] = finding{at: calls[len(calls)-1].End, text: strings.Join(lines, "\n")}
}

func (f findings) verdict(checker, format string, args ...any) Verdict {
	v := Verdict{Checker: checker, Summary: fmt.Sprintf(format, args...)}
	all := slices.SortedFunc(maps.Values(f), func(a, b finding) int {
		return cmp.Or(cmp.Compare(a.at, b.at), strings.Compare(a.text, b.text))
	})
	for _, one := range all[:min(len(all), maxProblems)] {
		v.Problems = append(v.Problems, one.text)
	}
	if more := len(all) - maxProblems; more > 0 {
		v.Problems = append(v.Problems, fmt.Sprintf("and %d more rows", more))
	}
	return v
}

func skipped(checker, reason string) Verdict {
	return Verdict{Checker: checker, Summary: reason, IsSkipped: true}
}

func compareRows(a, b Row) int {
	return cmp.Or(strings.Compare(a.Partition, b.Partition), strings.Compare(a.Key, b.Key))
}

// checker holds the state of Check.
type checker struct {
	history *History
	// calls has the calls of each row, ordered by their ends.
	calls map[Row][]*Call
	// located has the first call that has reported a row's bucket, by the number of reshards that the row had then.
	located map[Row]map[int]*Call

	lost, stale, moved findings
}

// Check returns a verdict for each property: lost-rows, stale-reads, one-bucket, progress and reshards. The verdicts
// deletions, rescales and failovers cannot fail, and say whether the run has included any.
func Check(h *History, limits Limits) []Verdict {
	c := &checker{
		history: h, calls: map[Row][]*Call{}, located: map[Row]map[int]*Call{},
		lost: findings{}, stale: findings{}, moved: findings{},
	}
	var acknowledged, reads, finalReads int
	for i := range h.Calls {
		call := &h.Calls[i]
		c.calls[call.Row] = append(c.calls[call.Row], call)
		switch {
		case !call.succeeded():
		case call.IsWrite:
			acknowledged++
		case call.IsFinal:
			finalReads++
		default:
			reads++
		}
	}

	for row, calls := range c.calls {
		slices.SortStableFunc(calls, func(a, b *Call) int { return cmp.Compare(a.End, b.End) })
		c.checkBucket(row, calls)
		c.checkValues(row, calls)
	}

	lost := c.lost.verdict("lost-rows", "%d rows were read back after %d acknowledged writes", finalReads, acknowledged)
	if finalReads == 0 {
		lost = skipped("lost-rows", "no row was read back at the end")
	}
	stale := c.stale.verdict("stale-reads", "%d reads were compared with the writes", reads)
	if reads == 0 {
		stale = skipped("stale-reads", "no read succeeded")
	}
	moved := c.moved.verdict("one-bucket", "the buckets of %d rows were compared", len(c.located))
	if len(c.located) == 0 {
		moved = skipped("one-bucket", "the server does not report the buckets that it uses")
	}
	return []Verdict{lost, stale, moved, c.progress(limits), c.reshards(), c.deletions(), c.rescales(), c.failovers()}
}

func (c *checker) deletions() Verdict {
	count := 0
	for i := range c.history.Calls {
		if call := &c.history.Calls[i]; call.IsDelete && call.succeeded() {
			count++
		}
	}

	if count == 0 {
		return skipped("deletions", "no row was deleted: "+cmp.Or(c.history.DeleteError, "the run was too short"))
	}
	return Verdict{Checker: "deletions", Summary: fmt.Sprintf("%d rows were deleted", count)}
}

func (c *checker) failovers() Verdict {
	if c.history.Failovers == 0 {
		return skipped("failovers", "no leader's lease expired; that needs a fault that lasts longer than twice the TTL")
	}
	summary := fmt.Sprintf("%d bucket leaders were replaced after their lease had expired", c.history.Failovers)
	return Verdict{Checker: "failovers", Summary: summary}
}

func (c *checker) rescales() Verdict {
	if c.history.Rescales == 0 {
		return skipped("rescales", "the table was never rescaled: "+cmp.Or(c.history.RescaleError, "the run was too short"))
	}
	return Verdict{Checker: "rescales", Summary: fmt.Sprintf("the table was rescaled %d times", c.history.Rescales)}
}

// checkBucket checks that all responses for a row between two reshards name the same bucket. A call that is concurrent
// with a commit may name the bucket from before or from after it.
func (c *checker) checkBucket(row Row, calls []*Call) {
	located := map[int]*Call{}
	var reports []*Call
	for _, call := range calls {
		if !call.succeeded() || call.Bucket == UnknownBucket {
			continue
		}
		reports = append(reports, call)
		if first, last := c.generations(call); first == last && located[first] == nil {
			located[first] = call
		}
	}
	if len(located) > 0 {
		c.located[row] = located
	}

	for _, call := range reports {
		first, last := c.generations(call)
		isPossible := false
		for generation := first; generation <= last; generation++ {
			other := located[generation]
			isPossible = isPossible || other == nil || other.Bucket == call.Bucket
		}

		if !isPossible {
			other := located[first]
			c.moved.add(row, fmt.Sprintf("it is in bucket %d and in bucket %d", other.Bucket, call.Bucket), other, call)
		}
	}
}

// version is one value of a row. Values are unique, so each read shows which write it has observed, and no search is
// needed to decide whether the calls are linearizable (Gibbons and Korach, "Testing Shared Memories", section 4).
type version struct {
	// write is nil for the initial version, in which the row does not exist.
	write *Call
	// proof is the first call that has returned and shows that the version has taken effect.
	proof *Call
	// notBefore is the start of the last call for which the version was certainly current at some time afterward.
	notBefore time.Duration
}

// deletedValue names the version of a deleted row. No write has this value.
const deletedValue = "\x00"

const beginning = time.Duration(math.MinInt64)

// provenAt returns a time by which the version had taken effect.
func (v *version) provenAt() time.Duration {
	if v.write == nil {
		return beginning
	}
	return v.proof.End
}

// checkValues checks that each read of a row has returned the latest value. The first pass finds the reads that
// have missed a later write, for which the culprit is clear. The second one finds reads that disagree about the order
// of concurrent writes.
func (c *checker) checkValues(row Row, calls []*Call) {
	versions := map[string]*version{"": {notBefore: beginning}}
	var deletion *Call
	for _, call := range calls {
		switch {
		case call.IsDelete:
			deletion = call
			versions[deletedValue] = &version{write: call, notBefore: call.Start}
		case call.IsWrite:
			versions[call.Value] = &version{write: call, notBefore: call.Start}
		}
	}
	versionOf := func(call *Call) *version {
		if call.Value == "" && deletion != nil && call.End >= deletion.Start {
			return versions[deletedValue]
		}
		return versions[call.Value]
	}

	var reads []*Call
	for _, call := range calls {
		if !call.succeeded() {
			continue
		}
		v := versionOf(call)
		isUnwritten := v == nil || (v.write != nil && v.write.Start > call.End)
		if isUnwritten {
			c.findingsFor(call).add(row, "a read returned a value that nobody had written to it", call)
			continue
		}

		if v.proof == nil {
			v.proof = call
		}
		if !call.IsWrite {
			reads = append(reads, call)
		}
	}

	var unexplained []*Call
	order := orderVersions(versions)
	for _, read := range reads {
		v := versionOf(read)
		if later := order.replacement(v, read.Start); later != nil {
			c.findingsFor(read).add(row, describeMiss(read, later), v.write, later.write, later.proof, read)
		} else {
			unexplained = append(unexplained, read)
		}
	}

	for _, read := range unexplained {
		v := versionOf(read)
		v.notBefore = max(v.notBefore, read.Start)
	}
	order = orderVersions(versions)
	for _, read := range unexplained {
		v := versionOf(read)
		if other := order.replacement(v, read.Start); other != nil {
			what := fmt.Sprintf("its value went back and forth between %q and %q", read.Value, other.value())
			c.findingsFor(read).add(row, what, v.proof, other.proof, read)
		}
	}
}

func (v *version) value() string {
	if v.write == nil {
		return ""
	}
	return v.write.Value
}

func (c *checker) findingsFor(read *Call) findings {
	if read.IsFinal {
		return c.lost
	}
	return c.stale
}

func describeMiss(read *Call, later *version) string {
	if later.write.IsDelete {
		return fmt.Sprintf("the deleted value %q is back", read.Value)
	}
	if read.IsFinal {
		return fmt.Sprintf("the value %q is lost", later.value())
	}
	return fmt.Sprintf("a read missed the value %q", later.value())
}

// versionOrder finds the versions that have replaced another one.
type versionOrder struct {
	// proven has the versions that have taken effect, ordered by provenAt.
	proven []*version
	// latest[i] has the two versions among proven[:i+1] with the highest notBefore. The second may be nil.
	latest [][2]*version
}

func orderVersions(versions map[string]*version) versionOrder {
	var o versionOrder
	for _, v := range versions {
		if v.write == nil || v.proof != nil {
			o.proven = append(o.proven, v)
		}
	}
	slices.SortFunc(o.proven, func(a, b *version) int {
		return cmp.Or(cmp.Compare(a.provenAt(), b.provenAt()), strings.Compare(a.value(), b.value()))
	})

	var top [2]*version
	for _, v := range o.proven {
		switch {
		case top[0] == nil || v.notBefore > top[0].notBefore:
			top = [2]*version{v, top[0]}
		case top[1] == nil || v.notBefore > top[1].notBefore:
			top[1] = v
		}
		o.latest = append(o.latest, top)
	}
	return o
}

// replacement returns a version that was current after v had taken effect, and had itself taken effect before the
// given time. It returns nil if there is none.
func (o versionOrder) replacement(v *version, before time.Duration) *version {
	n := sort.Search(len(o.proven), func(i int) bool { return o.proven[i].provenAt() >= before })
	if n == 0 {
		return nil
	}
	for _, other := range o.latest[n-1] {
		if other != nil && other != v && other.notBefore > v.provenAt() {
			return other
		}
	}
	return nil
}

// progress checks the writes of the hot rows, which never pause, and the calls after the faults were healed.
func (c *checker) progress(limits Limits) Verdict {
	stalled := findings{}
	var longest time.Duration
	for _, calls := range c.hotWritesByBucket() {
		length, first, last := longestStall(calls, limits.Outages)
		longest = max(longest, length)
		if limits.MaxStall > 0 && length > limits.MaxStall {
			what := fmt.Sprintf("its bucket accepted no write for %.1f s; the limit is %s", length.Seconds(), limits.MaxStall)
			stalled.add(last.Row, what, first, last)
		}
	}
	if stuck := c.history.Stuck; stuck != nil {
		stalled.add(stuck.Row, fmt.Sprintf("it was still unavailable %s after all faults were healed", RecoveryLimit), stuck)
	}

	limit := "there is no limit"
	if limits.MaxStall > 0 {
		limit = fmt.Sprint("the limit is ", limits.MaxStall)
	}
	if !c.history.IsFinished && len(stalled) == 0 {
		return skipped("progress", "the run was interrupted")
	}
	return stalled.verdict("progress", "every host must serve rows within %s of healing; before that, "+
		"the longest stall of a bucket was %.1f s, and %s", RecoveryLimit, longest.Seconds(), limit)
}

// hotWritesByBucket returns a group for each bucket that the hot rows have had, or for each row if its bucket is
// unknown. A group has its rows' writes from the whole run, so that a reshard does not split a stall.
func (c *checker) hotWritesByBucket() map[string][]*Call {
	writes := map[string][]*Call{}
	for row, calls := range c.calls {
		if !row.isHot() {
			continue
		}

		var groups []string
		for generation, call := range c.located[row] {
			groups = append(groups, fmt.Sprint(generation, call.Bucket))
		}
		if groups == nil {
			groups = []string{row.String()}
		}

		for _, call := range calls {
			if !call.IsWrite || call.IsFinal {
				continue
			}
			for _, group := range groups {
				writes[group] = append(writes[group], call)
			}
		}
	}
	return writes
}

// longestStall returns the longest period in which all writes failed, with its first and last call. An outage starts
// a new period.
func longestStall(writes []*Call, outages []Interval) (length time.Duration, first, last *Call) {
	slices.SortStableFunc(writes, func(a, b *Call) int { return cmp.Compare(a.End, b.End) })

	var failingSince *Call
	acknowledgedAt := beginning
	for _, call := range writes {
		if call.succeeded() {
			failingSince = nil
			acknowledgedAt = call.End
			continue
		}
		if failingSince == nil {
			failingSince = call
		}

		start := max(failingSince.Start, acknowledgedAt)
		for _, outage := range outages {
			if outage.Start < call.End {
				start = max(start, outage.End)
			}
		}
		if call.End-start > length {
			length = call.End - start
			first = failingSince
			last = call
		}
	}
	return length, first, last
}

// DescribeRestarts returns a verdict that cannot fail. Without restarts, a server that never writes a file passes.
func DescribeRestarts(n int) Verdict {
	if n == 0 {
		const reason = "no host was restarted, so the rows may exist only in memory"
		return Verdict{Checker: "restarts", Summary: reason, IsSkipped: true}
	}
	return Verdict{Checker: "restarts", Summary: fmt.Sprintf("hosts were restarted %d times", n)}
}
