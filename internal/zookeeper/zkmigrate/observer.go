package zkmigrate

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/zookeeper/cutover"
	"github.com/stavedb/stave/internal/zookeeper/jute"
	"github.com/stavedb/stave/internal/zookeeper/zkdata"
)

// observation is what the observer knows besides the tree. The replica's mutex protects it.
type observation struct {
	ensemble ensemble
	// link is nil unless the observer is up to date with a leader.
	link *link
	// followed is the leader of the latest link. It remains when the link fails.
	followed leadership
	// unfollowedEpoch is the highest epoch in which the observer has joined a leader without getting up to date, or 0.
	unfollowedEpoch znode.Zxid
	// contestedEpoch is the epoch of the latest leader that has had a rival during the cut-over, or 0. A deposed leader
	// responds until it notices, so only a later leader can show what the rival has committed.
	contestedEpoch znode.Zxid
	// isJoined is true while the observer is connected to a leader. Otherwise, failure is the reason.
	isJoined bool
	failure  error
	// syncsSent is the number of sync requests.
	syncsSent int
	// syncsDone is the number of sync requests that have a response, or whose link has failed.
	syncsDone int
	// verified is true if the tree matched the latest digest from ZooKeeper.
	verified bool
	// mismatches is the number of consecutive digests that did not match.
	mismatches int
	// marker is the latest marker, and markerLeader is the leader that has sent it.
	marker       zkdata.Txn
	markerLeader leadership
	// If keepAlive is true, the observer renews all sessions.
	keepAlive bool
	// If ending is true, the leader is expected to disappear.
	ending bool
}

// hasUnfollowedLeader reports whether a leader has been found whose commits the replica may lack.
func (o observation) hasUnfollowedLeader() bool {
	return o.unfollowedEpoch != 0 || o.followed.epoch <= o.contestedEpoch
}

// leadership identifies a leader by its server ID and the zxid at which its epoch starts. An address would not do,
// because each server has its own configuration, and may spell it differently.
type leadership struct {
	id    int64
	epoch znode.Zxid
}

// errDiverged means that the observer must start again with a snapshot.
var errDiverged = markTransient(errors.New("the leader has a different history"))

var errNoLeader = rejectf(catalog.ErrUnavailable, "the command cannot follow ZooKeeper's leader")

// maxSnapshots limits the snapshots that the observer requests without getting a stable link. Each one makes the leader
// serialize its whole tree.
const maxSnapshots = 4

// observe keeps the replica equal to the leader's committed state. It returns nil when ctx is done, and an error when
// another attempt would be useless or would harm the leader.
func (m *migration) observe(ctx context.Context) error {
	var from znode.Zxid
	reported := "" // the last reason, which is not repeated
	failingSince := time.Now()
	snapshots := 0 // since the last stable link
	for {
		s := &observerStream{applied: from, stopped: make(chan struct{})}
		err := m.follow(ctx, s)
		m.withLock(func() { m.failure = err })
		switch {
		case ctx.Err() != nil:
			return nil //nolint:nilerr // the migration was stopped
		case errors.Is(err, errLostData):
			return m.explainLostData(err)
		case !isTransient(err):
			return rejectf(catalog.ErrZnodeConflict, "%s; another attempt would receive the same data, so make another "+
				"server the leader, or stop ZooKeeper and use 'stave zookeeper import' with intact files", err)
		}

		from = s.applied
		if errors.Is(err, errDiverged) {
			from = 0
		}

		wasUpToDate := !s.upToDateTime.IsZero()
		if wasUpToDate {
			failingSince = time.Now()
		}

		pause := max(retryInterval, backoff(failingSince))
		wasStable := wasUpToDate && time.Since(s.upToDateTime) > silenceLimit
		switch {
		case wasStable:
			snapshots = 0
		case s.hasSnapshot:
			pause += time.Duration(snapshots) * reportInterval
			snapshots++
		}
		if snapshots == maxSnapshots {
			return rejectf(catalog.ErrUnavailable, "the connection has failed during or soon after each of %d snapshots: %s; "+
				"check the leader's log, initLimit and syncLimit, or stop ZooKeeper and use 'stave zookeeper import'",
				snapshots, err)
		}

		if canceled := platform.Sleep(ctx, pause); canceled != nil {
			return nil //nolint:nilerr // the observer has been stopped
		}
		if reason := err.Error(); reason != reported && !m.currentObservation().ending {
			reported = reason
			m.Log("waiting for ZooKeeper: %s", reason)
		}
	}
}

// follow joins the leader, and applies the transactions after s.applied until the link fails. It always returns an
// error.
func (m *migration) follow(ctx context.Context, s *observerStream) error {
	l, err := joinLeader(ctx, m.names, m.currentObservation().ensemble, packetObserverInfo, observerID)
	if joinErr, ok := errors.AsType[*joinError](err); ok {
		m.recordRivals(m.currentObservation().followed, joinErr.listeners)
	}
	if err != nil {
		return err
	}
	m.withLock(func() {
		m.isJoined = true
		m.unfollowedEpoch = max(m.unfollowedEpoch, l.epoch)
	})

	s.link = l
	if s.applied == 0 {
		s.fuzzy = zkdata.NewTree()
	}
	err = m.receiveAll(s)

	close(s.stopped)
	l.close()
	s.heartbeats.Wait()
	m.withLock(func() {
		m.link = nil
		m.isJoined = false
		m.syncsDone = m.syncsSent
	})
	return fmt.Errorf("observe the leader at %s: %w", l.conn.RemoteAddr(), err)
}

// recordRivals takes the IDs of the voters whose quorum port was open while followed was the observer's latest leader.
func (m *migration) recordRivals(followed leadership, listeners []int64) {
	phase := m.phase()
	isCuttingOver := phase == cutover.PhaseBlocking || phase == cutover.PhaseStopped
	hasRival := slices.ContainsFunc(listeners, func(id int64) bool { return id != followed.id })
	if isCuttingOver && hasRival {
		m.withLock(func() { m.contestedEpoch = max(m.contestedEpoch, followed.epoch) })
	}
}

// observerStream is the state of one connection of the observer.
type observerStream struct {
	link *link
	// applied is the zxid of the replica, or 0 if the leader must send everything.
	applied znode.Zxid
	// fuzzy is a tree from a snapshot. It is inconsistent until packetNewLeader, so it is kept apart until then.
	fuzzy *zkdata.Tree
	// hasSnapshot is true once the leader has started to send one.
	hasSnapshot bool
	// upToDateTime is when the observer got up to date, or zero.
	upToDateTime time.Time
	// stopped is closed to end the heartbeats.
	stopped    chan struct{}
	heartbeats sync.WaitGroup
}

// receiveAll handles the leader's packets until there is an error.
func (m *migration) receiveAll(s *observerStream) error {
	const noEpoch = int32(-1) // it is never counted as a vote
	if err := s.link.send(packet{kind: packetAckEpoch, zxid: s.applied, data: jute.Encode(noEpoch)}); err != nil {
		return err
	}

	for {
		p, err := s.link.receive()
		if err != nil {
			return err
		}
		if err := m.handlePacket(s, p); err != nil {
			return err
		}
	}
}

func (m *migration) handlePacket(s *observerStream, p packet) (err error) {
	l := s.link
	switch p.kind {
	case packetTrunc:
		return errDiverged
	case packetSnap:
		m.Log("receiving a snapshot from %s", l.conn.RemoteAddr())
		s.hasSnapshot = true
		s.fuzzy, err = l.readSnapshot(p.zxid)
		return err
	case packetInformAndActivate:
		const leaderIDBytes = 8 // the ID of the next leader precedes the transaction
		return m.handleTxn(s, p.data[min(leaderIDBytes, len(p.data)):])
	case packetProposal, packetInform: // an observer only gets proposals that are committed
		return m.handleTxn(s, p.data)
	case packetNewLeader:
		return m.handleNewLeader(s, p)
	case packetUpToDate:
		s.upToDateTime = time.Now()
		err = l.send(packet{kind: packetAck, zxid: l.epoch})
		m.withLock(func() {
			m.link = l
			m.followed = l.leader()
			m.epoch = l.epoch
			if l.epoch >= m.unfollowedEpoch {
				m.unfollowedEpoch = 0
			}
		})
		return err
	case packetSync:
		m.withLock(func() { m.syncsDone++ })
	case packetPing:
		return l.send(packet{kind: packetPing, zxid: p.zxid, data: m.renewals()})
	}
	return nil
}

func (m *migration) handleTxn(s *observerStream, data []byte) (err error) {
	m.withLock(func() { err = m.apply(s.link, s.fuzzy, data) })
	if s.fuzzy == nil {
		s.applied = m.zxid()
	}
	return err
}

// handleNewLeader ends the synchronization with the leader. A tree from a snapshot now becomes the replica.
func (m *migration) handleNewLeader(s *observerStream, p packet) (err error) {
	if err := s.link.send(packet{kind: packetAck, zxid: p.zxid}); err != nil {
		return err
	}
	s.heartbeats.Go(func() { s.link.heartbeat(s.stopped) })

	if s.fuzzy != nil {
		if err := s.fuzzy.Check(); err != nil {
			return fmt.Errorf("its data is inconsistent: %w", err)
		}
		if err := checkHistory(s.fuzzy, m.currentRecord().History); err != nil {
			return err
		}
		m.replace(s.fuzzy)
		m.withLock(func() {
			m.verified = false
			m.mismatches = 0
		})
		s.applied = s.fuzzy.Zxid
		s.fuzzy = nil
	}

	m.withLock(func() { err = m.configure(s.link, p.data) })
	return err
}

// heartbeat keeps the leader from dropping an observer that is busy with a large tree, and so responds to pings late.
// The leader ignores the content of this acknowledgment.
func (l *link) heartbeat(stopped <-chan struct{}) {
	ticks := time.Tick(500 * time.Millisecond)
	for {
		select {
		case <-stopped:
			return
		case <-ticks:
			_ = l.send(packet{kind: packetAck, zxid: l.epoch}) // the reader notices a failure
		}
	}
}

// apply applies a transaction to the fuzzy tree, or to the replica if that is nil.
func (m *migration) apply(l *link, fuzzy *zkdata.Tree, data []byte) error {
	t := m.tree
	if fuzzy != nil {
		t = fuzzy
	}

	x, err := zkdata.DecodeTxn(data)
	switch {
	case err != nil:
		return err
	case x.Zxid <= t.Zxid: // the tree already has it
		return nil
	case !isSuccessor(t.Zxid, x.Zxid):
		return fmt.Errorf("%w: zxid %#x follows %#x", errDiverged, x.Zxid, t.Zxid)
	}

	t.Apply(x)
	if x.HasDigest && fuzzy == nil {
		m.verified = t.MatchesDigest(x.Digest)
		if m.verified {
			m.mismatches = 0
		} else {
			m.mismatches++
		}
	}
	if isMarker(x) {
		m.marker = *x
		m.markerLeader = l.leader()
	}
	if x.Type == zkdata.TxnReconfig {
		return m.configure(l, x.Data)
	}
	return nil
}

// isSuccessor reports whether a higher zxid can directly follow last. The upper half of a zxid is the epoch.
func isSuccessor(last, next znode.Zxid) bool {
	startsEpoch := next>>32 != last>>32 && uint32(next) == 1
	return next == last+1 || startsEpoch
}

// configure adopts a configuration from the leader. The caller must hold the mutex.
func (m *migration) configure(l *link, text []byte) error {
	e, err := parseEnsemble(string(text), l.host)
	if err != nil {
		return err
	}
	if len(e.voters) > 0 && string(text) != m.record.Config {
		m.ensemble = e
		m.record.Config = string(text)
		m.record.Host = l.host
		m.record.QuorumAddrs = e.quorumAddrs()
	}
	return nil
}

// renewals returns the data of a ping response, which lists sessions that are alive.
func (m *migration) renewals() (data []byte) {
	m.withLock(func() {
		if m.keepAlive {
			for id, timeout := range m.tree.Sessions() {
				data = append(data, jute.Encode(id, timeout)...)
			}
		}
	})
	return data
}

func (m *migration) currentObservation() (o observation) {
	m.withLock(func() { o = m.observation })
	return o
}

// catchUp returns when the replica has every transaction that the leader had proposed before the call. It returns
// errNoLeader if the observer is without a leader for too long. Receiving a snapshot can take any time.
func (m *migration) catchUp(ctx context.Context) error {
	var unjoined time.Duration
	for {
		isSynced, err := m.syncOnce(ctx)
		if isSynced || err != nil {
			return err
		}
		if err := platform.Sleep(ctx, pollInterval); err != nil {
			return err
		}

		o := m.currentObservation()
		if !o.isJoined {
			unjoined += pollInterval
		}
		if unjoined > m.options.patience && o.failure != nil {
			return fmt.Errorf("%w: %s; check that it has one, and that this host can reach its quorum port under the name in "+
				"its configuration, or stop it and use 'stave zookeeper import'", errNoLeader, o.failure.Error())
		}
	}
}

// syncOnce is one attempt of catchUp. It returns false if there is no link, or if the link fails.
func (m *migration) syncOnce(ctx context.Context) (bool, error) {
	l, ticket := m.requestSync()
	if l == nil {
		return false, nil
	}

	isDone := func() bool { return m.currentObservation().syncsDone >= ticket }
	if err := pollUntil(ctx, pollInterval, isDone); err != nil {
		return false, err
	}
	return m.currentObservation().link == l, nil
}

// requestSync sends a sync request, and returns its link and its number. The link is nil if there is none.
func (m *migration) requestSync() (l *link, ticket int) {
	m.withLock(func() {
		l = m.link
		if l != nil {
			m.syncsSent++
			ticket = m.syncsSent
		}
	})
	if l == nil {
		return nil, 0
	}

	const opSync = int32(9)
	request := jute.Encode(int64(0), int32(0), opSync, []byte("/")) // without a session or an xid
	_ = l.send(
		packet{kind: packetRequest, data: request},
	) // the reader notices a failure, after the data before it
	return l, ticket
}
