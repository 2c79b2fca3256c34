package demo

import (
	"sync"
	"time"

	"github.com/stavedb/stave/catalog"
)

// Counts is what the demo's clients have observed.
type Counts struct {
	// Written is the number of writes that a tablet server has acknowledged.
	Written int64
	// Rejected is the number of writes that a tablet server has rejected for their bucket count.
	Rejected int64
	// Missing is the number of acknowledged writes that a later read has not found.
	Missing int64
}

// lineage identifies the rows of a partition, or of a table without partitions. Unlike an ID, it stays the same in a
// reshard. Unlike a name, it changes if the partition is dropped and created again.
type lineage struct {
	// partition is the name, which distinguishes the partitions that one command has created.
	partition string
	// created is the revision that created the first table or partition that had these rows.
	created catalog.Revision
}

// ledger records the acknowledged writes, against which the reader checks the servers. It is safe for concurrent use.
type ledger struct {
	mu          sync.Mutex
	counts      Counts
	lastVersion int64
	rows        map[lineage]map[int64]entry // by row ID
	lastListed  map[lineage]listing
}

// listing records that a table had a partition at some time.
type listing struct {
	table string
	time  time.Time
}

// entry has two versions of one row. Each is 0 at first.
type entry struct {
	acknowledged int64
	// lost is the highest acknowledged version that a read has missed.
	lost int64
}

func newLedger() *ledger {
	return &ledger{rows: map[lineage]map[int64]entry{}, lastListed: map[lineage]listing{}}
}

func (l *ledger) totals() Counts {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.counts
}

// newVersion returns a row with a version that is higher than all earlier ones.
func (l *ledger) newVersion(id int64) row {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lastVersion++
	return row{id: id, version: l.lastVersion}
}

// latest returns the last acknowledged version of a row, which is 0 if there is none.
func (l *ledger) latest(of lineage, id int64) row {
	l.mu.Lock()
	defer l.mu.Unlock()
	return row{id: id, version: l.rows[of][id].acknowledged}
}

func (l *ledger) acknowledge(of lineage, r row) {
	l.mu.Lock()
	defer l.mu.Unlock()

	if l.rows[of] == nil {
		l.rows[of] = map[int64]entry{}
	}
	e := l.rows[of][r.id]
	e.acknowledged = r.version
	l.rows[of][r.id] = e
	l.counts.Written++
}

func (l *ledger) countRejection() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.counts.Rejected++
}

// expected returns the acknowledged rows. A read that starts later must find these versions, or higher ones.
func (l *ledger) expected(of lineage) (rows []row) {
	l.mu.Lock()
	defer l.mu.Unlock()

	for id, e := range l.rows[of] {
		rows = append(rows, row{id: id, version: e.acknowledged})
	}
	return rows
}

// countLoss records that a read has missed an acknowledged version. It counts each version once.
func (l *ledger) countLoss(of lineage, want row) {
	l.mu.Lock()
	defer l.mu.Unlock()

	e, isKnown := l.rows[of][want.id]
	if !isKnown || e.lost >= want.version {
		return
	}
	e.lost = want.version
	l.rows[of][want.id] = e
	l.counts.Missing++
}

// retain takes the partitions that a table has now. It forgets those that have been absent from that table for so long
// that no undrop can bring them back.
func (l *ledger) retain(table string, present []partition) {
	l.mu.Lock()
	defer l.mu.Unlock()

	for _, p := range present {
		l.lastListed[p.lineage] = listing{table: table, time: time.Now()}
	}
	for of, last := range l.lastListed {
		if last.table == table && time.Since(last.time) > 2*gracePeriod {
			delete(l.rows, of)
			delete(l.lastListed, of)
		}
	}
}
