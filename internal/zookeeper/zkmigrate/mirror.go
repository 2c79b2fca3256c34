package zkmigrate

import (
	"context"
	"errors"
	"math"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/go-zookeeper/zk"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/base/plural"
	"github.com/stavedb/stave/internal/zookeeper/cutover"
	"github.com/stavedb/stave/internal/zookeeper/jute"
	"github.com/stavedb/stave/internal/zookeeper/zkdata"
)

const (
	reportInterval = 5 * time.Second
	maxAttempts    = 10
)

// mirror implements cutover.StepMirror. It returns when Stave has caught up, and keeps it so in the background.
func (m *migration) mirror(ctx context.Context) error {
	if err := m.survey(ctx); err != nil {
		return err
	}

	m.startObserver()
	if err := runSteps(ctx, m.catchUp, m.checkTree, m.startMirror, m.awaitMirror, m.verify, m.report); err != nil {
		return err
	}
	m.hasMirrored = true
	return nil
}

// beginCutOver implements cutover.StepBeginCutOver.
func (m *migration) beginCutOver(ctx context.Context) error {
	if err := m.checkTree(ctx); err != nil { // both systems may have changed during the first copy
		return err
	}
	if !m.isManual() {
		if err := m.currentObservation().ensemble.checkElectionPorts(ctx, m.names); err != nil {
			return err
		}
	}

	m.withLock(func() {
		m.record.History = historyOf(m.tree)
		m.record.UsedCredentials = m.options.Credentials.hasIdentity()
	})
	return m.recordStopping(ctx)
}

// forget implements cutover.StepForget.
func (m *migration) forget(context.Context) error {
	m.withLock(func() { m.record = cutover.Record{} })
	return nil
}

// survey reads the ensemble's configuration, and finds out how it can be stopped.
func (m *migration) survey(ctx context.Context) error {
	r := cutover.Record{Phase: cutover.PhaseMirroring, From: m.options.From}
	from := strings.Join(r.From, ",")
	var denied error
	if err := m.withSession(ctx, func(c *zk.Conn) error {
		config, _, err := c.Get(configPath)
		if errors.Is(err, zk.ErrNoNode) {
			return rejectf(
				catalog.ErrInvalidArgument,
				"%s has no %s, so it is older than ZooKeeper 3.5, and cannot be migrated "+
					"while it runs; stop it, and use 'stave zookeeper import'",
				from,
				configPath,
			)
		}
		r.Config = string(config)
		r.Host, _, _ = net.SplitHostPort(c.Server()) // the address has been dialed
		denied = probeFence(c)
		return explain("read", configPath, err)
	}); err != nil {
		return err
	}

	e, err := parseEnsemble(r.Config, r.Host)
	if err != nil {
		return err
	}
	if host := e.findWildcardHost(ctx, m.names); host != "" {
		r.Host = host
		e, _ = parseEnsemble(r.Config, r.Host) // only the host has changed
	}

	switch {
	case len(e.voters) < 2:
		return rejectf(catalog.ErrInvalidArgument, "%s is not an ensemble of several servers; stop it, and use "+
			"'stave zookeeper import'", from)
	case m.options.Manual:
		r.Manual = "--manual is set"
	case errors.Is(denied, zk.ErrReconfigDisabled):
		r.Manual = "reconfigEnabled is not set in ZooKeeper"
	case errors.Is(denied, zk.ErrNoAuth):
		r.Manual = "the credentials may not write " + configPath + " and " + markerPath + "; pass those of the superuser"
	case !errors.Is(denied, zk.ErrBadVersion):
		return explain("reconfigure", configPath, denied)
	default:
		r.Manual = e.fenceObstacle
	}

	r.QuorumAddrs = e.quorumAddrs()
	m.record = r
	m.ensemble = e
	return m.logPlan(ctx)
}

// logPlan describes what the operator has to prepare for the cut-over.
func (m *migration) logPlan(ctx context.Context) error {
	advertised, err := m.readAdvertised(ctx)
	if err != nil {
		return err
	}
	if m.isManual() {
		m.Log("a cut-over will need manual steps, because %s", m.record.Manual)
	}

	canPublish := !m.isManual() && len(advertised) > 0
	if addrs := m.ensemble.clientAddrs(); len(addrs) > 0 && !canPublish {
		m.Log("warning: Curator clients use the addresses in /zookeeper/config (%s), and will only find Stave if it takes "+
			"these over, or if the fence can publish its --advertise-zookeeper addresses", strings.Join(addrs, ","))
	}
	return nil
}

// readAdvertised returns the addresses that Stave publishes in its own /zookeeper/config.
func (m *migration) readAdvertised(ctx context.Context) (addrs []string, err error) {
	err = m.retry(ctx, func() error {
		status, err := m.stave.readStatus(ctx, false)
		addrs = advertisedAddrs(status)
		return err
	})
	return addrs, err
}

// probeFence returns zk.ErrBadVersion if the session may fence the ensemble. Its requests have impossible versions, so
// they change nothing. It also tries writes, because ZooKeeper checks the version of a reconfiguration before the ACL.
func probeFence(c *zk.Conn) error {
	_, err := c.IncrementalReconfig(nil, []string{strconv.Itoa(observerID)}, 1)
	if !errors.Is(err, zk.ErrBadVersion) {
		return err
	}
	_, err = c.Set(configPath, nil, math.MinInt32)
	if !errors.Is(err, zk.ErrBadVersion) {
		return err
	}
	_, err = c.Set(markerPath, nil, math.MinInt32)
	return err
}

func (m *migration) checkTree(ctx context.Context) error {
	source := m.takeInventory()
	source.servers = m.options.From
	source.publishesAddrs = len(m.currentObservation().ensemble.clientAddrs()) > 0
	source.stopsNow = m.options.Goal == cutover.GoalCutOver
	return m.check(ctx, source, m.options.CheckOptions)
}

// startObserver is idempotent.
func (m *migration) startObserver() {
	if m.stopObserver != nil {
		return
	}

	ctx, cancel := context.WithCancel(m.commandCtx)
	m.stopObserver = cancel
	m.names.Track(slices.Concat(m.options.From, m.ensemble.voterAddrs(), m.ensemble.clientAddrs()))
	m.tasks.start(func() error { return m.observe(ctx) })
}

// startMirror takes the import over, and writes the observer's changes to Stave from then on. It is idempotent, and does
// not wait for ZooKeeper, which may have no leader until this command votes.
func (m *migration) startMirror(ctx context.Context) error {
	if m.compared != nil {
		return nil
	}
	if err := m.takeOver(ctx); err != nil {
		return err
	}

	m.startObserver()
	m.compared = make(chan struct{})
	m.tasks.start(func() error { return m.keepFlushing(m.commandCtx) })
	return nil
}

func (m *migration) keepFlushing(ctx context.Context) error {
	if err := runSteps(ctx, m.catchUp, m.compare); err != nil {
		return err
	}
	close(m.compared)

	for {
		if err := m.flush(ctx); err != nil {
			return err
		}
		if err := platform.Sleep(ctx, 2*pollInterval); err != nil {
			return err
		}
	}
}

// flushAll is a flush that the caller's context cannot interrupt, because all later ones would fail too.
func (m *migration) flushAll(context.Context) error { return m.flush(m.commandCtx) }

// awaitMirror returns when Stave has every transaction that the leader had proposed before the call.
func (m *migration) awaitMirror(ctx context.Context) error {
	select {
	case <-m.compared:
		return runSteps(ctx, m.catchUp, m.flushAll)
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// keepReporting runs until ctx is done or another command takes over. It outlasts any outage of ZooKeeper.
func (m *migration) keepReporting(ctx context.Context) error {
	m.tasks.start(func() error { return repeat(ctx, m.checkClaim) })
	return repeat(ctx, func(ctx context.Context) error {
		if err := m.report(ctx); !errors.Is(err, errNoLeader) {
			return err
		}
		return nil // the observer logs why
	})
}

// verify waits until the replica matches a digest from ZooKeeper. One mismatch proves nothing; see zkdata.Txn.
func (m *migration) verify(ctx context.Context) error {
	for range maxAttempts {
		if m.currentObservation().verified {
			return nil
		}

		// Closing a session that cannot exist changes nothing, but is a transaction with a digest. It also works
		// when the client ports are blocked.
		const unusedSession = int64(-2)
		if l := m.currentObservation().link; l != nil {
			request := packet{kind: packetRequest, data: jute.Encode(unusedSession, int32(0), zkdata.TxnCloseSession)}
			_ = l.send(request) // the next round tries again
		}
		if err := m.catchUp(ctx); err != nil {
			return err
		}
		if err := platform.Sleep(ctx, retryInterval); err != nil {
			return err
		}
	}

	o := m.currentObservation()
	if o.mismatches > 0 {
		return rejectf(catalog.ErrZnodeConflict, "the mirror differs from ZooKeeper's last %d digests; check ZooKeeper's "+
			"digest_mismatches_count, and run the command again", o.mismatches)
	}
	if !o.verified {
		m.Log("warning: ZooKeeper has sent no digest, so the mirror is not verified against it")
	}
	return nil
}

// report logs the state of the mirror. The lag is the time until Stave has a transaction that is proposed now.
func (m *migration) report(ctx context.Context) error {
	start := time.Now()
	if err := runSteps(ctx, m.catchUp, m.flushAll); err != nil {
		return err
	}

	m.withLock(func() {
		digest := "not compared"
		if m.verified {
			digest = "matches"
		} else if m.mismatches > 0 {
			digest = "DIFFERS"
		}
		sessions := 0
		for range m.tree.Sessions() {
			sessions++
		}
		m.Log("mirroring: zxid %#x, %s, %s, lag %s, digest %s", m.tree.Zxid, plural.Count(m.tree.Len(), "znode"),
			plural.Count(sessions, "session"), time.Since(start).Round(time.Millisecond), digest)
	})
	return nil
}
