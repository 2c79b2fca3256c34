package tablet

import (
	"fmt"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/routing"
)

// diskMonitor finds operations that do not return. Its lock is acquired after all others.
type diskMonitor struct {
	mu       sync.Mutex
	running  map[*diskOperation]bool
	syncTime time.Time // when a sync last succeeded
	// These fields are the result of the last inspection.
	hungBuckets map[routing.TableBucket]bool
	isDiskHung  bool
}

func newDiskMonitor() *diskMonitor { return &diskMonitor{running: map[*diskOperation]bool{}} }

type diskOperation struct {
	bucket    routing.TableBucket
	mode      access
	startTime time.Time
	// waiters is localLog.waiters. It is only used with scanAccess.
	waiters *atomic.Int32
}

// directoryBucket stands for the file in Config.Dir, as the subject of a diskOperation.
var directoryBucket = routing.TableBucket{Bucket: -1}

const (
	// maxHungBuckets is the number of hung logs from which the cause is taken to be the disk.
	maxHungBuckets = 8
	// singleHangLimits is how long a single hung write is blamed on the disk, as a multiple of its time limit. The
	// other logs then get a chance to show that they work.
	singleHangLimits = 16
)

func (m *diskMonitor) begin(op *diskOperation) (finish func()) {
	m.mu.Lock()
	defer m.mu.Unlock()
	op.startTime = time.Now()
	m.running[op] = true

	return func() {
		m.mu.Lock()
		defer m.mu.Unlock()
		delete(m.running, op)
	}
}

func (m *diskMonitor) recordSync() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.syncTime = time.Now()
}

// inspect returns the buckets with an operation that has exceeded the limit, and whether the whole disk is hung.
// A disk that still completes syncs is only busy.
func (m *diskMonitor) inspect(limit time.Duration) (buckets map[routing.TableBucket]bool, isDiskHung bool) {
	m.mu.Lock()
	defer m.mu.Unlock()

	wasHung := m.hungBuckets
	m.hungBuckets = map[routing.TableBucket]bool{}
	hungWrites := 0
	hasNewHungWrite := false
	for op := range m.running {
		// A slow consumer looks like a hung read, so only the time counts in which it keeps the bucket waiting.
		isHarmless := op.mode == scanAccess && op.waiters.Load() == 0 && !wasHung[op.bucket]
		if isHarmless {
			op.startTime = time.Now()
		}

		age := time.Since(op.startTime)
		if age < limit {
			continue
		}
		m.hungBuckets[op.bucket] = true
		if op.mode == writeAccess || op.mode == syncAccess {
			hungWrites++
			hasNewHungWrite = age < singleHangLimits*limit
		}
	}

	isWidespread := hasNewHungWrite || hungWrites > 1 || len(m.hungBuckets) >= maxHungBuckets
	m.isDiskHung = isWidespread && time.Since(m.syncTime) >= limit
	return m.hungBuckets, m.isDiskHung
}

func (m *diskMonitor) isHung(id routing.TableBucket) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.isDiskHung || m.hungBuckets[id]
}

func (m *diskMonitor) countHung() int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return len(m.hungBuckets)
}

// watchDisk makes hung replicas leave their ISRs, and rejoin them afterward, until the server stops. Its limit is
// below Config.MaxLag, so that a leader finds its own fault before it blames its followers.
func (s *Server) watchDisk() {
	limit := s.cfg.MaxLag * 3 / 4
	var before map[routing.TableBucket]bool
	var wasDiskHung bool
	for platform.Sleep(s.ctx, s.maintenanceInterval()) == nil {
		hung, isDiskHung := s.disk.inspect(limit)
		reg, _ := s.table.registration()
		if reg != nil && isDiskHung && hung[directoryBucket] {
			reg.end(errDirectoryHung) // the feed waits for the directory; see history.go
		}
		if isDiskHung == wasDiskHung && maps.Equal(hung, before) {
			continue
		}

		for _, r := range s.replicas.all() {
			if isDiskHung != wasDiskHung || hung[r.id] != before[r.id] {
				r.update(r.interrupt)
			}
		}

		if len(hung) > 0 {
			s.warn(topicHungDisk, fmt.Sprintf("a log operation has not returned for over %s; check the disk", limit))
		} else {
			s.warnings.clear(topicHungDisk)
		}
		before = hung
		wasDiskHung = isDiskHung
	}
}
