package zkmigrate

import (
	"bufio"
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/internal/base/dnscache"
	"github.com/stavedb/stave/internal/zookeeper/jute"
	"github.com/stavedb/stave/internal/zookeeper/zkdata"
)

// Packet types of ZooKeeper's replication protocol, from Leader.java.
const (
	packetRequest           = 1
	packetProposal          = 2
	packetAck               = 3
	packetPing              = 5
	packetSync              = 7
	packetInform            = 8
	packetNewLeader         = 10
	packetFollowerInfo      = 11
	packetUpToDate          = 12
	packetTrunc             = 14
	packetSnap              = 15
	packetObserverInfo      = 16
	packetLeaderInfo        = 17
	packetAckEpoch          = 18
	packetInformAndActivate = 19
)

const (
	learnerProtocol = 0x10000
	maxPacketBytes  = 128 << 20
	// silenceLimit is how long a leader may send nothing. It sends two pings per tick.
	silenceLimit = 30 * time.Second
)

type packet struct {
	kind int32
	zxid znode.Zxid
	data []byte
}

// readBuffer reads a byte string with a length prefix. A null string is empty. Unlike a jute.Reader, it
// rejects an excessive length at once, and returns the connection's errors unchanged.
func readBuffer(r io.Reader) ([]byte, error) {
	var size int32
	if err := binary.Read(r, binary.BigEndian, &size); err != nil {
		return nil, err
	}
	if size < -1 || size > maxPacketBytes {
		return nil, errProtocol
	}
	data := make([]byte, max(size, 0))
	_, err := io.ReadFull(r, data)
	return data, err
}

// link is a learner's connection to the leader. One goroutine reads, and any goroutine can send. Errors of the
// connection are transient, and errors in what it has delivered are not.
type link struct {
	conn net.Conn
	// host is the leader's host.
	host string
	in   *bufio.Reader
	// leaderID is the leader's server ID.
	leaderID int64
	// epoch is the zxid at which the leader's epoch starts.
	epoch znode.Zxid
	close context.CancelFunc
}

func (l *link) leader() leadership { return leadership{id: l.leaderID, epoch: l.epoch} }

// Read implements io.Reader, with a timeout that measures lack of progress.
func (l *link) Read(p []byte) (int, error) {
	if err := l.conn.SetReadDeadline(time.Now().Add(silenceLimit)); err != nil {
		return 0, markTransient(err)
	}
	n, err := l.conn.Read(p)
	return n, markTransient(err)
}

// joinLeader registers with the leader, which is the only server that listens on its quorum port. The link is
// closed when ctx is done.
func joinLeader(ctx context.Context, names *dnscache.Cache, e ensemble, kind int32, id int64) (*link, error) {
	joinErr := &joinError{}
	for _, s := range e.voters {
		conn, err := names.Dial(ctx, s.quorum)
		if err != nil {
			joinErr.causes = append(joinErr.causes, err)
			continue
		}

		linkCtx, cancel := context.WithCancel(ctx)
		context.AfterFunc(linkCtx, func() { _ = conn.Close() }) // reads and writes then fail
		l := &link{conn: conn, leaderID: s.id, close: cancel}
		l.in = bufio.NewReaderSize(l, 64<<10)
		l.host, _, _ = net.SplitHostPort(s.quorum) // the address has been dialed

		p, err := l.register(kind, id)
		if err == nil && p.kind == packetLeaderInfo {
			l.epoch = p.zxid &^ math.MaxUint32
			return l, nil
		}

		cancel()
		err = fmt.Errorf("%s rejected the learner (%w); TLS and SASL between servers are not supported",
			s.quorum, errors.Join(err, errProtocol))
		joinErr.causes = append(joinErr.causes, err)
		joinErr.listeners = append(joinErr.listeners, s.id)
	}
	return nil, markTransient(joinErr)
}

// joinError means that no voter has accepted a learner.
type joinError struct {
	causes []error
	// listeners has the IDs of the voters whose quorum port was open nevertheless.
	listeners []int64
}

func (e *joinError) Error() string {
	return fmt.Sprintf("no leader is reachable on ZooKeeper's quorum ports: %q", e.causes)
}

// register introduces a learner, and returns the response.
func (l *link) register(kind int32, id int64) (packet, error) {
	// The zxid is 0, because a higher epoch would raise that of the ensemble.
	if err := l.send(packet{kind: kind, data: jute.Encode(id, int32(learnerProtocol), int64(0))}); err != nil {
		return packet{}, err
	}
	return l.receive()
}

// hasLeader reports whether the ensemble can commit transactions, as far as this host can tell.
func (e ensemble) hasLeader(ctx context.Context, names *dnscache.Cache) bool {
	l, err := joinLeader(ctx, names, e, packetObserverInfo, observerID)
	if err != nil {
		return false
	}
	l.close()
	return true
}

func (l *link) send(p packet) error {
	if err := l.conn.SetWriteDeadline(time.Now().Add(silenceLimit)); err != nil {
		return markTransient(err)
	}
	_, err := l.conn.Write(jute.Encode(p.kind, p.zxid, p.data, int32(-1))) // the last field is a null list of identities
	return markTransient(err)
}

func (l *link) receive() (p packet, err error) {
	var header [12]byte
	if _, err = io.ReadFull(l.in, header[:]); err != nil {
		return p, err
	}

	d := jute.NewDecoder(header[:])
	p.kind = d.ReadInt32()
	p.zxid = znode.Zxid(d.ReadInt64())
	p.data, err = readBuffer(l.in)
	if err != nil {
		return p, err
	}

	if _, err := io.ReadFull(l.in, header[:4]); err != nil {
		return p, err
	}
	if identities := int32(binary.BigEndian.Uint32(header[:])); identities > 0 {
		return p, errProtocol // only learners send identities
	}
	return p, nil
}

// readSnapshot reads the snapshot that follows a packetSnap.
func (l *link) readSnapshot(zxid znode.Zxid) (*zkdata.Tree, error) {
	t, err := zkdata.ReadSnapshot(l.in)
	if err != nil {
		return nil, err
	}
	if signature, err := readBuffer(l.in); err != nil || string(signature) != "BenWasHere" {
		return nil, fmt.Errorf("read the end of the snapshot: %w", errors.Join(err, errProtocol))
	}
	t.Zxid = zxid
	return t, nil
}

// The last transaction before a cut-over writes a marker to a znode that is not imported.
const (
	markerPath   = "/zookeeper/quota"
	markerPrefix = "last transaction before Stave: "
)

func isMarker(x *zkdata.Txn) bool {
	return x.Path == markerPath && bytes.HasPrefix(x.Data, []byte(markerPrefix))
}

// follower is one voter of the fence. It acknowledges proposals up to and including the first marker, whichever
// command wrote it. A fenced ensemble can commit nothing after that.
type follower struct {
	sawMarker bool // only the goroutine of run uses it
	mu        sync.Mutex
	link      *link // nil until the leader has accepted the follower
	voting    bool
	pending   []znode.Zxid
}

// run follows a leader until the connection fails.
func (f *follower) run(l *link) error {
	err := f.receiveAll(l)
	return fmt.Errorf("follow ZooKeeper's leader: %w", err)
}

// receiveAll handles the leader's packets until there is an error.
func (f *follower) receiveAll(l *link) error {
	// With a zxid that is ahead of the leader's, the follower is told to truncate, and gets no snapshot. Its epoch
	// of 0 keeps it from looking newer than the leader.
	ackEpoch := packet{kind: packetAckEpoch, zxid: l.epoch | math.MaxUint32, data: jute.Encode(int32(0))}
	if err := l.send(ackEpoch); err != nil {
		return err
	}

	for {
		p, err := l.receive()
		if err != nil {
			return err
		}
		if err := f.handlePacket(l, p); err != nil {
			return err
		}
	}
}

func (f *follower) handlePacket(l *link, p packet) error {
	switch p.kind {
	case packetSnap:
		_, err := l.readSnapshot(p.zxid)
		return err
	case packetNewLeader:
		return l.send(packet{kind: packetAck, zxid: p.zxid})
	case packetUpToDate:
		return f.update(func() {
			f.link = l
			f.pending = slices.Insert(f.pending, 0, l.epoch)
		})
	case packetPing:
		return l.send(packet{kind: packetPing, zxid: p.zxid})
	case packetProposal:
		if f.sawMarker {
			return nil
		}
		txn, err := zkdata.DecodeTxn(p.data)
		if err != nil {
			return err
		}
		f.sawMarker = isMarker(txn)
		return f.update(func() { f.pending = append(f.pending, p.zxid) })
	}
	return nil
}

// startVoting allows the follower to acknowledge proposals.
func (f *follower) startVoting() error { return f.update(func() { f.voting = true }) }

// update calls change, and then acknowledges the pending proposals if that is allowed.
func (f *follower) update(change func()) error {
	f.mu.Lock()
	defer f.mu.Unlock()

	change()
	if f.link == nil || !f.voting {
		return nil
	}

	for len(f.pending) > 0 {
		if err := f.link.send(packet{kind: packetAck, zxid: f.pending[0]}); err != nil {
			return err
		}
		f.pending = f.pending[1:]
	}
	return nil
}

func (f *follower) isAccepted() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.link != nil
}

// The format of the election port is that of QuorumCnxManager and FastLeaderElection.
const (
	electionProtocol = int64(-65536)
	voteVersion      = int32(1)
	looking          = int32(0)
	voteBytes        = 36 // state, candidate, zxid, election round and epoch
)

// requestVote connects to a server's election port, which then sends its current vote. The connection is closed when ctx
// is done.
func requestVote(ctx context.Context, names *dnscache.Cache, as, to server) (net.Conn, error) {
	conn, err := names.Dial(ctx, to.election)
	if err != nil {
		return nil, err
	}
	context.AfterFunc(ctx, func() { _ = conn.Close() }) // reads and writes then fail

	// A vote from an outdated round is not counted, and makes the server repeat its own.
	outdated := jute.Encode(looking, to.id, int64(0), int64(-1), int64(0), voteVersion)
	_, err = conn.Write(jute.Encode(electionProtocol, as.id, []byte(as.election), outdated))
	return conn, err
}

// queryConfig returns a server's own configuration, which follows each of its votes.
func queryConfig(ctx context.Context, names *dnscache.Cache, s server) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, rehearsalTimeout)
	defer cancel()

	conn, err := requestVote(ctx, names, server{id: observerID, election: fenceVoter(0).election}, s)
	if err != nil {
		return "", err
	}
	vote, err := readBuffer(conn)
	if err != nil {
		return "", err
	}

	const configOffset = voteBytes + 4 // after the version
	config, err := readBuffer(bytes.NewReader(vote[min(len(vote), configOffset):]))
	return string(config), err
}

// echoVotes lets a fenced ensemble elect a leader. It connects to one real server as a voter of the fence, and
// supports whichever candidate that server supports. The real servers alone therefore decide the election.
func echoVotes(ctx context.Context, names *dnscache.Cache, as, to server) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	conn, err := requestVote(ctx, names, as, to)
	if err != nil {
		return err
	}

	echoed := ""
	for {
		vote, err := readBuffer(conn)
		if err != nil {
			return err
		}
		isLooking := len(vote) >= voteBytes && bytes.HasPrefix(vote, jute.Encode(looking))
		if !isLooking || string(vote[:voteBytes]) == echoed {
			continue
		}

		echoed = string(vote[:voteBytes])
		echo := slices.Concat(vote[:voteBytes], jute.Encode(voteVersion))
		if _, err := conn.Write(jute.Encode(echo)); err != nil {
			return err
		}
	}
}
