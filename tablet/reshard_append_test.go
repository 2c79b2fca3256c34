package tablet

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// notedLog is the log of a successor together with its store. It keeps the trimmed records, so that a test can check them.
type notedLog struct {
	Log
	LogStore
	Copier

	t         *testing.T
	log       *localLog
	leader    *leader
	committed catalog.LogOffset
	records   []CopyRecord
	// readBytes counts the rows that ReadRecords has returned.
	readBytes int
}

func newNotedLog(t *testing.T) *notedLog {
	n := &notedLog{t: t}
	host := &replicaHost{core: &core{cfg: Config{Logs: n, MaxCopyBytes: defaultMaxCopyBytes}}}
	n.log = &localLog{host: host, store: n, original: n}
	n.leader = &leader{log: n.log}
	return n
}

func (n *notedLog) TakeIOError() error { return nil }

func (n *notedLog) ReadRecords(_ Log, from, end catalog.LogOffset, maxBytes int) (records []CopyRecord, err error) {
	if from < n.log.start {
		return nil, fmt.Errorf("offset %d was trimmed", from)
	}

	for ; from < end && maxBytes > 0; from++ {
		records = append(records, n.records[from])
		maxBytes -= len(n.records[from].Row)
		n.readBytes += len(n.records[from].Row)
	}
	return records, nil
}

func (n *notedLog) add(records ...CopyRecord) {
	n.records = append(n.records, records...)
	n.log.end = catalog.LogOffset(len(n.records))
}

// appendCopy does to the log what Server.AppendCopy does.
func (n *notedLog) appendCopy(batch CopyBatch) {
	l := n.log
	received := testkit.Must(n.leader.takeReceived())(n.t)
	if rest := received.newRows(batch); len(rest.Rows) > 0 {
		n.add(testkit.Must(recordsOf(received.add(rest, l.end), rest.Rows))(n.t)...)
	}
	n.leader.received = received
}

// rowsOf returns the rows of a source in the order of the log.
func (n *notedLog) rowsOf(source int32) (rows []string) {
	for _, r := range n.records {
		if len(r.Row) > 0 && r.Row[0] == byte(source) {
			rows = append(rows, string(r.Row))
		}
	}
	return rows
}

// batchOf returns a range of a source's rows. The first ones are of its state, and a batch ends with them.
func batchOf(source int32, from, end int) CopyBatch {
	const stateRows = 10
	batch := CopyBatch{Source: source, Pass: logPass}
	firstOfPass := stateRows
	if from < stateRows {
		batch.Pass = 1
		firstOfPass = 0
		end = min(end, stateRows)
	}

	for i := from; i < end; i++ {
		batch.Indexes = append(batch.Indexes, 3*int64(i-firstOfPass))
		batch.Rows = append(batch.Rows, []byte(numberedRow(source, i)))
	}
	return batch
}

func numberedRow(source int32, i int) string { return fmt.Sprintf("%c%d", source, i) }

func TestCopyNotes_KeepEachRowOnce(t *testing.T) {
	for seed := range uint64(100) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			random := rand.New(rand.NewPCG(seed, 0))
			sources := 1 + random.Int32N(12)
			n := newNotedLog(t)
			for range 150 {
				n.takeRandomStep(random, sources)
			}

			for source := range sources {
				for i, row := range n.rowsOf(source) {
					wantEqual(t, "row", row, numberedRow(source, i))
				}
			}
		})
	}
}

func (n *notedLog) takeRandomStep(random *rand.Rand, sources int32) {
	l := n.log
	between := func(low, high catalog.LogOffset) catalog.LogOffset {
		return low + catalog.LogOffset(random.Int64N(int64(high-low+1)))
	}

	switch random.IntN(8) {
	case 0: // a new leader has any prefix that includes the committed records
		n.records = n.records[:between(n.committed, l.end)]
		n.add(make([]CopyRecord, random.IntN(2))...)
		n.leader = &leader{log: n.log}
	case 1:
		n.committed = between(n.committed, l.end)
	case 2: // the application chooses any offset, and a follower that was reset has any part of the rest
		needed := testkit.Must(noteReader{l}.firstNeededNote(n.committed))(n.t)
		l.start = between(l.start, max(l.start, needed))
		testkit.Must(noteReader{l}.firstNeededNote(between(l.start, n.committed)))(n.t)
	default: // a source repeats some rows, and the first sources are the busiest
		source := random.Int32N(1 + random.Int32N(sources))
		had := len(n.rowsOf(source))
		from := max(0, had-random.IntN(6))
		batch := batchOf(source, from, from+1+random.IntN(8))
		n.appendCopy(batch)
		wantEqual(n.t, "number of rows", len(n.rowsOf(source)), max(had, from+len(batch.Rows)))
	}
}

func TestCopyNotes_IdleSourcesDoNotHoldBackTrimming(t *testing.T) {
	const sources = 50
	n := newNotedLog(t)
	for source := range int32(sources) {
		n.appendCopy(batchOf(source, 0, 1))
	}
	for i := range 4 * sources {
		n.appendCopy(batchOf(0, i, i+1))
	}

	needed := testkit.Must(noteReader{n.log}.firstNeededNote(n.log.end))(t)
	if kept := n.log.end - needed; kept > 2*sources {
		t.Errorf("%d records are needed, want at most one batch of two records per source", kept)
	}
}

// Each call of Trim searches for that note, while appends wait.
func TestCopyNotes_SearchReadsLittleOfLargeRows(t *testing.T) {
	row := make([]byte, 1<<20)
	n := newNotedLog(t)
	for i := range int64(300) {
		n.appendCopy(CopyBatch{Indexes: []int64{i}, Rows: [][]byte{row}})
	}

	testkit.Must(noteReader{n.log}.firstNeededNote(n.log.end))(t)
	if rows := n.readBytes / len(row); rows > 2 {
		t.Errorf("%d rows were read to find the last note, want at most 2", rows)
	}
}

func TestCopyNotes_ReportsLogWithoutNotes(t *testing.T) {
	n := newNotedLog(t)
	n.appendCopy(batchOf(0, 0, 3))
	n.records[0].Note = nil

	if _, err := (noteReader{n.log}).readReceived(); err == nil {
		t.Error("a new leader accepts rows without their note")
	}
}

// An empty row would look like a marker, and shift the positions of the rows after it.
func TestCheckCopyBatch_RejectsEmptyRow(t *testing.T) {
	batch := batchOf(0, 0, 3)
	testkit.NoError(t, checkCopyBatch(batch))

	batch.Rows[1] = nil
	if err := checkCopyBatch(batch); err == nil {
		t.Error("checkCopyBatch() = nil, want an error")
	}
}

// If the first page had no cursor, the state is of one moment, and a copy must not continue it after a later page.
func TestCopyPage_KeepsCursorOnlyOfResumableState(t *testing.T) {
	type state struct {
		part catalog.CopyPart
		want string
	}
	cases := map[string]state{"resumable": {catalog.CopyState, "2"}, "one moment": {catalog.CopyStateOnce, ""}}
	isolateEach(t, Config{}, cases, func(t *testing.T, s *isolated, tt state) {
		s.leadInSync()
		c := newBucketCopy(s.maintainer.resharder, s.replica(), Replica{}, catalog.ObjectRef{}, func() {})
		c.sender = &copySender{copy: c}
		c.progress.position = copyPosition{part: tt.part}

		testkit.NoError(t, c.copyPage(t.Context(), StatePage{Cursor: []byte("2")}, 0))
		wantEqual(t, "cursor", string(c.progress.position.cursor), tt.want)
	})
}
