package zkmigrate

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/go-zookeeper/zk"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/zookeeper/zkdata"
)

// stopZooKeeper returns nil once Stave has every transaction, and ZooKeeper no longer serves.
func (m *migration) stopZooKeeper(ctx context.Context) error {
	if m.source.Manual != "" {
		return runSteps(ctx, m.stopManually, m.flushAndStop) // a new leader may have caused another write
	}

	err := m.withFence(ctx, func(ctx context.Context) error { return runSteps(ctx, m.awaitMirror, m.fence) })
	if err != nil {
		return err
	}
	if stopped := m.awaitQuorumLoss(ctx); !stopped {
		return rejectf(catalog.ErrUnavailable,
			"a ZooKeeper server is still serving; check that --from only lists this ensemble")
	}
	return nil
}

// withFence calls f while the command votes as the fence. If an attempt fails, for example because the leader
// does, it starts over.
func (m *migration) withFence(ctx context.Context, f func(context.Context) error) (err error) {
	for range maxAttempts {
		err = m.vote(ctx, f)
		if err == nil {
			return nil
		}
		permanent := errors.Is(err, errTakenOver) || errors.Is(err, catalog.ErrAuthorization)
		if permanent || ctx.Err() != nil {
			return err
		}
		m.Log("starting over: %s", err)
	}
	return err
}

// vote is one attempt of withFence.
func (m *migration) vote(ctx context.Context, f func(context.Context) error) error {
	if err := m.checkClaim(ctx); err != nil { // even without votes, a quorum would let ZooKeeper serve reads
		return err
	}

	return withTasks(ctx, func(ctx context.Context, tasks *taskGroup) error {
		followers := m.startFenceVoters(ctx, tasks)
		for _, follower := range followers {
			if err := pollUntil(ctx, pollInterval, follower.isAccepted); err != nil {
				return err
			}
		}

		// The claim is checked after connecting and before voting. A command that takes over later therefore writes its
		// marker where these followers see it, and they cannot help ZooKeeper to commit beyond it.
		if err := m.checkClaim(ctx); err != nil {
			return err
		}
		for _, follower := range followers {
			if err := follower.startVoting(); err != nil {
				return err
			}
		}
		return f(ctx)
	})
}

// startFenceVoters makes the active voters of the fence take part in elections and follow the leader. They do not
// acknowledge proposals yet.
func (m *migration) startFenceVoters(ctx context.Context, tasks *taskGroup) []*follower {
	e := m.currentObservation().ensemble
	var followers []*follower
	for _, self := range e.activeFence() {
		for _, voter := range e.voters {
			tasks.start(func() error {
				for ctx.Err() == nil {
					_ = echoVotes(ctx, m.names, self, voter) // a minority may be down
					_ = platform.Sleep(ctx, 5*retryInterval) // the loop checks ctx
				}
				return nil
			})
		}

		f := new(follower)
		followers = append(followers, f)
		tasks.start(func() error {
			l, err := m.joinAsFollower(ctx, e, self.id)
			if err != nil {
				return err
			}
			return f.run(l)
		})
	}
	return followers
}

// joinAsFollower registers with the leader. It waits for up to silenceLimit for one to be elected.
func (m *migration) joinAsFollower(ctx context.Context, e ensemble, id int64) (*link, error) {
	deadline := time.Now().Add(silenceLimit)
	for {
		l, err := joinLeader(ctx, m.names, e, packetFollowerInfo, id)
		if err == nil {
			return l, nil
		}
		canceled := platform.Sleep(ctx, retryInterval)
		if canceled != nil || time.Now().After(deadline) {
			return nil, err
		}
	}
}

// fence adds as many voters as the ensemble has, and then commits a marker as ZooKeeper's last transaction.
func (m *migration) fence(ctx context.Context) error {
	addrs, err := m.readAdvertised(ctx)
	if err != nil {
		return err
	}

	// Record the intent first. Without the record, no later command would restore a fenced ensemble's quorum.
	m.withLock(func() { m.source.Fenced = true })
	if err := m.flushAll(ctx); err != nil {
		return err
	}

	marker := markerPrefix + rand.Text()
	committing, cancel := context.WithTimeout(ctx, commitTimeout)
	defer cancel()

	if err := m.withSession(committing, m.options.ConnectTimeout, func(c *zk.Conn) error {
		if e := m.currentObservation().ensemble; !e.isFenced() {
			m.Log("fencing ZooKeeper")
			if _, err := c.Reconfig(e.withFence(addrs), e.version); err != nil {
				return explain("reconfigure", configPath, err)
			}
			m.Log("ZooKeeper is fenced")
		}

		if err := platform.Sleep(committing, announceTime); err != nil {
			return err
		}
		if err := m.flushAll(ctx); err != nil {
			return err
		}
		_, err := c.Set(markerPath, []byte(marker), -1)
		return explain("write", markerPath, err)
	}); err != nil {
		return err
	}

	markerApplied := func() bool { return string(m.currentObservation().marker.Data) == marker }
	if err := pollUntil(committing, pollInterval, markerApplied); err != nil {
		return fmt.Errorf("wait for the last transaction: %w", err)
	}

	switch o := m.currentObservation(); {
	case !o.ensemble.isFenced() || m.zxid() != o.marker.Zxid:
		return errors.New("ZooKeeper's configuration changed during the cut-over")
	case o.mismatches > 0:
		return errors.New("the digest of the last transaction differs from the mirror")
	}

	// The command's own session would otherwise stay open in Stave until it expires.
	m.withLock(func() { m.tree.Apply(&zkdata.Txn{Type: zkdata.TxnCloseSession, Session: m.marker.Session}) })
	m.Log("ZooKeeper has stopped committing at zxid %#x", m.zxid())
	if err := m.flushAndStop(ctx); err != nil {
		return err
	}

	m.Log("Stave has every transaction")
	return nil
}

// stopManually guides the operator through blocking and stopping ZooKeeper.
func (m *migration) stopManually(ctx context.Context) error {
	for ctx.Err() == nil {
		m.withLock(func() {
			m.keepAlive = false
			m.ending = false
		})

		m.Log("step 1 of 2: block all clients from ZooKeeper, including their open connections, or send them to Stave; "+
			"the command waits until %s no longer serve, and the zxid is still", strings.Join(m.options.From, ","))
		if err := m.awaitBlocked(ctx); err != nil {
			return err
		}

		zxid := m.zxid()
		if m.currentObservation().mismatches > 0 {
			return rejectf(catalog.ErrZnodeConflict, "the digest of the last transaction differs from the mirror; unblock "+
				"ZooKeeper, and run the command again")
		}
		if err := m.flushAndStop(ctx); err != nil {
			return err
		}

		m.Log("Stave has every transaction up to zxid %#x", zxid)
		if stopped := m.awaitShutdown(ctx, zxid); stopped {
			return nil
		}
		m.Log("ZooKeeper was not blocked after all")
	}
	return context.Cause(ctx)
}

// awaitBlocked waits until ZooKeeper's client ports are closed, and it has committed nothing for quietTime.
func (m *migration) awaitBlocked(ctx context.Context) error {
	probeBlocked := func() bool {
		blocked := !m.options.Credentials.isServing(ctx, m.names, m.options.From)
		m.withLock(func() { m.keepAlive = blocked }) // while ZooKeeper serves, the sessions of failed clients must expire
		return blocked
	}

	for {
		if err := pollUntil(ctx, retryInterval+pollInterval, probeBlocked); err != nil {
			return err
		}
		if err := m.catchUp(ctx); err != nil {
			return err
		}

		zxid := m.zxid()
		if err := platform.Sleep(ctx, quietTime); err != nil {
			return err
		}
		if err := m.catchUp(ctx); err != nil {
			return err
		}

		if m.zxid() != zxid {
			m.Log("ZooKeeper is still committing transactions, so some client is not blocked")
			continue
		}
		if blocked := probeBlocked(); blocked {
			return nil
		}
	}
}

// awaitShutdown asks the operator to stop ZooKeeper, and waits until no voter runs. It returns false if ZooKeeper
// serves clients or commits after lastZxid, or if ctx is done.
func (m *migration) awaitShutdown(ctx context.Context, lastZxid znode.Zxid) bool {
	e := m.currentObservation().ensemble
	m.Log("step 2 of 2: stop all ZooKeeper servers, and make sure that nothing restarts them")
	for {
		inUse := m.zxid() != lastZxid || m.options.Credentials.isServing(ctx, m.names, m.options.From)
		if inUse {
			return false
		}
		if !e.isRunning(ctx, m.names) {
			// A transaction may have arrived during the probes, and a canceled probe proves nothing.
			return m.zxid() == lastZxid && ctx.Err() == nil
		}
		if err := platform.Sleep(ctx, retryInterval); err != nil {
			return false
		}
	}
}

// awaitQuorumLoss reports whether a fenced ensemble stops serving in time. Its leader serves reads until it notices,
// within a tick, that it has lost its quorum.
func (m *migration) awaitQuorumLoss(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, silenceLimit)
	defer cancel()

	addrs := slices.Concat(m.options.From, m.currentObservation().ensemble.clientAddrs())
	err := pollUntil(ctx, 5*pollInterval, func() bool { return !m.options.Credentials.isServing(ctx, m.names, addrs) })
	return err == nil
}

// unfence removes the voters of the fence. The command must be voting as them.
func (m *migration) unfence(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, commitTimeout)
	defer cancel()
	var ids []string
	for i := range max(len(m.ensemble.voters), len(m.ensemble.fence)) {
		ids = append(ids, strconv.FormatInt(fenceVoter(i).id, 10))
	}
	return m.withSession(ctx, m.options.ConnectTimeout, func(c *zk.Conn) error {
		_, err := c.IncrementalReconfig(nil, ids, -1)
		return explain("reconfigure", configPath, err)
	})
}
