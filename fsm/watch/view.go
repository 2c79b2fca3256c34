package watch

import (
	"slices"
	"sort"

	"github.com/stavedb/stave/catalog"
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
	// installFloor is the floor after the most recent snapshot install that left a gap. It
	// distinguishes a *catalog.CompactedError from a *SlowError.
	installFloor catalog.Revision
	records      []*record
	total        int64 // bytes of all events ever published
	trimmed      int64 // bytes of trimmed events that the backing array still references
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

// trim drops the oldest records until the view is within the limits. The encoded parameter is the
// total size of the cached encodings.
func (v *view) trim(maxEvents int, maxBytes, encoded int64) {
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
}
