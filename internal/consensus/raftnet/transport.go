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

	"github.com/stavedb/stave/internal/base/platform"
)

// Raft is the subset of *raft.Raft that a Transport uses. Its methods do not block.
type Raft interface {
	State() raft.RaftState
	CurrentTerm() uint64
	LeaderWithID() (raft.ServerAddress, raft.ServerID)
	CommitIndex() uint64
	GetConfiguration() raft.ConfigurationFuture
}

// Owner is implemented by the code that started the Raft instance and has access to the instance's
// log and snapshots. Covers, SnapshotEnd and CheckApplied are called on the dispatcher goroutine. All
// methods must return quickly, and must not close the transport or shut down Raft.
type Owner interface {
	// Synced returns the highest index up to which the log is on disk, capped at the given index.
	// The commit index in an append never exceeds this value. Synced may be called concurrently.
	Synced(index uint64) uint64
	// Unsynced returns a channel that is closed once the log is on disk up to the given index, or nil if
	// it already is. A follower acknowledges entries only after that. Unsynced may be called
	// concurrently.
	Unsynced(index uint64) <-chan struct{}
	// Covers reports whether Raft has applied or logged every entry of the snapshot with the given
	// last index and term. Such a snapshot is acknowledged without being installed.
	Covers(index, term uint64) bool
	// SnapshotEnd returns the last index of the newest snapshot. It returns 0 if there is no
	// snapshot or Raft has not applied the whole snapshot.
	SnapshotEnd() uint64
	// CheckApplied returns an error if the leader of leaderTerm has an entry, with the given index and
	// term, that contradicts what Raft has applied. It is called before entries are acknowledged without
	// Raft comparing them. If it fails, the message is rejected.
	CheckApplied(leaderTerm, index, term uint64) error
}

// TransportConfig configures a Transport. Mux and Owner are required.
type TransportConfig struct {
	Mux   *Mux // carries the messages
	Owner Owner
	// Trusts reports whether Raft may receive a message from a peer. It is called for each message,
	// because membership can change while connections stay open. It must not block. If the field is
	// nil, all peers are trusted.
	Trusts func(Peer) bool
	// PreVoteDelay is how long a node holds back a pre-vote request while it still follows another
	// leader. If the node loses its leader during the delay, Raft receives the request
	// PreVoteDelay/8 after the loss. Otherwise, Raft receives the request after the full delay and
	// rejects it.
	//
	// The delay should be shorter than the minimum election timeout, because a rejected candidate
	// also waits for an election timeout. If it is 0, requests are not delayed.
	PreVoteDelay time.Duration
	// Lease is the Raft instance's LeaderLeaseTimeout. The default is 500 ms, as in hashicorp/raft.
	Lease time.Duration
	// VoteLatency is optional. It returns the expected time between granting a pre-vote and
	// receiving the corresponding vote request.
	VoteLatency func() time.Duration
}

// Transport implements raft.Transport on top of a Mux, with the workarounds listed in the package
// documentation. It serves one Raft instance, which closes the transport on shutdown.
//
// In the Raft configuration, a ServerID is a directory ID, to which messages are addressed. A
// ServerAddress is a node ID, which the transport does not use for routing.
type Transport struct {
	cfg          TransportConfig
	raft         atomic.Pointer[Raft]
	hasRaft      chan struct{} // wakes the dispatcher for messages that arrived before SetRaft
	reachability reachability

	followers      followers
	pipelines      sync.Map // maps a raft.ServerID to its open *pipeline
	preVoteGranted timestamp
	lastHeartbeat  atomic.Pointer[receivedHeartbeat]

	blocked     atomic.Bool // see BlockOutbound
	noCandidate atomic.Bool

	received chan *message // messages from other nodes and from Campaign
	toRaft   chan raft.RPC
	ctx      context.Context // canceled by Close
	stop     context.CancelFunc
	wg       sync.WaitGroup // tracks the dispatcher
}

var (
	_ raft.Transport   = (*Transport)(nil)
	_ raft.WithPreVote = (*Transport)(nil)
	_ raft.WithClose   = (*Transport)(nil)
)

// NewTransport starts a transport on a Mux. Either the caller or the Raft instance that uses the
// transport must close it. No message is delivered to Raft until SetRaft is called.
func NewTransport(cfg TransportConfig) *Transport {
	t := &Transport{cfg: cfg, hasRaft: make(chan struct{}, 1), received: make(chan *message), toRaft: make(chan raft.RPC)}
	t.followers.byID = map[raft.ServerID]*Follower{}
	t.ctx, t.stop = context.WithCancel(context.Background())
	d := &dispatcher{transport: t, done: make(chan raft.RPCResponse, 1), timer: time.NewTimer(time.Hour)}
	d.timer.Stop()
	t.wg.Go(d.run)
	cfg.Mux.raft.Store(t)
	return t
}

// SetRaft sets the Raft instance that the transport serves.
func (t *Transport) SetRaft(r Raft) {
	t.raft.Store(&r)
	select {
	case t.hasRaft <- struct{}{}:
	default:
	}
}

// status is the current state of the Raft instance. It is zero before SetRaft.
type status struct {
	follower bool
	term     uint64
	leader   string // directory ID, or empty if unknown
}

func (t *Transport) status() (s status) {
	if r := t.raft.Load(); r != nil {
		s.follower = (*r).State() == raft.Follower
		s.term = (*r).CurrentTerm() // read the term before the leader, because a new term resets the leader
		_, leader := (*r).LeaderWithID()
		s.leader = string(leader)
	}
	return s
}

// members returns the latest Raft configuration. SetRaft must have been called.
func (t *Transport) members() []raft.Server {
	return (*t.raft.Load()).GetConfiguration().Configuration().Servers
}

// anyVoter returns the ID of any voter in the Raft configuration, or nil if there is none.
func (t *Transport) anyVoter() []byte {
	for _, s := range t.members() {
		if s.Suffrage == raft.Voter {
			return []byte(s.ID)
		}
	}
	return nil
}

// commitIndex returns the index up to which a follower may commit, or 0 if this node is
// not the leader of the given term. It reads the commit index before it checks the term, because a
// later term may have committed entries that conflict with the followers' entries from this term.
func (t *Transport) commitIndex(term uint64) uint64 {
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

// BlockOutbound blocks or unblocks all messages that Raft initiates. Responses are always sent.
// After BlockOutbound(true) returns, no further message is passed to the network, even on a
// pipeline. Every call fails with errBlocked until BlockOutbound(false) is called.
//
// Blocking lets the cluster replace a leader whose disk is hung. Such a leader would otherwise keep
// sending heartbeats. See https://github.com/hashicorp/raft/issues/503.
func (t *Transport) BlockOutbound(blocked bool) {
	t.blocked.Store(blocked)
	if blocked {
		t.closeConns(errBlocked)
	}
}

// closeConns closes the connections that were dialed for Raft messages.
func (t *Transport) closeConns(why error) {
	t.cfg.Mux.closeConns(why, func(c *conn) bool { return c.kind >= connRaft })
}

// SetCandidacy sets whether the node may campaign. While campaigning is forbidden, the node's vote
// and pre-vote requests fail immediately with errNoCandidate, and TimeoutNow requests from the
// leader are rejected. The node still votes and acknowledges entries. If it is the leader, it still
// replicates entries. BlockOutbound also forbids campaigning.
func (t *Transport) SetCandidacy(allowed bool) { t.noCandidate.Store(!allowed) }

func (t *Transport) cannotLead() bool { return t.blocked.Load() || t.noCandidate.Load() }

// Campaign makes this node start an election immediately, without a pre-vote, if it still follows
// the given leader in the given term. It has the same effect as a TimeoutNow request from that
// leader. The owner calls Campaign when it has decided to replace a failed leader.
func (t *Transport) Campaign(leader string, term uint64) {
	rpc := raft.RPC{Command: &raft.TimeoutNowRequest{RPCHeader: t.header()}}
	t.deliverOwn(&message{rpc: rpc, from: leader, term: term})
}

// StartElection sends TimeoutNow to a follower of this node, which makes the follower start an
// election immediately, without a pre-vote (Raft dissertation, section 3.10). It returns once the
// election has started.
func (t *Transport) StartElection(directory string) error {
	return t.TimeoutNow(raft.ServerID(directory), "", &raft.TimeoutNowRequest{RPCHeader: t.header()},
		new(raft.TimeoutNowResponse))
}

// Close fails all in-flight messages and stops the transport's goroutines.
func (t *Transport) Close() error {
	t.stop()
	if t.cfg.Mux.raft.CompareAndSwap(t, nil) {
		t.closeConns(errClosed)
	}
	t.wg.Wait()
	return nil
}

// Consumer returns the channel from which Raft's main goroutine receives messages.
func (t *Transport) Consumer() <-chan raft.RPC { return t.toRaft }

// header returns the RPC header for this node's Raft messages.
func (t *Transport) header() raft.RPCHeader {
	directory := []byte(t.cfg.Mux.cfg.Self.Directory)
	return raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: directory, Addr: directory}
}

// LocalAddr returns this node's directory ID.
func (t *Transport) LocalAddr() raft.ServerAddress {
	return raft.ServerAddress(t.cfg.Mux.cfg.Self.Directory)
}

// EncodePeer returns a server's directory ID as bytes. hashicorp/raft stores this value as the
// candidate of a vote, so two directories with the same node ID never share a vote.
func (t *Transport) EncodePeer(id raft.ServerID, _ raft.ServerAddress) []byte { return []byte(id) }

// DecodePeer is the inverse of EncodePeer.
func (t *Transport) DecodePeer(b []byte) raft.ServerAddress { return raft.ServerAddress(b) }

// SetHeartbeatHandler does nothing, which disables the library's heartbeat fast path. The fast path
// could change the term and role while Raft's main goroutine is storing an entry as leader of the
// old term. See https://github.com/hashicorp/raft/issues/695.
func (t *Transport) SetHeartbeatHandler(func(raft.RPC)) {}

// prepare modifies an append in place before it is sent. It trims the append to maxAppend and
// applies checkTerm and checkRemoval. It also limits the append's commit index to the entries on this node's
// disk. That limit is needed because hashicorp/raft counts the leader toward the quorum as soon as
// the log store accepts an entry, which may be before the entry is synced.
func (t *Transport) prepare(id raft.ServerID, args *raft.AppendEntriesRequest) error {
	if err := t.checkTerm(args.Term); err != nil {
		return err
	}
	trim(args, maxAppend.Get())
	args.LeaderCommitIndex = t.cfg.Owner.Synced(args.LeaderCommitIndex)
	return checkRemoval(id, args)
}

var errTermEnded = errors.New("raftnet: the term of the message has ended")

// checkTerm rejects an append or a snapshot that may have been read after its term had ended.
//
// A replication goroutine of hashicorp/raft can outlive its term, and then sends what the next leader has written to
// this node under the old term. A follower that is still in that term would accept it, and have a log from a term that
// it has not stored. Raft stores a new term before it accepts any entry of that term's leader, so a message that passes
// this check has only what this node had as the leader.
func (t *Transport) checkTerm(term uint64) error {
	if t.status().term > term {
		return errTermEnded
	}
	return nil
}

var errRemoved = errors.New("raftnet: the member is being removed")

// checkRemoval rejects an append that contains an uncommitted entry of the current term that
// removes the recipient from the cluster.
//
// hashicorp/raft would send that entry immediately. If the leader were then lost before any other
// member had the entry, the removed member would have the longest log. That member could not
// campaign and would deny its vote to all others, so no leader could be elected.
func checkRemoval(id raft.ServerID, args *raft.AppendEntriesRequest) error {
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

// AppendEntries sends one append; see prepare and reachability.
func (t *Transport) AppendEntries(
	id raft.ServerID, _ raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse,
) error {
	if isHeartbeat(args) {
		if t.status().leader == t.cfg.Mux.cfg.Self.Directory {
			return t.heartbeat(id, args, resp)
		}
		err := t.roundTrip(t.ctx, id, connRaft, methodAppend, args, resp) // no leader lease needs to be extended
		t.reachability.set(id, args.Term, err != nil)
		return err
	}

	if err := t.awaitReachable(id, args.Term); err != nil {
		return err
	}

	trim(args, maxCatchUp.Get())
	if err := t.prepare(id, args); err != nil {
		return err
	}

	start := time.Now()
	err := t.roundTrip(t.ctx, id, connAppends, methodAppend, args, resp)
	t.recordReplication(id, args.Term, lastIndex(args), start, err == nil && resp.Success)
	if err != nil {
		t.reachability.set(id, args.Term, true)
	}
	return err
}

// RequestVote sends a vote request.
func (t *Transport) RequestVote(
	id raft.ServerID, _ raft.ServerAddress, args *raft.RequestVoteRequest, resp *raft.RequestVoteResponse,
) error {
	if t.noCandidate.Load() {
		return errNoCandidate
	}
	return t.roundTrip(t.ctx, id, connRaft, methodVote, args, resp)
}

// beforeGrantingPreVote is called before this node sends a response that grants a pre-vote.
// hashicorp/raft also grants a pre-vote for its current term, even if this node has just become a
// candidate in that term. In that case, the response is delayed so that this node's own vote
// request arrives first. Otherwise, the recipient would become a second candidate.
func (t *Transport) beforeGrantingPreVote(term uint64) {
	if term > t.status().term {
		t.preVoteGranted.touch()
		return
	}
	_ = platform.Sleep(t.ctx, t.cfg.PreVoteDelay/4) // Close only shortens the delay
}

// RequestPreVote sends a pre-vote request (Raft dissertation, section 9.6). If this node has
// recently granted a pre-vote, it first waits for that candidate's vote request. On slow disks,
// that request takes a long time to arrive, and without the wait most elections would end in a
// split vote.
func (t *Transport) RequestPreVote(
	id raft.ServerID, _ raft.ServerAddress, args *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse,
) error {
	if t.cfg.VoteLatency != nil {
		voteExpected := t.preVoteGranted.get().Add(t.cfg.VoteLatency())
		_ = platform.Sleep(t.ctx, time.Until(voteExpected)) // Close only shortens the delay
	}
	if t.noCandidate.Load() {
		return errNoCandidate
	}
	return t.roundTrip(t.ctx, id, connRaft, methodPreVote, args, resp)
}

// TimeoutNow requests that a node start an election.
func (t *Transport) TimeoutNow(
	id raft.ServerID, _ raft.ServerAddress, args *raft.TimeoutNowRequest, resp *raft.TimeoutNowResponse,
) error {
	// Set a deadline, so that a node with a hung disk does not start the election much later.
	ctx, cancel := context.WithTimeoutCause(t.ctx, raftStallAfter+t.cfg.Mux.Slack(string(id)), errNoResponse)
	defer cancel()
	return t.roundTrip(ctx, id, connRaft, methodTimeoutNow, args, resp)
}

// InstallSnapshot sends a snapshot; see reachability and sendSnapshot.
func (t *Transport) InstallSnapshot(
	id raft.ServerID, _ raft.ServerAddress, args *raft.InstallSnapshotRequest,
	resp *raft.InstallSnapshotResponse, data io.Reader,
) error {
	if err := t.awaitReachable(id, args.Term); err != nil {
		return err
	}
	if err := t.checkTerm(args.Term); err != nil {
		return err
	}

	start := time.Now()
	t.followers.update(id, args.Term, func(f *Follower) {
		if f.Snapshot == 0 {
			f.Progress = start // retain the log even before the first byte is sent
		}
		f.Snapshot = args.LastLogIndex
	})

	err := t.sendSnapshot(id, args, resp, data)
	t.recordReplication(id, args.Term, args.LastLogIndex, start, err == nil && resp.Success)
	if err != nil {
		t.reachability.set(id, args.Term, true)
	}
	return err
}
