package tablet

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/base/plural"
	"github.com/stavedb/stave/internal/protocol/reserve"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/routing"
)

// Metrics describes a Server at one moment. Its counters start at 0 with each Start.
type Metrics struct {
	// LeaseRemaining is how long the server may serve without another renewal, or 0 if it may not serve.
	LeaseRemaining time.Duration
	// Registrations counts the leases obtained, and LeaseLapses the times that one was not renewed in time.
	Registrations, LeaseLapses uint64

	// Replicas is the number of assigned buckets, and Leaders is the number that the server serves.
	Replicas, Leaders int
	// UnderReplicated and UnderMinISR count the served buckets whose ISR is smaller than the replica list, and
	// smaller than its minimum.
	UnderReplicated, UnderMinISR int
	// OfflineReplicas is the number of replicas that are hung, damaged, in conflict or copying state.
	OfflineReplicas int
	// MaxLagRecords and MaxLagTime are the largest lag of any follower of a served bucket. The first one omits
	// followers whose position is not known.
	MaxLagRecords int64
	MaxLagTime    time.Duration

	// ISRExpands and ISRShrinks count the followers that joined and left an ISR while this server led it.
	ISRExpands, ISRShrinks uint64
	// Stalls counts the requests for another leader of a bucket, because this server could not commit.
	Stalls uint64
	// ReplicaFailures counts the errors that took a replica offline.
	ReplicaFailures uint64
	// StaleRoutes counts the requests that Check rejected for their bucket count, and RejectedRoutes all that it
	// rejected.
	StaleRoutes, RejectedRoutes uint64

	// Warnings is what the server reports to "stave health" and "stave tablet list".
	Warnings []string
}

type counters struct {
	registrations, leaseLapses  atomic.Uint64
	isrExpands, isrShrinks      atomic.Uint64
	stalls, replicaFailures     atomic.Uint64
	staleRoutes, rejectedRoutes atomic.Uint64
}

// Metrics returns the current metrics, for any monitoring system. It visits every replica, and does no I/O.
func (s *Server) Metrics() Metrics {
	c := &s.counters
	m := Metrics{
		Registrations: c.registrations.Load(), LeaseLapses: c.leaseLapses.Load(),
		ISRExpands: c.isrExpands.Load(), ISRShrinks: c.isrShrinks.Load(),
		Stalls: c.stalls.Load(), ReplicaFailures: c.replicaFailures.Load(),
		StaleRoutes: c.staleRoutes.Load(), RejectedRoutes: c.rejectedRoutes.Load(),
		Warnings: s.warnings.list(),
	}
	for _, r := range s.replicas.all() {
		r.measure(&m)
	}

	m.LeaseRemaining = s.table.leaseRemaining()
	for b := range s.table.all {
		if b.isKept() {
			continue
		}
		if b.assigned {
			m.Replicas++
		}
		if !b.isServing() {
			continue
		}

		m.Leaders++
		inSync := len(b.latest.State.ISR)
		if inSync < len(b.latest.Replicas) {
			m.UnderReplicated++
		}
		if inSync < int(b.latest.State.MinISR) {
			m.UnderMinISR++
		}
	}
	return m
}

func (r *replica) measure(m *Metrics) {
	r.mu.Lock()
	defer r.mu.Unlock()

	if r.state.phase != deleting && r.host.isOffline(r.id, r.state.phase) {
		m.OfflineReplicas++
	}
	if !r.isLeading() {
		return
	}
	for _, p := range r.leader.followers {
		if p.offset != unknownOffset {
			m.MaxLagRecords = max(m.MaxLagRecords, int64(r.state.end-p.offset))
		}
		if p.isBehind() {
			m.MaxLagTime = max(m.MaxLagTime, time.Since(p.behindSince))
		}
	}
}

// topic is the subject of a warning about the whole server. Other subjects are bucket IDs and deletions.
type topic uint8

const (
	topicHungDisk topic = iota
	topicStall
	topicCheckpoint
	topicLostData
	topicSeal
)

// warnings has the server's current problems, by subject. Its lock is acquired after all others.
type warnings struct {
	wake  chan struct{} // has a capacity of one, and wakes Server.reportStatus
	mu    sync.Mutex
	texts map[any]string
}

// warn logs a problem once, and reports it to the cluster until it is cleared.
func (c *core) warn(subject any, text string) {
	isNew := c.warnings.set(subject, text)
	if isNew {
		c.cfg.Logger.Error("tablet server needs attention", "problem", text)
		platform.Notify(c.warnings.wake)
	}
}

func (w *warnings) set(subject any, text string) (isNew bool) {
	w.mu.Lock()
	defer w.mu.Unlock()

	isNew = w.texts[subject] != text
	w.texts[subject] = text
	return isNew
}

// warnOf reports the outcome of the latest attempt to do something.
func (c *core) warnOf(subject topic, text string, err error) {
	if err == nil {
		c.warnings.clear(subject)
		return
	}
	c.warn(subject, text+": "+err.Error())
}

// warnIfLate reports an operation that has not finished within the limit. The caller clears the warning.
func (c *core) warnIfLate(subject any, limit time.Duration, operation string) (finish func()) {
	warned := make(chan struct{})
	timer := time.AfterFunc(limit, func() {
		defer close(warned)
		c.warn(subject, fmt.Sprintf("%s has not finished for over %s; check the storage", operation, limit))
	})

	return func() {
		if !timer.Stop() {
			<-warned
		}
	}
}

func (w *warnings) clear(subject any) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if _, ok := w.texts[subject]; ok {
		delete(w.texts, subject)
		platform.Notify(w.wake)
	}
}

// clearCovered withdraws the warnings about the buckets that a deletion covers.
func (w *warnings) clearCovered(d Deletion) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for subject := range w.texts {
		if id, ok := subject.(routing.TableBucket); ok && d.Covers(id) {
			delete(w.texts, subject)
			platform.Notify(w.wake)
		}
	}
}

// list returns the warnings within the cluster's limits, starting with those about the whole server.
func (w *warnings) list() []string {
	w.mu.Lock()
	texts := maps.Clone(w.texts)
	w.mu.Unlock()

	var general, ofReplicas []string
	for subject, text := range texts {
		text = strings.ToValidUTF8(text[:min(len(text), syscmd.MaxWarningBytes)], "?")
		if _, ok := subject.(topic); ok {
			general = append(general, text)
		} else {
			ofReplicas = append(ofReplicas, text)
		}
	}
	slices.Sort(general)
	slices.Sort(ofReplicas)

	list := slices.Concat(general, ofReplicas)
	if len(list) <= syscmd.MaxWarnings {
		return list
	}
	const shown = syscmd.MaxWarnings - 1
	return append(list[:shown],
		fmt.Sprintf("there are problems with %s; see the server's log", plural.Count(len(list)-shown, "more replica")))
}

// status returns the command that reports the server's warnings, its disk and its last checkpoint.
func (s *Server) status(reg *registration) syscmd.ReportServer {
	return syscmd.ReportServer{
		Server: reg.lease.ID, Incarnation: reg.lease.Incarnation,
		Warnings: s.warnings.list(), Checkpoint: s.checkpoints.last.Load(), Disk: s.space.disk(),
	}
}

// reportStatus sends each change of the status until ctx is done.
func (s *Server) reportStatus(ctx context.Context, reg *registration) {
	reported := syscmd.ReportServer{Disk: reg.disk}
	var err error
	for ctx.Err() == nil {
		status := s.status(reg)
		isKnown := err == nil && status.Checkpoint == reported.Checkpoint && slices.Equal(status.Warnings, reported.Warnings)
		if isKnown && !reserve.IsOutdated(reported.Disk, status.Disk) {
			select {
			case <-s.warnings.wake:
			case <-ctx.Done():
			}
			continue
		}

		_, err = s.client.Do(ctx, status)
		reported = status
		_ = platform.Sleep(ctx, s.maintenanceInterval()) // the loop handles cancellation
	}
}
