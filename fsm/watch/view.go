package watch

import (
	"slices"
	"sort"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/knob"
)

// view is an immutable snapshot of a history. The publisher replaces it atomically, so readers need
// no locks. Later views share and extend the backing array of records.
//
// Invariant: records is sorted by revision and contains every event of the incarnation in (floor,
// current].
type view struct {
	incarnation catalog.Incarnation // zero until the first incarnation is known
	// generation is the number of times the incarnation has changed.
	generation     uint64
	floor, current catalog.Revision
	// origin is the floor after the last restore, or the last snapshot install that left a gap. The
	// history has seen every later event.
	origin  catalog.Revision
	records []*record
	count   uint64 // number of events ever published
	total   int64  // bytes of all events ever published
	trimmed int64  // bytes of trimmed events that the backing array still references
}

// adoptIfUnset sets the view's first incarnation.
func (v *view) adoptIfUnset(inc catalog.Incarnation) {
	if v.incarnation.IsZero() {
		v.incarnation = inc
	}
}

// startIncarnation starts a new history after the given floor revision, which ends all subscriptions.
func (v *view) startIncarnation(inc catalog.Incarnation, floor catalog.Revision) {
	v.clear(floor)
	v.incarnation = inc
	v.generation++
}

func (v *view) append(r *record) {
	r.startsSegment = v.count%uint64(segmentRecords.Get()) == 0
	v.count++
	r.start = v.total
	v.total += r.size
	v.records = append(v.records, r)
}

// clear drops all records, so that the history starts after the given floor revision.
func (v *view) clear(floor catalog.Revision) {
	for _, r := range v.records {
		r.release()
	}
	v.records = nil
	v.trimmed = 0
	v.origin = floor
	v.floor = floor
	v.current = floor
}

// recordsAfter returns the records that are newer than the given revision.
func (v *view) recordsAfter(rev catalog.Revision) []*record {
	return v.records[sort.Search(len(v.records), func(i int) bool { return v.records[i].rev > rev }):]
}

// lag returns the total size of records[0] and all events published after it.
func (v *view) lag(records []*record) int64 {
	if len(records) == 0 {
		return 0
	}
	return v.total - records[0].start
}

// trim drops the oldest records until the view is within the limits, and returns them. The encoded
// parameter is the total size of the cached encodings.
func (v *view) trim(maxEvents int, maxBytes, encoded int64) []*record {
	all := v.records
	bytes := v.lag(v.records) + encoded
	for {
		tooMany := len(v.records) > maxEvents
		tooLarge := len(v.records) > 1 && bytes > maxBytes // the newest event stays, whatever its size
		if !tooMany && !tooLarge {
			break
		}

		r := v.records[0]
		cached := r.release()
		bytes -= r.size + cached
		v.trimmed += r.size
		v.floor = r.rev
		v.records = v.records[1:]
	}
	if v.trimmed > maxBytes/16 {
		v.records = slices.Clone(v.records)
		v.trimmed = 0
	}
	return all[:len(all)-len(v.records)]
}

// segmentRecords is the number of consecutive records that a search can rule out at once.
var segmentRecords = knob.New("watch.segmentRecords", 256, 2)

// search examines the first of the given records, or a whole segment if one starts there. It returns
// the number of records that do not match the prefixes, which is 0 if the first one does.
func search(records []*record, prefixes topicSet) (skipped int) {
	first := records[0]
	if first.topics.matches(prefixes) {
		return 0
	}

	n := segmentRecords.Get()
	if first.startsSegment && len(records) >= n && !segmentTopics(records[:n]).matches(prefixes) {
		return n
	}
	return 1
}

// segmentTopics returns all topics of a segment. The first search collects them for the others.
func segmentTopics(segment []*record) topicSet {
	first := segment[0]
	first.segmentOnce.Do(func() {
		var all []topic
		for _, r := range segment {
			all = append(all, r.topics...)
		}
		first.segment = new(slices.Clone(newTopicSet(all)))
		first.grow(topicBytes * int64(len(*first.segment)))
	})
	return *first.segment
}
