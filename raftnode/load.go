package raftnode

import (
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/stavedb/stave/internal/base/latency"
	"github.com/stavedb/stave/raftnode/internal/writequeue"
)

type (
	// WriteTimes divides the time that a command spends on the leader into Queue, Replication and Apply.
	WriteTimes = writequeue.Times
	// WriteUsage is the sum of the commands of one account, or of all accounts.
	WriteUsage = writequeue.Usage
	// WriteLoad describes the commands that a leader has completed in the last five to ten seconds.
	WriteLoad = writequeue.Load
)

// LogSyncs describes a node's log appends in the last five to ten seconds.
type LogSyncs struct {
	Count int64
	// Time is their total duration, including the syncs.
	Time time.Duration
}

// loadMeter measures the commands that this node proposes and its log appends, for both metrics and status reports.
type loadMeter struct {
	writes *writequeue.Recorder

	phases                        *prometheus.HistogramVec
	queue, replication, apply     prometheus.Observer // the members of phases
	appendDuration, appendEntries prometheus.Histogram

	mu    sync.Mutex
	syncs latency.Window[LogSyncs] // protected by mu
}

func newLoadMeter(node string) *loadMeter {
	labels := prometheus.Labels{"node": node}
	m := &loadMeter{
		phases: prometheus.NewHistogramVec(prometheus.HistogramOpts{
			Name:        "stave_raft_write_phase_seconds",
			Help:        "Time that each command spent on this leader, by phase: queue, replication or apply.",
			ConstLabels: labels, Buckets: prometheus.ExponentialBuckets(0.0001, 2.5, 14),
		}, []string{"phase"}),
		appendDuration: prometheus.NewHistogram(prometheus.HistogramOpts{
			Name: "stave_raft_append_duration_seconds", Help: "Latency of Raft log appends, including fsync.",
			ConstLabels: labels, Buckets: prometheus.ExponentialBuckets(0.0001, 2.5, 13),
		}),
		appendEntries: prometheus.NewHistogram(prometheus.HistogramOpts{
			Name: "stave_raft_append_entries", Help: "Number of entries per Raft log append (one fsync).",
			ConstLabels: labels, Buckets: prometheus.ExponentialBuckets(1, 2, 11),
		}),
	}

	m.queue = m.phases.WithLabelValues("queue")
	m.replication = m.phases.WithLabelValues("replication")
	m.apply = m.phases.WithLabelValues("apply")
	m.writes = writequeue.NewRecorder(m.observeCommands)
	return m
}

func (m *loadMeter) collectors() []prometheus.Collector {
	return []prometheus.Collector{m.phases, m.appendDuration, m.appendEntries}
}

func (m *loadMeter) observeCommands(times WriteTimes, commands int) {
	for range commands {
		m.queue.Observe(times.Queue.Seconds())
		m.replication.Observe(times.Replication.Seconds())
		m.apply.Observe(times.Apply.Seconds())
	}
}

func (m *loadMeter) observeAppend(entries int, took time.Duration) {
	m.appendDuration.Observe(took.Seconds())
	m.appendEntries.Observe(float64(entries))

	m.mu.Lock()
	defer m.mu.Unlock()
	syncs := m.syncs.Current(time.Now())
	syncs.Count++
	syncs.Time += took
}

func (m *loadMeter) recentSyncs() LogSyncs {
	m.mu.Lock()
	defer m.mu.Unlock()
	halves, _ := m.syncs.Read(time.Now())
	return LogSyncs{Count: halves[0].Count + halves[1].Count, Time: halves[0].Time + halves[1].Time}
}
