package zkmigrate

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/internal/base/dnscache"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/zookeeper/cutover"
)

const (
	// quietTime is how long a blocked ZooKeeper must go without a transaction.
	quietTime = time.Second
	// maxUnwatchedTime is how long a stopping ZooKeeper may go without a conclusive probe. A round of probes takes up to
	// two seconds, and so does an election.
	maxUnwatchedTime = 5 * time.Second
	// exitTime is how long the port of an exiting leader may outlast its connections.
	exitTime = 200 * time.Millisecond
)

// watch is what this command has seen of ZooKeeper since it recorded cutover.PhaseStopped.
type watch struct {
	// zxid is ZooKeeper's last transaction.
	zxid znode.Zxid
	// fencedLeader is the leader that has committed the fence's marker. It is nil in a manual cut-over, which
	// needs the remaining fields instead.
	fencedLeader *leadership
	// lastSeen is when ZooKeeper last had no leader, or one with nothing new.
	lastSeen      time.Time
	isInterrupted bool
	// hasLostLink is set if the observer's leader did not respond in the last round of probes.
	hasLostLink bool
}

// stop writes the last changes, and records cutover.PhaseStopped.
func (m *migration) stop(fencedLeader *leadership) error {
	m.withLock(func() { m.ending = true })
	zxid, err := m.flushAndStop(m.commandCtx)
	if err != nil {
		return err
	}
	m.watch = &watch{zxid: zxid, fencedLeader: fencedLeader, lastSeen: time.Now()}
	return nil
}

// probeVotersAfterExit gives the observer's last leader time to close its port, which would otherwise look like a leader
// that the observer has not followed. It returns as soon as the probes show that another voter may lead.
func (e ensemble) probeVotersAfterExit(ctx context.Context, names *dnscache.Cache, leaderID int64) []voterProbe {
	deadline := time.Now().Add(exitTime)
	for {
		isLastRound := time.Now().After(deadline) // a round can take longer than exitTime
		voters := e.probeVoters(ctx, names)
		if isLastRound || !isOnlyPossibleLeader(voters, leaderID) {
			return voters
		}
		if canceled := platform.Sleep(ctx, pollInterval); canceled != nil {
			return voters
		}
	}
}

// isOnlyPossibleLeader reports whether all quorum ports are closed, except for that of the given server.
func isOnlyPossibleLeader(voters []voterProbe, id int64) bool {
	var possible []int64
	for _, v := range voters {
		if v.quorumPort.presence != cutover.Down {
			possible = append(possible, v.id)
		}
	}
	return len(possible) == 1 && possible[0] == id
}

// witness updates the watch with a round of probes.
func (m *migration) witness(p sourceProbes) cutover.Witness {
	w := m.watch
	switch {
	case w == nil:
		return cutover.WitnessAbsent
	case m.zxid() != w.zxid:
		return cutover.WitnessContradicted
	case w.fencedLeader != nil:
		return cutover.WitnessIntact
	case p.servesClients:
		return cutover.WitnessContradicted
	}

	o := m.currentObservation()
	if o.hasUnfollowedLeader() && p.observer == cutover.Up {
		m.instruct("do not stop ZooKeeper yet: its leader, server %d, may be outdated, because another server's quorum "+
			"port has accepted connections; restart the leader and wait for the next step, or run the command with --abort",
			o.followed.id)
	}

	// An observer learns of a commit afterward. If it is cut off when the leader stops, it never does.
	// Nor does it learn what a leader commits before it has joined that leader.
	isOutOfSight := p.observer == cutover.Unknown || p.leader != cutover.Down
	switch {
	case o.hasUnfollowedLeader():
		w.isInterrupted = true
	case p.observer == cutover.Up:
		w.isInterrupted = false
		w.lastSeen = time.Now()
	case isOutOfSight || time.Since(w.lastSeen) > maxUnwatchedTime:
		w.isInterrupted = true
	default:
		w.lastSeen = time.Now()
	}

	if w.isInterrupted {
		return cutover.WitnessInterrupted
	}
	return cutover.WitnessIntact
}

// distrust implements cutover.StepDistrust.
func (m *migration) distrust(ctx context.Context) error {
	if m.watch != nil {
		m.Log("ZooKeeper may have committed more after zxid %#x", m.watch.zxid)
		m.withLock(func() { m.record.StoppedDigest = 0 })
	}
	m.watch = nil
	m.withLock(func() { m.ending = false })
	return runSteps(ctx, m.takeOver, m.recordStopping)
}

// trust implements cutover.StepTrust. Stave rejects it if the copy has changed.
func (m *migration) trust(ctx context.Context) error {
	if err := m.takeOver(ctx); err != nil {
		return err
	}

	if err := m.writing.Acquire(ctx, 1); err != nil {
		return err
	}
	defer m.writing.Release(1)

	step := syscmd.MirrorZnodes{Step: znode.StepStop, Digest: m.currentRecord().StoppedDigest}
	return m.advanceLocked(ctx, step, cutover.PhaseStopped)
}

// block implements cutover.StepBlock. It makes one attempt to find ZooKeeper's client ports closed, and its zxid
// unchanged for quietTime.
func (m *migration) block(ctx context.Context) error {
	if err := m.startMirror(ctx); err != nil {
		return err
	}

	m.instruct("step 1 of 2: block all clients from ZooKeeper, including their open connections, or send them to Stave; "+
		"the command waits until %s no longer serve, and nothing is committed", strings.Join(m.options.From, ","))
	if isBlocked := m.probeBlocked(ctx); !isBlocked {
		return platform.Sleep(ctx, retryInterval)
	}

	isQuiet, err := m.isQuiet(ctx)
	switch {
	case errors.Is(err, errNoLeader):
		return nil // the next probes show why
	case err != nil:
		return err
	case !isQuiet:
		m.Log("ZooKeeper is still committing transactions, so some client is not blocked")
		return nil
	case m.currentObservation().mismatches > 0:
		return rejectf(catalog.ErrZnodeConflict, "the digest of the last transaction differs from the mirror; run the "+
			"command again, or run it with --abort and unblock the clients")
	}
	if isBlocked := m.probeBlocked(ctx); !isBlocked {
		return nil
	}

	if err := m.stop(nil); err != nil {
		return err
	}
	m.Log("Stave has every transaction up to zxid %#x", m.watch.zxid)
	return nil
}

// probeBlocked reports whether no client address serves. The observer then keeps the sessions alive. While ZooKeeper
// serves, the sessions of failed clients must expire.
func (m *migration) probeBlocked(ctx context.Context) bool {
	isBlocked := m.options.Credentials.findServing(ctx, m.names, m.options.From) == ""
	m.withLock(func() { m.keepAlive = isBlocked })
	return isBlocked
}

func (m *migration) isQuiet(ctx context.Context) (bool, error) {
	if err := m.awaitMirror(ctx); err != nil {
		return false, err
	}

	zxid := m.zxid()
	if err := platform.Sleep(ctx, quietTime); err != nil {
		return false, err
	}
	isSynced, err := m.syncOnce(ctx)
	if err == nil && !isSynced {
		return false, errNoLeader
	}
	return m.zxid() == zxid, err
}

// awaitShutdown implements cutover.StepAwaitShutdown.
func (m *migration) awaitShutdown(ctx context.Context) error {
	m.instruct("step 2 of 2: stop all ZooKeeper servers, and make sure that nothing restarts them")
	return platform.Sleep(ctx, retryInterval/2)
}
