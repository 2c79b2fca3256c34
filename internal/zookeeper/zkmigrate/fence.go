package zkmigrate

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/go-zookeeper/zk"

	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/zookeeper/zkdata"
)

const (
	// announceTime is how long ZooKeeper keeps committing after the reconfiguration. A client can only read the new
	// addresses when its own writes are not stuck. One that gets only Stave's leaves at once, so this is part of its pause.
	announceTime = 500 * time.Millisecond
	// commitTimeout limits the wait for one of the command's own transactions.
	commitTimeout = 15 * time.Second
)

var errReconfigured = markTransient(errors.New("ZooKeeper's configuration changed during the cut-over"))

// fence implements cutover.StepFence.
func (m *migration) fence(ctx context.Context) error {
	if err := m.startMirror(ctx); err != nil {
		return err
	}
	return m.withFence(ctx, func(ctx context.Context) error { return runSteps(ctx, m.awaitMirror, m.commitMarker) })
}

// withFence calls f while the command votes as the fence. After a transient error, such as a failure of the
// leader, it starts over.
func (m *migration) withFence(ctx context.Context, f func(context.Context) error) (err error) {
	start := time.Now()
	for range maxAttempts {
		err = m.vote(ctx, f)
		if err == nil {
			return nil
		}
		if !isTransient(err) || ctx.Err() != nil {
			return err
		}

		m.Log("starting over: %s", err)
		if err := platform.Sleep(ctx, backoff(start)); err != nil {
			return err
		}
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

// joinAsFollower registers with the leader. It waits for one to be elected.
func (m *migration) joinAsFollower(ctx context.Context, e ensemble, id int64) (*link, error) {
	deadline := time.Now().Add(m.options.patience)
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

// commitMarker adds as many voters as the ensemble has, and then commits a marker as ZooKeeper's last transaction.
func (m *migration) commitMarker(ctx context.Context) error {
	addrs, err := m.readAdvertised(ctx)
	if err != nil {
		return err
	}

	marker := markerPrefix + rand.Text()
	committing, cancel := context.WithTimeout(ctx, commitTimeout)
	defer cancel()

	if err := m.withSession(committing, func(c *zk.Conn) error {
		if e := m.currentObservation().ensemble; !e.isFenced() {
			m.Log("fencing ZooKeeper")
			_, err := c.Reconfig(e.withFence(addrs), e.version)
			if errors.Is(err, zk.ErrBadVersion) {
				return errReconfigured
			}
			if err != nil {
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

	o := m.currentObservation()
	switch {
	case !o.ensemble.isFenced() || m.zxid() != o.marker.Zxid:
		return errReconfigured
	case o.mismatches > 0: // one mismatch proves nothing; see zkdata.Txn
		return markTransient(errors.New("the digest of the last transaction differs from the mirror"))
	}

	// The command's own session would otherwise stay open in Stave until it expires.
	m.withLock(func() { m.tree.Apply(&zkdata.Txn{Type: zkdata.TxnCloseSession, Session: m.marker.Session}) })
	m.Log("ZooKeeper has stopped committing at zxid %#x", m.zxid())
	if err := m.stop(&o.markerLeader); err != nil {
		return err
	}

	m.Log("Stave has every transaction")
	return nil
}

// unfence removes the voters of the fence. The command must be voting as them.
func (m *migration) unfence(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, commitTimeout)
	defer cancel()
	var ids []string
	for i := range max(len(m.ensemble.voters), len(m.ensemble.fence)) {
		ids = append(ids, strconv.FormatInt(fenceVoter(i).id, 10))
	}
	return m.withSession(ctx, func(c *zk.Conn) error {
		_, err := c.IncrementalReconfig(nil, ids, -1)
		return explain("reconfigure", configPath, err)
	})
}
