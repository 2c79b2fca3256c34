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
	// The replaced field is the number of times the incarnation has changed.
	replaced       uint64
	floor, current catalog.Revision
	// The installed field is the floor after the most recent snapshot install that left a gap. It
	// distinguishes a *catalog.CompactedError from a *SlowError.
	installed catalog.Revision
	records   []*record
	total     int64 // bytes of all events ever published
	trimmed   int64 // bytes of trimmed events that the backing array still references
}

// adopt reports whether the view belongs to incarnation inc. If the view has no incarnation yet,
// adopt first sets it to inc.
func (v *view) adopt(inc catalog.Incarnation) bool {
	if v.incarnation.IsZero() {
		v.incarnation = inc
	}
	return v.incarnation == inc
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
	v.records, v.trimmed, v.floor, v.current = nil, 0, floor, floor
}

// The after method returns the records that are newer than the given revision.
func (v *view) after(rev catalog.Revision) []*record {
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
	for len(v.records) > maxEvents || len(v.records) > 1 && bytes > maxBytes {
		r := v.records[0]
		bytes -= r.size + r.release()
		v.trimmed += r.size
		v.floor = r.rev
		v.records = v.records[1:]
	}
	if v.trimmed > maxBytes/16 {
		v.records = slices.Clone(v.records)
		v.trimmed = 0
	}
}
