package state

import (
	"slices"

	"github.com/stavedb/stave/catalog"
)

// pageBuckets is the number of buckets in a page of a bucketList. The state hash depends on it.
const pageBuckets = 64

// bucketList is an immutable list that is empty or has one element per bucket. It is divided into
// pages, so that a change copies only the pages that it touches.
type bucketList[T any] struct {
	first []T
	later [][]T
}

// newBucketList returns a list of n zero values. Its pages share their memory.
func newBucketList[T any](n int) bucketList[T] {
	l := bucketList[T]{first: make([]T, min(n, pageBuckets))}
	l.later = slices.Grow(l.later, (n-1)/pageBuckets)
	for left := n - pageBuckets; left > 0; left -= pageBuckets {
		l.later = append(l.later, l.first[:min(left, pageBuckets)])
	}
	return l
}

// splitList divides a slice into pages. They are copies, so that one page does not retain all others.
func splitList[T any](all []T) bucketList[T] {
	if len(all) <= pageBuckets {
		return bucketList[T]{first: all}
	}
	l := bucketList[T]{first: slices.Clone(all[:pageBuckets])}
	for page := range slices.Chunk(all[pageBuckets:], pageBuckets) {
		l.later = append(l.later, slices.Clone(page))
	}
	return l
}

// join is the inverse of splitList. The caller must not modify the result.
func (l bucketList[T]) join() []T {
	if len(l.later) == 0 {
		return l.first
	}
	all := append(make([]T, 0, l.len()), l.first...)
	for _, page := range l.later {
		all = append(all, page...)
	}
	return all
}

func (l bucketList[T]) len() int {
	if n := len(l.later); n > 0 {
		return n*pageBuckets + len(l.later[n-1])
	}
	return len(l.first)
}

// at returns the element of a bucket, or the zero value if the list has none.
func (l bucketList[T]) at(b catalog.BucketID) (v T) {
	switch {
	case int(b) >= l.len():
		return v
	case b < pageBuckets:
		return l.first[b]
	}
	return l.later[b/pageBuckets-1][b%pageBuckets]
}

// with returns a list in which buckets[i] has the element value(i), and the number of elements and
// page references that it copied. The buckets must be in ascending order.
func (l bucketList[T]) with(buckets []catalog.BucketID, value func(i int) T) (_ bucketList[T], copied int64) {
	out := bucketList[T]{first: l.first, later: slices.Clone(l.later)}
	copied = int64(len(l.later))
	var owned *[]T
	for i, b := range buckets {
		page := &out.first
		if b >= pageBuckets {
			page = &out.later[b/pageBuckets-1]
		}
		if page != owned {
			*page = slices.Clone(*page)
			copied += int64(len(*page))
			owned = page
		}
		(*page)[b%pageBuckets] = value(i)
	}
	return out, copied
}

// storedRow is a RemoteStorage row whose lists are divided into pages. It is immutable.
type storedRow struct {
	// head is the row with only the first page of each list. For most rows, that is all.
	head  catalog.RemoteStorage
	later *laterPages // nil if there are none
}

type laterPages struct {
	offsets   [][]catalog.LogPosition
	snapshots [][][]catalog.BucketSnapshot
}

func newStoredRow(r *catalog.RemoteStorage) *storedRow {
	row := storedRow{head: *r}
	return row.withLists(splitList(r.Offsets), splitList(r.Snapshots))
}

// withLists returns a copy of the row that has the given lists.
func (r *storedRow) withLists(
	offsets bucketList[catalog.LogPosition], snapshots bucketList[[]catalog.BucketSnapshot],
) *storedRow {
	out := &storedRow{head: r.head}
	out.head.Offsets = offsets.first
	out.head.Snapshots = snapshots.first
	if len(offsets.later)+len(snapshots.later) > 0 {
		out.later = &laterPages{offsets: offsets.later, snapshots: snapshots.later}
	}
	return out
}

func (r *storedRow) offsets() (l bucketList[catalog.LogPosition]) {
	l.first = r.head.Offsets
	if r.later != nil {
		l.later = r.later.offsets
	}
	return l
}

func (r *storedRow) snapshots() (l bucketList[[]catalog.BucketSnapshot]) {
	l.first = r.head.Snapshots
	if r.later != nil {
		l.later = r.later.snapshots
	}
	return l
}

// whole returns the row in the form that readers and snapshots use.
func (r *storedRow) whole() *catalog.RemoteStorage {
	if r.later == nil {
		return &r.head
	}
	row := r.head
	row.Offsets = r.offsets().join()
	row.Snapshots = r.snapshots().join()
	return &row
}

func (r *storedRow) key() string { return string(objectKey(r.head.Table, r.head.Partition)) }

// listsSize returns the size of the row, excluding its snapshots.
func (r *storedRow) listsSize() int64 { return storedListsSize(r.offsets().len(), r.snapshots().len()) }

// size returns the size of the whole row.
func (r *storedRow) size() int64 {
	n := r.listsSize()
	snapshots := r.snapshots()
	for b := range catalog.BucketID(snapshots.len()) {
		n += snapshotsSize(snapshots.at(b))
	}
	return n
}
