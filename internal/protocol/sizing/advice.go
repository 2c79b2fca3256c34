package sizing

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/base/bytesize"
	"github.com/stavedb/stave/internal/base/plural"
	"github.com/stavedb/stave/internal/base/shellquote"
)

const (
	// A bucket is far above the target at farFactor times that, and hot at hotFactor times the mean of its siblings.
	farFactor = 2
	hotFactor = 4
	// maxObjectAdvice limits the partitions of one table that get advice of their own.
	maxObjectAdvice = 3
)

// Review explains how a table relates to its target. It is empty if the table has none.
type Review struct {
	// Decision is the current decision about future partitions, and LastRescale is the last one that the leader carried out,
	// unless a manual rescale has followed. Each is one sentence.
	Decision, LastRescale string
	// Advice has what only an operator can do, most of it with a command.
	Advice []string
}

// Review visits all buckets of a table, if it has a target. The time is a Unix time.
func (v *View) Review(t *catalog.Table, now catalog.Millis) (r Review) {
	facts, ok := v.facts(t, now)
	if !ok {
		return r
	}

	if t.Partitioned() {
		d := Decide(facts)
		r.Decision = t.Path + " " + d.Explain(facts)
		switch {
		case d.Reason == NoAllowedCount:
			r.Advice = append(r.Advice, r.Decision)
		case d.Buckets == t.Buckets:
		case !v.state.HasRoomForRescale(t, d.Buckets):
			r.Advice = append(r.Advice, r.Decision+"; the quota has no room for a partition with that count")
		case !IsManaged(t):
			r.Advice = append(r.Advice, r.Decision+"; "+rescaleAdvice(t, d.Buckets))
		}
	}

	if last, ok := lastRescale(t); ok && !last.Estimate.IsZero() {
		r.LastRescale = fmt.Sprintf("%s was rescaled from %d to %s at %s: %s", t.Path, last.before,
			plural.Count(last.Buckets, "bucket"), time.UnixMilli(int64(last.UpdateTime)).UTC().Format(time.RFC3339),
			describeEstimate(last.Estimate, last.before))
	}

	r.Advice = append(r.Advice, v.adviseOnRows(t, facts)...)
	return r
}

func rescaleAdvice(t *catalog.Table, buckets int32) string {
	command := shellquote.Stave("table rescale", t.Path).Flag("buckets", buckets).Inline()
	switch {
	case state.LakeFixesCount(t):
		return "its " + t.LakeFormat() + " table requires a fixed count, so only a new table can have it"
	case t.PropagatesRescale():
		return "its paimon table must be changed too, so start with " + command
	default:
		return "it is not partitioned automatically, so run " + command
	}
}

// spread describes the buckets of a table or partition, all of whose sizes are known.
type spread struct {
	object
	count        int32
	largest      int // the ID of the largest bucket
	largestBytes int64
	totalBytes   int64
}

// siblingBytes returns the mean size of the buckets other than the largest one.
func (s spread) siblingBytes() int64 {
	return (s.totalBytes - s.largestBytes) / int64(max(s.count-1, 1))
}

func (s spread) hasHotKey() bool {
	isKeyed := len(s.table.BucketKeys) > 0
	return isKeyed && s.count > 1 && s.largestBytes/hotFactor > s.siblingBytes()
}

// divisibleBytes returns the amount of data that more buckets would divide.
func (s spread) divisibleBytes() int64 {
	if s.hasHotKey() {
		return add(s.totalBytes-s.largestBytes, s.siblingBytes())
	}
	return s.totalBytes
}

func (s spread) isOversized(target catalog.SizeTarget) bool {
	return s.divisibleBytes()/int64(s.count)/farFactor > target.Bytes
}

// adviseOnRows describes the partitions with the largest buckets among those that are far above the target.
func (v *View) adviseOnRows(t *catalog.Table, f Facts) (advice []string) {
	var found []spread
	for o := range v.objects(t) {
		s, ok := v.spreadOf(o)
		if !ok || o.isLeaving() || s.largestBytes/farFactor <= f.Target.Bytes {
			continue
		}
		if s.hasHotKey() || s.isOversized(f.Target) {
			found = append(found, s)
		}
	}

	slices.SortStableFunc(found, func(a, b spread) int { return cmp.Compare(b.largestBytes, a.largestBytes) })
	for _, s := range found[:min(len(found), maxObjectAdvice)] {
		if s.hasHotKey() {
			advice = append(advice, fmt.Sprintf(
				"bucket %d of %s has %s, and the others %s on average; more buckets will not help a hot key",
				s.largest, s.name(), bytesize.Format(s.largestBytes), bytesize.Format(s.siblingBytes())))
		}
		if s.isOversized(f.Target) {
			advice = append(advice, v.reshardAdvice(s, f))
		}
	}

	if more := len(found) - maxObjectAdvice; more > 0 {
		advice = append(advice, fmt.Sprintf("%s has %s with a bucket over %d times its target; see %s",
			t.Path, plural.Count(more, "more partition"), farFactor, shellquote.Stave("partition list", t.Path).Inline()))
	}
	return advice
}

// spreadOf returns false if a size is unknown.
func (v *View) spreadOf(o object) (spread, bool) {
	sizes := v.read(o.ref(), o.placement())
	s := spread{object: o, count: int32(len(sizes)), totalBytes: Sum(sizes)}
	if s.totalBytes == Unknown {
		return s, false
	}

	s.largestBytes = slices.Max(sizes)
	s.largest = slices.Index(sizes, s.largestBytes)
	return s, true
}

// isLeaving reports whether the rows are on their way to deletion or to another count.
func (o object) isLeaving() bool {
	if o.partition == nil {
		return o.table.Reshard != nil
	}
	return o.partition.Reshard != nil || o.partition.Seal() != 0
}

func (v *View) reshardAdvice(s spread, f Facts) string {
	finding := fmt.Sprintf("%s has %s in %s, and the target is %s per bucket",
		s.name(), bytesize.Format(s.totalBytes), plural.Count(s.count, "bucket"), bytesize.Format(f.Target.Bytes))

	if err := v.state.CheckReshard(s.ref()); err != nil {
		return finding + "; " + err.Message
	}
	buckets := f.countFor(s.divisibleBytes())
	if buckets <= s.count {
		return fmt.Sprintf("%s; '%s' or the database's limit allows no more buckets", finding, catalog.PropMaxBuckets)
	}
	return finding + "; run " + shellquote.Stave("reshard", s.arguments()...).Flag("buckets", buckets).Inline()
}

func (o object) name() string { return strings.Join(o.arguments(), " ") }

// arguments returns the arguments by which the CLI selects the object.
func (o object) arguments() []string {
	words := []string{o.table.Path}
	if o.partition != nil {
		for _, p := range o.table.Spec(o.partition) {
			words = append(words, p.Key+"="+p.Value)
		}
	}
	return words
}
