package raftnet

import (
	"context"
	"errors"
	"io"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

// Raft has the methods of the raft instance that a Transport uses. *raft.Raft implements
// it. The methods do not block.
type Raft interface {
	State() raft.RaftState
	CurrentTerm() uint64
	LeaderWithID() (raft.ServerAddress, raft.ServerID)
	CommitIndex() uint64
	GetConfiguration() raft.ConfigurationFuture
}

// Owner is implemented by the code that opened the raft instance, which knows its log
// and snapshots. All methods but Synced are called on the goroutine that feeds raft:
// they must return soon, and must not close the transport or raft.
type Owner interface {
	// Synced returns the highest index, at most the given one, up to which the log is on
	// the disk: appends never carry a higher commit index. It is called from many
	// goroutines.
	Synced(index uint64) uint64
	// Covers reports whether raft has applied or logged every entry of a snapshot that
	// ends at an index and term. Such a snapshot is acknowledged and not installed.
	Covers(index, term uint64) bool
	// SnapshotEnd returns the index at which the newest snapshot ends; 0 if there is
	// none, or if raft has not applied all of it.
	SnapshotEnd() uint64
}

// TransportConfig configures a Transport. Mux and Owner are required.
type TransportConfig struct {
	Mux   *Mux // carries the messages
	Owner Owner
	// Trusts reports whether raft may receive a message from a peer. It is called for each message,
	// because membership changes while connections stay open, and must not block. Default: all peers.
	Trusts func(Peer) bool
	// PreVoteDelay is how long a request for a pre-vote waits at a node that still
	// follows another leader. If the node loses that leader meanwhile, raft gets the
	// request an eighth of the delay later; otherwise raft refuses it after the delay.
	// The delay should be below the shortest election timeout, because a refused
	// candidate waits for an election timeout too. Default: no request waits.
	PreVoteDelay time.Duration
	// Lease is raft's LeaderLeaseTimeout. Default: 500 ms, as in raft.
	Lease time.Duration
	// VoteLatency returns how long after a granted pre-vote its vote request is expected.
	// Default: 0.
	VoteLatency func() time.Duration
}

// Transport is raft's transport over a Mux, with the workarounds that doc.go lists. It
// serves one raft instance, which closes it on shutdown.
//
// In raft's configuration a ServerID is a directory id, to which messages are sent, and
// the ServerAddress is a node id, which is only for operators.
type Transport struct {
	cfg     TransportConfig
	raft    atomic.Pointer[Raft]
	hasRaft chan struct{} // wakes the dispatcher for messages that came before SetRaft
	reach   reach

	followers      followers
	preVoteGranted timestamp
	lastHeartbeat  atomic.Pointer[receivedHeartbeat]

	blocked     atomic.Bool // raft's own messages are not sent, and no connection is made for them
	noCandidate atomic.Bool

	received chan *message // messages from other nodes and from Campaign
	toRaft   chan raft.RPC
	ctx      context.Context // ends with Close
	stop     context.CancelFunc
	wg       sync.WaitGroup // the dispatcher
}

var (
	_ raft.Transport   = (*Transport)(nil)
	_ raft.WithPreVote = (*Transport)(nil)
	_ raft.WithClose   = (*Transport)(nil)
)

// NewTransport starts the transport of a Mux. The caller, or the raft instance it is given
// to, must Close it. Raft gets no message before SetRaft.
func NewTransport(cfg TransportConfig) *Transport {
	t := &Transport{cfg: cfg, hasRaft: make(chan struct{}, 1), received: make(chan *message), toRaft: make(chan raft.RPC)}
	t.followers.byID = map[raft.ServerID]*Follower{}
	t.ctx, t.stop = context.WithCancel(context.Background())
	f := &dispatcher{t: t, done: make(chan raft.RPCResponse, 1), timer: time.NewTimer(time.Hour)}
	f.timer.Stop()
	t.wg.Go(f.run)
	cfg.Mux.raft.Store(t)
	return t
}

// SetRaft sets the raft instance that the transport serves.
func (t *Transport) SetRaft(r Raft) {
	t.raft.Store(&r)
	select {
	case t.hasRaft <- struct{}{}:
	default:
	}
}

// status is the present state of the raft instance; zero before SetRaft.
type status struct {
	follower bool
	term     uint64
	leader   string // directory id; empty: raft knows none
}

func (t *Transport) status() (s status) {
	if r := t.raft.Load(); r != nil {
		s.follower = (*r).State() == raft.Follower
		s.term = (*r).CurrentTerm() // after the role and before the leader, which a new term resets
		_, leader := (*r).LeaderWithID()
		s.leader = string(leader)
	}
	return s
}

// members returns raft's latest configuration. It needs SetRaft.
func (t *Transport) members() []raft.Server {
	return (*t.raft.Load()).GetConfiguration().Configuration().Servers
}

// anyVoter returns the id of a voter in raft's configuration, nil for none.
func (t *Transport) anyVoter() []byte {
	for _, s := range t.members() {
		if s.Suffrage == raft.Voter {
			return []byte(s.ID)
		}
	}
	return nil
}

// committed returns the index up to which a follower may commit, if this node leads in
// term, else 0. It reads the commit index before the term: a later term may have
// committed other entries than followers received in this one.
func (t *Transport) committed(term uint64) uint64 {
	r := t.raft.Load()
	if r == nil {
		return 0
	}
	i := (*r).CommitIndex()
	if s := t.status(); s.follower || s.term != term {
		return 0
	}
	return t.cfg.Owner.Synced(i)
}

// BlockOutbound blocks or allows all messages that raft sends by itself; answers are
// always sent. After BlockOutbound(true) has returned, no message is sent that was not
// already passed to the network, pipelines included, and every call fails with
// errBlocked until BlockOutbound(false).
func (t *Transport) BlockOutbound(blocked bool) {
	if t.blocked.Store(blocked); blocked {
		t.closeConns(errBlocked)
	}
}

// closeConns closes the connections that were made for raft's messages.
func (t *Transport) closeConns(why error) {
	t.cfg.Mux.closeConns(why, func(c *conn) bool { return c.lane >= laneRaft })
}

// SetCandidacy forbids or allows the node to stand for election: its requests for votes
// and pre-votes fail at once with errNoCandidate, and a leader's call to start an
// election is refused. The node still votes, acknowledges entries and, if it leads,
// replicates. BlockOutbound forbids candidacy too.
func (t *Transport) SetCandidacy(allowed bool) { t.noCandidate.Store(!allowed) }

func (t *Transport) cannotLead() bool { return t.blocked.Load() || t.noCandidate.Load() }

// Campaign makes raft stand for election at once and without a pre-vote, if it still
// follows this leader in this term. A leader that hands leadership over triggers the
// same at a follower. The owner calls Campaign when it knows that the leader's process
// has ended.
func (t *Transport) Campaign(leader string, term uint64) {
	rpc := raft.RPC{Command: &raft.TimeoutNowRequest{RPCHeader: t.header()}, RespChan: make(chan raft.RPCResponse, 1)}
	select {
	case t.received <- &message{rpc: rpc, from: leader, term: term}:
	case <-t.ctx.Done():
	}
}

// StartElection makes another directory's node, which must follow this one, stand for
// election at once and without a pre-vote. It returns when that node has begun.
func (t *Transport) StartElection(directory string) error {
	return t.TimeoutNow(raft.ServerID(directory), "", &raft.TimeoutNowRequest{RPCHeader: t.header()}, new(raft.TimeoutNowResponse))
}

// Close ends every message that is under way and the transport's goroutines.
func (t *Transport) Close() error {
	t.stop()
	if t.cfg.Mux.raft.CompareAndSwap(t, nil) {
		t.closeConns(errClosed)
	}
	t.wg.Wait()
	return nil
}

// Consumer returns the channel from which raft's main goroutine receives messages.
func (t *Transport) Consumer() <-chan raft.RPC { return t.toRaft }

// header returns the header of raft's messages.
func (t *Transport) header() raft.RPCHeader {
	directory := []byte(t.cfg.Mux.cfg.Self.Directory)
	return raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: directory, Addr: directory}
}

// LocalAddr returns the id of this node's directory.
func (t *Transport) LocalAddr() raft.ServerAddress {
	return raft.ServerAddress(t.cfg.Mux.cfg.Self.Directory)
}

// EncodePeer returns a server's directory id as bytes. Raft stores it as the candidate
// of a vote, so that two directories with the same node id never share a vote.
func (t *Transport) EncodePeer(id raft.ServerID, _ raft.ServerAddress) []byte { return []byte(id) }

// DecodePeer is the inverse of EncodePeer.
func (t *Transport) DecodePeer(b []byte) raft.ServerAddress { return raft.ServerAddress(b) }

// SetHeartbeatHandler does nothing: the handler would change term and role
// while raft's main goroutine may be storing a client's entry as leader of the old
// term.
func (t *Transport) SetHeartbeatHandler(func(raft.RPC)) {}

// prepare shortens an append to maxAppend, in place, and limits its commit index to the
// entries that are on this node's disk: raft counts the leader as soon as it has stored
// an entry, which may be before the entry is on the disk. It also refuses an append that
// withholdsRemoval refuses.
func (t *Transport) prepare(id raft.ServerID, args *raft.AppendEntriesRequest) error {
	trim(args, maxAppend)
	args.LeaderCommitIndex = t.cfg.Owner.Synced(args.LeaderCommitIndex)
	return withholdsRemoval(id, args)
}

var errRemoved = errors.New("raftnet: the member is being removed")

// withholdsRemoval refuses an append that has the uncommitted removal of the receiving
// member, in the term of the removal. Raft would send this entry at once. If the leader
// were then lost before another member has the entry, the removed member would have the
// longest log. It must not stand for election and would refuse its vote to all others,
// so that no leader could be elected.
func withholdsRemoval(id raft.ServerID, args *raft.AppendEntriesRequest) error {
	for _, e := range args.Entries {
		if e.Type != raft.LogConfiguration || e.Term != args.Term || e.Index <= args.LeaderCommitIndex {
			continue
		}
		if !slices.ContainsFunc(raft.DecodeConfiguration(e.Data).Servers, func(s raft.Server) bool { return s.ID == id }) {
			return errRemoved
		}
	}
	return nil
}

// AppendEntries sends one append, see prepare and reach.
func (t *Transport) AppendEntries(id raft.ServerID, _ raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	if isHeartbeat(args) {
		if t.status().leader == t.cfg.Mux.cfg.Self.Directory {
			return t.heartbeat(id, args, resp)
		}
		err := t.ask(t.ctx, id, laneRaft, methodAppend, args, resp) // there is no lease to extend
		t.reach.set(id, args.Term, err != nil)
		return err
	}
	if err := t.awaitReach(id, args.Term); err != nil {
		return err
	}
	trim(args, maxCatchUp)
	if err := t.prepare(id, args); err != nil {
		return err
	}
	start := time.Now()
	err := t.ask(t.ctx, id, laneAppends, methodAppend, args, resp)
	t.replicated(id, args.Term, lastIndex(args), start, err == nil && resp.Success)
	if err != nil {
		t.reach.set(id, args.Term, true)
	}
	return err
}

// RequestVote sends a vote request.
func (t *Transport) RequestVote(id raft.ServerID, _ raft.ServerAddress, args *raft.RequestVoteRequest, resp *raft.RequestVoteResponse) error {
	if t.noCandidate.Load() {
		return errNoCandidate
	}
	return t.ask(t.ctx, id, laneRaft, methodVote, args, resp)
}

// grantingPreVote is called before a granted pre-vote is sent. Raft also grants one for its
// current term, in which it may have just become a candidate. Its vote request must arrive
// first, or the receiver becomes a second candidate.
func (t *Transport) grantingPreVote(term uint64) {
	if term > t.status().term {
		t.preVoteGranted.touch()
		return
	}
	t.sleep(t.cfg.PreVoteDelay / 4)
}

func (t *Transport) sleep(d time.Duration) {
	select {
	case <-time.After(d):
	case <-t.ctx.Done():
	}
}

// RequestPreVote sends a pre-vote request. It first waits for a candidate that has this node's
// pre-vote: on slow disks that candidate is silent for so long that most elections would
// otherwise end in a split vote.
func (t *Transport) RequestPreVote(id raft.ServerID, _ raft.ServerAddress, args *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse) error {
	if t.cfg.VoteLatency != nil {
		t.sleep(time.Until(t.preVoteGranted.get().Add(t.cfg.VoteLatency())))
	}
	if t.noCandidate.Load() {
		return errNoCandidate
	}
	return t.ask(t.ctx, id, laneRaft, methodPreVote, args, resp)
}

// TimeoutNow asks a node to start an election.
func (t *Transport) TimeoutNow(id raft.ServerID, _ raft.ServerAddress, args *raft.TimeoutNowRequest, resp *raft.TimeoutNowResponse) error {
	// A node whose disk hangs must not start the election at some later time.
	ctx, cancel := context.WithTimeoutCause(t.ctx, raftStallAfter+t.cfg.Mux.Slack(string(id)), errNoAnswer)
	defer cancel()
	return t.ask(ctx, id, laneRaft, methodTimeoutNow, args, resp)
}

// InstallSnapshot sends a snapshot, see reach and sendSnapshot.
func (t *Transport) InstallSnapshot(id raft.ServerID, _ raft.ServerAddress, args *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse, data io.Reader) error {
	if err := t.awaitReach(id, args.Term); err != nil {
		return err
	}
	start := time.Now()
	t.followers.update(id, args.Term, func(f *Follower) {
		if f.Snapshot == 0 {
			f.Progress = start // the log must be kept before the first byte has arrived
		}
		f.Snapshot = args.LastLogIndex
	})
	err := t.sendSnapshot(id, args, resp, data)
	t.replicated(id, args.Term, args.LastLogIndex, start, err == nil && resp.Success)
	if err != nil {
		t.reach.set(id, args.Term, true)
	}
	return err
}
