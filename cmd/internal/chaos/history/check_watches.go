package history

import (
	"slices"
	"strings"

	"github.com/stavedb/stave/catalog"
)

// watches compares the events that watchers received with the events of the replay.
func (j *checker) watches() {
	for i := range j.h.Watches {
		w := &j.h.Watches[i]
		next := uint64(w.From) + 1
		changes := func(k uint64) int {
			if w.Prefix {
				return j.r.Entries[k].Prefixed
			}
			return j.r.Entries[k].Changes
		}

		for _, s := range w.Steps {
			if uint64(s.Revision) >= uint64(len(j.r.Entries)) {
				j.problem("watcher %d saw revision %d, but the log ends at %d", w.Watcher, s.Revision, len(j.r.Entries)-1)
				break
			}
			if uint64(s.Revision) < next && !(s.Bookmark && uint64(s.Revision) == next-1) {
				j.problem("watcher %d saw revision %d after %d", w.Watcher, s.Revision, next-1)
				break
			}

			for ; next < uint64(s.Revision); next++ {
				if changes(next) > 0 {
					j.problem("watcher %d, started at %d, missed revision %d before receiving %d", w.Watcher, w.From, next, s.Revision)
				}
			}

			want := changes(uint64(s.Revision))
			if !s.Bookmark && s.Changes != want || s.Bookmark && uint64(s.Revision) >= next && want > 0 {
				j.problem("watcher %d saw %d changes at revision %d, want %d from the log", w.Watcher, s.Changes, s.Revision, want)
			}
			next = max(next, uint64(s.Revision)+1)
		}
	}
}

// watchesWithoutLog checks that each watcher received its events in order, and that it did not skip
// an acknowledged put.
func (j *checker) watchesWithoutLog() {
	var puts []catalog.Revision
	for i := range j.h.Ops {
		op := &j.h.Ops[i]
		if _, ok := op.Command.(catalog.PutKV); ok && strings.HasPrefix(op.Object, "kv ") && op.Outcome == Acked &&
			op.Result.Rejection.Code == catalog.Done {
			puts = append(puts, op.Result.Revision)
		}
	}

	slices.Sort(puts)
	for _, w := range j.h.Watches {
		last := w.From
		for _, s := range w.Steps {
			if s.Revision < last || s.Revision == last && !s.Bookmark {
				j.problem("watcher %d saw revision %d after %d", w.Watcher, s.Revision, last)
				break
			}
			i, _ := slices.BinarySearch(puts, last+1)
			if i < len(puts) && (puts[i] < s.Revision || puts[i] == s.Revision && s.Bookmark) {
				j.problem("watcher %d, started at %d, missed revision %d before receiving %d", w.Watcher, w.From, puts[i],
					s.Revision)
			}
			last = s.Revision
		}
	}
}
