package zkmigrate

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/base/plural"
	"github.com/stavedb/stave/internal/zookeeper/cutover"
)

// maxListed limits the items in a message.
const maxListed = 20

// Resumed says which clients have found Stave after a cut-over.
type Resumed struct {
	Sessions int `json:"sessions"`
	// Missing has the other sessions, in the order of their IDs.
	Missing []MissingSession `json:"missing"`
}

// MissingSession is a session that no client has resumed.
type MissingSession struct {
	ID        string `json:"id"`
	TimeoutMs int64  `json:"timeout_ms"`
	// Ephemerals has the first paths of its ephemeral znodes, which usually identify the client.
	Ephemerals []string `json:"ephemerals"`
	Expired    bool     `json:"expired"`
}

// arrivals follows the imported sessions after Stave has started to serve.
type arrivals struct {
	total int
	start time.Time
	// waiting and expired have the sessions that have not been resumed.
	waiting, expired map[uint64]*pb.Session
	isReported       bool
	result           *Resumed // nil unless the command has waited
}

// serve implements cutover.StepServe. Without a claim, it uses the token that was read together with the phase.
func (m *migration) serve(ctx context.Context) error {
	if err := m.confirm(); err != nil {
		return err
	}

	if err := m.expectSessions(ctx, time.Now()); err != nil {
		return err
	}

	m.withLock(func() {
		m.record.ServeTime = m.arrivals.start.UTC()
		m.record.Sessions = uint64(m.arrivals.total)
	})
	if err := m.advance(ctx, znode.StepFinish, cutover.PhaseServing); err != nil {
		return err
	}
	if m.stopObserver != nil {
		m.stopObserver()
	}
	m.watch = nil
	m.Log("Stave is serving; configure the clients with its addresses before they restart")
	return nil
}

// expectSessions starts to follow the sessions that Stave has now. Their timeouts count from start.
func (m *migration) expectSessions(ctx context.Context, start time.Time) error {
	return m.retry(ctx, func() error {
		summary, err := m.stave.readSummary(ctx)
		if err != nil {
			return err
		}
		m.arrivals = &arrivals{total: int(summary.Sessions), start: start, expired: map[uint64]*pb.Session{}}
		return nil
	})
}

// reportSessions implements cutover.StepReportSessions.
func (m *migration) reportSessions(ctx context.Context) error {
	record := m.currentRecord()
	if m.arrivals == nil {
		m.Log("an earlier command has let Stave serve, so the report covers only the sessions that are open now")
		if err := m.expectSessions(ctx, record.ServeTime); err != nil {
			return err
		}
	}

	a := m.arrivals
	a.isReported = true
	if m.options.SessionWait <= 0 {
		return nil
	}

	hasWarned := false
	for {
		if err := m.retry(ctx, func() error { return a.update(ctx, m.stave) }); err != nil {
			return err
		}
		elapsed := time.Since(a.start)
		if len(a.waiting) == 0 || elapsed > m.options.SessionWait {
			break
		}

		if elapsed > reportInterval && !hasWarned { // the operator may still be able to redirect them
			hasWarned = true
			m.logMissing(a.summarize(), " so far")
		}
		if err := platform.Sleep(ctx, max(retryInterval, backoff(a.start))); err != nil {
			return err
		}
	}

	a.result = a.summarize()
	m.logMissing(a.result, "")
	if record.Sessions > 0 && a.result.Sessions == 0 {
		return &impasse{rejectf(catalog.ErrUnavailable, "Stave serves, but no client has found it: send the clients to "+
			"Stave, or return to ZooKeeper with --abort")}
	}
	return nil
}

func (a *arrivals) update(ctx context.Context, to *Stave) error {
	sessions, err := to.listSessions(ctx)
	if err != nil {
		return err
	}

	status, err := to.readStatus(ctx, false)
	if err != nil {
		return err
	}
	if status.GetZookeeperImporting() { // an abort deletes the sessions
		return errTakenOver
	}

	// A session that disappears before its timeout was resumed and then closed.
	for id, s := range a.waiting {
		hasTimedOut := time.Since(a.start).Milliseconds() >= s.GetTtlMs()
		if sessions[id] == nil && hasTimedOut {
			a.expired[id] = s
		}
	}

	maps.DeleteFunc(sessions, func(_ uint64, s *pb.Session) bool { return s.GetName() != state.ImportedSessionName })
	a.waiting = sessions
	return nil
}

func (a *arrivals) summarize() *Resumed {
	missing := slices.Concat(slices.Collect(maps.Values(a.waiting)), slices.Collect(maps.Values(a.expired)))
	slices.SortFunc(missing, func(x, y *pb.Session) int { return cmp.Compare(x.GetSessionId(), y.GetSessionId()) })

	r := &Resumed{Sessions: a.total - len(missing), Missing: []MissingSession{}}
	for _, s := range missing {
		r.Missing = append(r.Missing, MissingSession{
			ID: fmt.Sprintf("%#x", s.GetSessionId()), TimeoutMs: s.GetTtlMs(), Expired: a.expired[s.GetSessionId()] != nil,
			Ephemerals: append([]string{}, s.GetZookeeper().GetEphemerals()...),
		})
	}
	return r
}

func (m *migration) logMissing(r *Resumed, when string) {
	m.Log("%d of %s resumed%s", r.Sessions, plural.Count(r.Sessions+len(r.Missing), "session"), when)
	for _, s := range r.Missing[:min(len(r.Missing), maxListed)] {
		fate := "has not resumed"
		if s.Expired {
			fate = "has expired"
		}
		m.Log("warning: session %s %s, so its client may still be trying ZooKeeper's addresses; ephemeral znodes: %s",
			s.ID, fate, cmp.Or(strings.Join(s.Ephemerals, ", "), "none"))
	}
	if more := len(r.Missing) - maxListed; more > 0 {
		m.Log("warning: and %s, which -o json lists", plural.Count(more, "more session"))
	}
}

// decommission implements cutover.StepDecommission.
func (m *migration) decommission(ctx context.Context) error {
	m.withLock(func() { m.record.DecommissionTime = time.Now().UTC().Truncate(time.Second) })
	return m.advance(ctx, znode.StepDescribe, cutover.PhaseDecommissioned)
}
