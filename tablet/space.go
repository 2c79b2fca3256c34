package tablet

import (
	"cmp"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/logseam"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/protocol/reserve"
	"github.com/stavedb/stave/internal/syscmd"
)

// Freeing space takes a command, an election or a restart, and each of those needs a little space. Rows therefore stop
// at a reserve, whose levels package reserve defines. A follower reports its level with each Position, and the leader
// of a bucket applies three rules:
//
//  1. It accepts rows only while its own disk is not full, nor are those of enough replicas to commit them.
//  2. If only its own disk is in the way, it requests a successor; see decideISR.
//  3. It sends no records to an exhausted follower, which then leaves the ISR. The exception is the uncommitted end of
//     the log, if that cannot be committed otherwise. Rule 1 keeps it short, and a new leader needs it to serve reads.
//
// A shortage is not damage: the replica stays online, and continues where it stopped.

// minMeasureInterval limits how often writes measure the volume. No disk fills a reserve in that time.
const minMeasureInterval = time.Millisecond

// spaceMonitor measures the volume of Config.Dir.
type spaceMonitor struct {
	*core
	// latest is never nil. It points to zero until a measurement has succeeded.
	latest atomic.Pointer[catalog.Disk]
	// levelChanged has a capacity of one, and wakes Server.watchSpace.
	levelChanged chan struct{}

	// measuring protects measureTime. Nothing waits for it, because a measurement can hang.
	measuring   sync.Mutex
	measureTime time.Time
}

func newSpaceMonitor(c *core) *spaceMonitor {
	m := &spaceMonitor{core: c, levelChanged: make(chan struct{}, 1)}
	m.latest.Store(&catalog.Disk{})
	return m
}

// Disk returns the latest measurement of the volume that has Config.Dir. It is zero on shared storage. It does no I/O.
//
// The Server only stops rows. Postpone other work that needs much space, such as a compaction, while the disk is full.
func (s *Server) Disk() catalog.Disk { return s.space.disk() }

func (m *spaceMonitor) disk() catalog.Disk { return *m.latest.Load() }

// measure updates the result of disk, unless another call is doing so or has just done so.
func (m *spaceMonitor) measure() {
	if !m.measuring.TryLock() {
		return
	}
	defer m.measuring.Unlock()

	if time.Since(m.measureTime) < minMeasureInterval {
		return
	}
	m.measureTime = time.Now()

	free, size := logseam.SpaceFrom(m.ctx)(m.cfg.Dir)
	if size == 0 {
		return // a write will show what is wrong
	}

	before := m.disk()
	after := before
	if after.Dir == "" {
		after.Dir = reportedDir(m.cfg.Dir)
	}
	after.Size = int64(size)
	after.Free = int64(free)
	after.Reserve = cmp.Or(m.cfg.ReserveBytes, reserve.Default(after.Size))
	after.Level = reserve.Level(after)
	m.latest.Store(&after)

	if after.Level != before.Level {
		platform.Notify(m.levelChanged)
	}
}

// reportedDir returns the absolute path of a directory, or as much of its end as the cluster accepts.
func reportedDir(dir string) string {
	if absolute, err := filepath.Abs(dir); err == nil {
		dir = absolute
	}

	const ellipsis = "..."
	if excess := len(dir) - syscmd.MaxDirBytes; excess > 0 {
		dir = ellipsis + dir[excess+len(ellipsis):]
	}
	return strings.ToValidUTF8(dir, "?")
}

// watchSpace measures the volume, and passes each change on to the replicas and the cluster, until the server stops.
func (s *Server) watchSpace() {
	ticker := time.NewTicker(s.maintenanceInterval())
	defer ticker.Stop()

	var before catalog.Disk
	for {
		select {
		case <-ticker.C:
			s.space.measure()
		case <-s.space.levelChanged:
		case <-s.ctx.Done():
			return
		}

		disk := s.space.disk()
		if disk != before {
			platform.Notify(s.warnings.wake)
		}
		if disk.Level != before.Level {
			s.logDiskLevel(disk)
		}
		if max(disk.Level, catalog.DiskLow) != max(before.Level, catalog.DiskLow) {
			for _, r := range s.replicas.all() {
				r.observeSpace()
			}
		}
		before = disk
	}
}

func (s *Server) logDiskLevel(d catalog.Disk) {
	logger := s.cfg.Logger.With("disk", d.Level.String(), "dir", d.Dir, "free_bytes", d.Free, "reserve_bytes", d.Reserve)
	switch {
	case d.IsFull():
		logger.Error("the disk has reached its reserve, so rows are rejected", "action", reserve.Action)
	case d.Level == catalog.DiskLow:
		logger.Warn("the disk is near its reserve", "action", reserve.Action)
	default:
		logger.Info("the disk has enough space again")
	}
}

// observeSpace reacts to a new level of this server's disk.
func (r *replica) observeSpace() {
	r.mu.Lock()
	defer r.mu.Unlock()

	if r.follower != nil && r.host.space.disk().Level == catalog.DiskExhausted {
		r.follower.stopReset()
	}
	r.interrupt()
}

func diskFullError(cause string) error {
	return &catalog.Error{Code: catalog.ErrDiskWriteLocked, Message: cause + "; " + reserve.Action}
}

// disk returns what a position says about the follower's disk.
func (pos *Position) disk() catalog.Disk {
	return catalog.Disk{Level: pos.DiskLevel, Free: pos.FreeBytes, Reserve: pos.ReserveBytes}
}
