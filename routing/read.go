package routing

import (
	"fmt"
	"strings"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/plural"
)

// Read asks a tablet server for the rows of one bucket. client.Reader creates it, and the ServeRead methods of packages
// tablet and replog execute it. It and ReadResult survive any encoding of their fields, such as JSON.
type Read struct {
	Request Request
	// Partition is the name of the bucket's partition, or "".
	Partition string
	From      catalog.LogPosition
	// IsKept is set if the bucket was dropped or resharded, and waits for its deletion.
	IsKept bool
}

// ReadResult is the outcome of a Read.
type ReadResult struct {
	// Next is the position after the last record that was read. After a failure, it may also be zero.
	Next catalog.LogPosition
	// End is the offset after the last committed record.
	End catalog.LogOffset
	// IsMissing is set if the log no longer has Read.From. Nothing was read, and Next is where a reader can continue.
	IsMissing bool
	// Error is the result of FormatError if the read has failed, or "".
	Error string
}

// MissedError reports rows that a reader will never receive, or may receive twice.
type MissedError struct {
	// Table is the table's path.
	Table  string
	Misses []Miss
}

// Error describes the first few misses.
func (e *MissedError) Error() string {
	const limit = 3
	var parts []string
	for _, m := range e.Misses[:min(limit, len(e.Misses))] {
		parts = append(parts, m.String())
	}
	if n := len(e.Misses) - limit; n > 0 {
		parts = append(parts, fmt.Sprintf("and %d more", n))
	}
	return fmt.Sprintf("the reader of table %s has missed rows: %s", e.Table, strings.Join(parts, "; "))
}

// Miss is a gap in what a reader receives.
type Miss struct {
	Cause MissCause
	// Bucket has the bucket ID AllBuckets if the miss concerns a whole partition or table. Its partition is NoPartition
	// for partitions that the cluster no longer remembers.
	Bucket TableBucket
	// Partition is the partition's name, or "" if there is none or it is unknown.
	Partition string
	// From is the reader's offset in a single bucket, and Resume is the one at which it can continue.
	From, Resume catalog.LogOffset
	// Records is the number of unread records that are gone, or -1 if it is unknown and may be 0. A few records are not rows.
	Records int64
}

// AllBuckets is the bucket ID in a Miss that concerns all buckets.
const AllBuckets int32 = -1

// MissCause is why a reader cannot continue at its position.
type MissCause uint8

// Causes of a Miss.
const (
	// MissTrimmed means that the oldest records of a log were removed before they were read.
	MissTrimmed MissCause = 1 + iota
	// MissDeleted means that a table, a partition or the source of a reshard was deleted or lost before it was read to its
	// end, or that a restore has removed it.
	MissDeleted
	// MissRewound means that the reader must go back. The log has lost rows that it has received, or its position no longer
	// applies after a restore or a reshard. It may then receive rows again.
	MissRewound
)

// String returns a description such as "partition 'a' (ID 3) was deleted with 100 unread records".
func (m Miss) String() string {
	subject := "the table"
	switch {
	case m.Partition != "":
		subject = fmt.Sprintf("partition '%s' (ID %d)", m.Partition, m.Bucket.Partition)
	case m.Bucket.Partition != NoPartition:
		subject = fmt.Sprintf("partition %d", m.Bucket.Partition)
	case m.Bucket.Bucket == AllBuckets && m.Cause == MissDeleted:
		subject = "a part of the table"
	}
	if m.Bucket.Bucket != AllBuckets {
		subject = fmt.Sprintf("bucket %d of %s", m.Bucket.Bucket, subject)
	}

	switch {
	case m.Cause == MissTrimmed:
		return fmt.Sprintf("%s was trimmed to offset %d, with %s", subject, m.Resume,
			plural.Count(m.Records, "unread record"))
	case m.Cause == MissRewound:
		return fmt.Sprintf("%s must be read again from offset %d", subject, m.Resume)
	case m.Records < 0:
		return subject + " was deleted, and may have had unread records"
	}
	return fmt.Sprintf("%s was deleted with %s", subject, plural.Count(m.Records, "unread record"))
}
