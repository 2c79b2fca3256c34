package zkmigrate

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/internal/zookeeper/zkdata"
)

// observation is what the observer knows besides the tree. The replica's mutex guards it.
type observation struct {
	ensemble ensemble
	// link is nil unless the observer is up to date with a leader. The syncsSent and syncsDone fields count
	// sync requests; the requests of a failed link count as done.
	link                 *link
	syncsSent, syncsDone int
	// verified is true if the tree matched the latest digest from ZooKeeper. The mismatches field counts
	// consecutive digests that did not match.
	verified   bool
	mismatches int
	// marker is the latest marker.
	marker zkdata.Txn
	// If keepAlive is true, the observer renews all sessions.
	keepAlive bool
	// If ending is true, the leader is expected to disappear.
	ending bool
}

// errDiverged means that the observer must start again with a snapshot.
var errDiverged = errors.New("the leader has a different history")

// observe keeps the replica equal to the leader's committed state until ctx is done.
func (m *migration) observe(ctx context.Context) {
	var from znode.Zxid
	for reported := ""; ; {
		l, err := joinLeader(ctx, m.names, m.observed().ensemble, packetObserverInfo, observerID)
		if err == nil {
			err = m.follow(l, &from)
			l.close()
			m.locked(func() {
				m.link = nil
				m.syncsDone = m.syncsSent
			})
		}
		if errors.Is(err, errDiverged) {
			from = 0
		}
		if sleep(ctx, retryInterval) != nil {
			return
		}

		if reason := err.Error(); reason != reported && !m.observed().ending {
			reported = reason
			m.Log("waiting for ZooKeeper: %s", reason)
		}
	}
}

// follow applies the transactions after *from, which it advances whenever the replica changes.
func (m *migration) follow(l *link, from *znode.Zxid) error {
	// A tree from a snapshot is fuzzy until packetNewLeader, so it is kept apart until then.
	var fuzzy *zkdata.Tree
	if *from == 0 {
		fuzzy = zkdata.NewTree()
	}

	var heartbeat sync.WaitGroup
	stopped := make(chan struct{})
	defer func() { close(stopped); l.close(); heartbeat.Wait() }()

	err := l.send(packet{packetAckEpoch, *from, encode(int32(-1))}) // this epoch is never counted as a vote
	for err == nil {
		var p packet
		p, err = l.receive()
		if err != nil {
			break
		}

		switch p.kind {
		case packetTrunc:
			err = errDiverged
		case packetSnap:
			m.Log("receiving a snapshot from %s", l.conn.RemoteAddr())
			fuzzy, err = l.readSnapshot(p.zxid)
		case packetInformAndActivate: // it starts with the ID of the next leader
			p.data = p.data[min(8, len(p.data)):]
			fallthrough
		case packetProposal, packetInform: // an observer only gets proposals that are committed
			m.locked(func() { err = m.apply(l, fuzzy, p.data) })
			if fuzzy == nil {
				*from = m.zxid()
			}
		case packetNewLeader:
			if err = l.send(packet{kind: packetAck, zxid: p.zxid}); err != nil {
				break
			}

			heartbeat.Go(func() { l.heartbeat(stopped) })
			if fuzzy != nil {
				if err = fuzzy.Check(); err != nil {
					return fmt.Errorf("%w: %w", errDiverged, err)
				}
				m.replace(fuzzy)
				m.locked(func() {
					m.verified = false
					m.mismatches = 0
				})
				*from, fuzzy = fuzzy.Zxid, nil
			}
			m.locked(func() { err = m.configure(l, p.data) })
		case packetUpToDate:
			err = l.send(packet{kind: packetAck, zxid: l.epoch})
			m.locked(func() {
				m.link = l
				m.epoch = l.epoch
			})
		case packetSync:
			m.locked(func() { m.syncsDone++ })
		case packetPing:
			err = l.send(packet{packetPing, p.zxid, m.renewals()})
		}
	}
	return fmt.Errorf("observe the leader at %s: %w", l.conn.RemoteAddr(), err)
}

// heartbeat keeps the leader from dropping an observer that is busy with a large tree, and so responds to pings late.
// The leader ignores the content of this acknowledgment.
func (l *link) heartbeat(stopped <-chan struct{}) {
	for ticks := time.Tick(500 * time.Millisecond); ; {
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
	case err != nil || x.Zxid <= t.Zxid:
		return err
	case x.Zxid != t.Zxid+1 && (x.Zxid>>32 == t.Zxid>>32 || uint32(x.Zxid) != 1):
		return fmt.Errorf("%w: zxid %#x follows %#x", errDiverged, x.Zxid, t.Zxid)
	}

	t.Apply(x)
	if x.HasDigest && fuzzy == nil {
		m.verified = t.MatchesDigest(x.Digest)
		m.mismatches = m.mismatches + 1
		if m.verified {
			m.mismatches = 0
		}
	}
	if isMarker(x) {
		m.marker = *x
	}
	if x.Type == zkdata.TxnReconfig {
		return m.configure(l, x.Data)
	}
	return nil
}

func (m *migration) configure(l *link, text []byte) error {
	e, err := parseEnsemble(string(text), l.host)
	if err == nil && len(e.voters) > 0 && string(text) != m.source.Config {
		m.ensemble = e
		m.source.Config = string(text)
		m.source.Host = l.host
	}
	return err
}

// renewals returns the data of a ping response, which lists sessions that are alive.
func (m *migration) renewals() (data []byte) {
	m.locked(func() {
		if m.keepAlive {
			for id, timeout := range m.tree.Sessions() {
				data = append(data, encode(id, timeout)...)
			}
		}
	})
	return data
}

func (m *migration) observed() (o observation) {
	m.locked(func() { o = m.observation })
	return o
}

// catchUp returns when the replica has every transaction that the leader had proposed before the call.
func (m *migration) catchUp(ctx context.Context) error {
	const opSync = int32(9)
	for {
		var l *link
		var ticket int
		m.locked(func() {
			l = m.link
			if l != nil {
				m.syncsSent++
				ticket = m.syncsSent
			}
		})

		if l != nil && l.send(packet{kind: packetRequest, data: encode(int64(0), int32(0), opSync, []byte("/"))}) == nil {
			if err := until(ctx, func() bool { return m.observed().syncsDone >= ticket }); err != nil || m.observed().link == l {
				return err
			}
		}
		if err := sleep(ctx, pollInterval); err != nil {
			return err
		}
	}
}

const pollInterval, retryInterval = 10 * time.Millisecond, 100 * time.Millisecond

func sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
	return context.Cause(ctx)
}

// until polls a condition until it holds or ctx is done.
func until(ctx context.Context, condition func() bool) error {
	for !condition() && sleep(ctx, pollInterval) == nil {
	}
	return context.Cause(ctx)
}
