package history

import (
	"cmp"
	"maps"
	"slices"
	"sort"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/tabletserver"
)

// checkRows checks the calls to the tablet servers. Each bucket must behave like a single log that only
// grows, from one fault that may lose rows to the next.
func (c *checker) checkRows() {
	buckets := map[int32][]*Op{}
	acked, reads := 0, 0
	for i := range c.history.Ops {
		op := &c.history.Ops[i]
		if op.Rows == nil {
			continue
		}
		buckets[op.Rows.Bucket] = append(buckets[op.Rows.Bucket], op)
		if op.Rows.Scan != nil {
			reads++
		} else if op.Outcome == Acked {
			acked++
		}
	}

	for _, bucket := range slices.Sorted(maps.Keys(buckets)) {
		c.checkBucket(bucket, buckets[bucket])
	}

	c.Counts["rows-acknowledged"] = acked
	if acked+reads == 0 {
		c.Skip("rows", "no server's rows were written, so this run only shows that Stave's own state is correct; "+
			"see --program")
		return
	}
	c.conclude("rows", "%d acknowledged rows and %d reads match one log per bucket", acked, reads)
}

func (c *checker) checkBucket(bucket int32, calls []*Op) {
	slices.SortStableFunc(calls, func(a, b *Op) int { return cmp.Compare(a.Return, b.Return) })

	writes := map[string]*Op{}
	eras := map[int][]*Op{}
	for _, op := range calls {
		if op.Rows.Append != nil {
			writes[op.Rows.Append.Value] = op
		}
		if overlapsLoss := op.Rows.Era%2 == 1; !overlapsLoss {
			eras[op.Rows.Era] = append(eras[op.Rows.Era], op)
		}
	}

	for _, era := range slices.Sorted(maps.Keys(eras)) {
		b := bucketChecker{checker: c, id: bucket, calls: eras[era], writes: writes}
		b.checkLostRows()
		log := b.merge()
		b.checkOrder(log)
		b.checkScans(log)
	}
}

// bucketChecker checks the calls to one bucket in one era.
type bucketChecker struct {
	*checker
	id     int32
	calls  []*Op          // in the order in which they returned
	writes map[string]*Op // by value, of all eras
}

// committedRows returns the rows that a call has shown to be committed.
func committedRows(op *Op) []tabletserver.Row {
	switch {
	case op.Outcome != Acked:
		return nil
	case op.Rows.Append != nil:
		return []tabletserver.Row{*op.Rows.Append}
	}
	return op.Rows.Scan.Rows
}

// checkLostRows summarizes the acknowledged rows that are missing if the last call read the whole bucket.
func (b bucketChecker) checkLostRows() {
	last := b.calls[len(b.calls)-1]
	if last.Rows.Scan == nil || last.Rows.Scan.From > 0 {
		return
	}

	found := map[string]bool{}
	for _, row := range committedRows(last) {
		found[row.Value] = true
	}

	acked := 0
	var lost []*Op
	for _, op := range b.calls {
		ackedBeforeRead := op.Rows.Append != nil && op.Outcome == Acked && op.Return < last.Call
		if !ackedBeforeRead {
			continue
		}

		acked++
		if !found[op.Rows.Append.Value] {
			lost = append(lost, op)
		}
	}

	if len(lost) > 0 {
		b.failf("bucket %d lost %d of %d acknowledged rows; the first was %+v at %s", b.id, len(lost), acked,
			*lost[0].Rows.Append, seconds(lost[0].Return))
	}
}

// merge returns all observed rows, ordered by offset. It checks that each offset has one value,
// that each value has one offset, and that no write of a value was rejected.
func (b bucketChecker) merge() (log []tabletserver.Row) {
	values := map[catalog.LogOffset]string{}
	offsets := map[string]catalog.LogOffset{}
	for _, op := range b.calls {
		for _, row := range committedRows(op) {
			value, taken := values[row.Offset]
			if taken && value == row.Value {
				continue // an earlier call observed the same row
			}

			offset, twice := offsets[row.Value]
			write := b.writes[row.Value]
			switch {
			case taken:
				b.failf("offset %d of bucket %d changed from row %s to row %s at %s", row.Offset, b.id, value, row.Value,
					seconds(op.Return))
			case twice:
				b.failf("bucket %d has row %s at offsets %d and %d", b.id, row.Value, offset, row.Offset)
			case write == nil || write.Call > op.Return:
				b.failf("bucket %d had row %q at %s, before any caller wrote it", b.id, row.Value, seconds(op.Return))
			case write.Outcome == Failed:
				b.failf("bucket %d has row %s, which was rejected: %v", b.id, row.Value, write.Err)
			default:
				values[row.Offset] = row.Value
				offsets[row.Value] = row.Offset
				log = append(log, row)
			}
		}
	}

	slices.SortFunc(log, func(a, b tabletserver.Row) int { return cmp.Compare(a.Offset, b.Offset) })
	return log
}

// checkOrder checks that no row precedes a row that was acknowledged before its write started.
func (b bucketChecker) checkOrder(log []tabletserver.Row) {
	var latest *Op // the write that started last, among the preceding rows
	for _, row := range log {
		write := b.writes[row.Value]
		if latest != nil && write.Outcome == Acked && write.Return < latest.Call {
			b.failf("bucket %d has row %s before row %s, which was acknowledged at %s before the other was written",
				b.id, latest.Rows.Append.Value, row.Value, seconds(write.Return))
		}
		if latest == nil || write.Call > latest.Call {
			latest = write
		}
	}
}

// checkScans checks that each read returned exactly the rows in its range of offsets, and that the range
// includes the rows that had been acknowledged or read when the read started. That also holds for a
// leader that has been replaced, because no fault forces an election while the leader is live.
func (b bucketChecker) checkScans(log []tabletserver.Row) {
	index := func(offset catalog.LogOffset) int {
		i, _ := slices.BinarySearchFunc(log, offset, func(r tabletserver.Row, o catalog.LogOffset) int {
			return cmp.Compare(r.Offset, o)
		})
		return i
	}

	ends := []catalog.LogOffset{0} // ends[i] is the end of the rows that the first i calls observed
	for i, op := range b.calls {
		ends = append(ends, ends[i])
		for _, row := range committedRows(op) {
			ends[i+1] = max(ends[i+1], row.Offset+1)
		}

		scan := op.Rows.Scan
		if scan == nil {
			continue
		}

		// The read must reflect the calls up to the first one that overlaps it.
		earlier := sort.Search(i, func(k int) bool { return b.calls[k].Return >= op.Call })
		next := max(scan.From, scan.Next, ends[earlier])
		if want := log[index(scan.From):index(next)]; !slices.Equal(scan.Rows, want) {
			b.failf("a read of bucket %d at %s returned %d rows for offsets %d to %d, which differ from the %d rows "+
				"that were acknowledged or read there", b.id, seconds(op.Return), len(scan.Rows), scan.From, next, len(want))
		}
	}
}
