package consensus

import (
	"context"
	"fmt"
	"iter"
	"sync"
	"time"

	"github.com/stavedb/stave/internal/base/codec"
	"github.com/stavedb/stave/internal/base/latency"
	"github.com/stavedb/stave/internal/base/platform"
)

// PeerStatus is what a member reports about itself. It is the only message that says how far a member is.
// The fields are part of peer protocol v1.
type PeerStatus struct {
	Term   uint64
	Leader string // directory ID, or empty if unknown
	// LastContact is the time since the last message from a leader. It is 0 on the leader, and negative if
	// there has been none.
	LastContact time.Duration

	// Last and LastTerm are the index and term of the last entry. LastTerm is 0 if the entry was
	// deleted; see snapshotLog.GetLog.
	Last, LastTerm uint64
	Work           [stages]stageWork
	Stored         []storedIndex

	// Eligible is set by a follower that may lead.
	Eligible bool
	// Campaigning is set by a member that has started to replace its leader, but is still in that leader's term.
	Campaigning bool
	// Resigned is set by a member that cannot act as the leader of its term: it has stepped down, or sends no Raft
	// messages.
	Resigned    bool
	DiskBlocked bool

	// These are the member's conclusions from its own PeerTable.
	Slow         bool     // see PeerTable.isSlow
	LeaderFailed bool     // see PeerTable.leaderFault
	Unresponsive []string // node IDs

	// Age and Report are the results of Config.Report.
	Age    time.Duration
	Report []byte
}

// stage is a step that every replica performs for every entry.
type stage uint8

const (
	stageSync stage = iota
	stageApply
	stages
)

var stageNames = [stages]string{stageSync: "sync", stageApply: "apply"}

// stageWork is a replica's work in one stage since it started.
type stageWork struct {
	latency.Usage
	Last uint64 // the last index that has finished the stage
}

// hasNewerLog reports whether s has a more up-to-date log than other. A voter rejects a candidate whose log
// is less up to date than its own (Raft dissertation, section 3.6.1).
func (s *PeerStatus) hasNewerLog(other *PeerStatus) bool {
	if s.LastTerm != other.LastTerm {
		return s.LastTerm > other.LastTerm
	}
	return s.Last > other.Last
}

// Sample is a member's status at some time between Sent and Arrived. It is immutable.
type Sample struct {
	Member Member
	PeerStatus
	Sent, Arrived time.Time

	leaderSilence time.Duration // see instance.leaderSilence; set only in this replica's own samples
	runQueueWait  time.Duration // see measureRunQueue; set only in the own samples that the table keeps
}

func (s *Sample) roundTrip() time.Duration { return s.Arrived.Sub(s.Sent) }

// applied returns the last index that the state machine has finished.
func (i *instance) applied() uint64 {
	queued := i.raft.AppliedIndex()
	if first := i.machine.applying.Load(); first != 0 {
		return first - 1
	}
	return queued
}

// measure returns this replica's status, without the conclusions from its table. It may block on the disk.
func (i *instance) measure() *Sample {
	r := i.replica
	s := &Sample{leaderSilence: time.Duration(i.leaderSilence.Load())}
	s.Member, _ = find(i.members(), func(m Member) bool { return m.Directory == r.DirectoryID() })

	ledTerm := r.terms.lastTerm()
	var isFollower bool
	isFollower, s.Term, s.Leader = i.view()
	hasSteppedDown := s.Leader == "" && s.Term != 0 && s.Term == ledTerm
	s.Eligible = isFollower && !r.terms.has(anyBlocker)
	s.Campaigning = s.Leader == "" && s.Term != 0 && s.Term == i.campaignTerm.Load()
	s.Resigned = hasSteppedDown || r.terms.has(anyBlocker&^blockerForbidden)
	s.DiskBlocked = r.terms.has(blockerDisk)

	switch contact := i.raft.LastContact(); {
	case r.terms.leads():
		s.LastContact = 0
	case contact.IsZero():
		s.LastContact = -1
	default:
		s.LastContact = max(0, time.Since(contact))
	}

	s.Last = i.raft.LastIndex()
	s.LastTerm, _ = r.termAt(s.Last)
	s.Work[stageSync] = stageWork{Usage: r.stores.WriteUsage(), Last: i.Synced(s.Last)}
	s.Work[stageApply] = stageWork{Usage: i.machine.meter.Read(), Last: i.applied()}
	s.Stored = r.reportStored(i)
	if r.cfg.Report != nil {
		s.Age, s.Report = r.cfg.Report()
	}

	s.Sent = time.Now()
	s.Arrived = s.Sent
	return s
}

// assess returns the table with a current sample of this replica, which includes the conclusions.
func (i *instance) assess() PeerTable {
	own := i.measure()
	table := i.table()
	table.Self.Samples = appendSample(table.Self.Samples, own, table.retention())

	own.Slow = table.isSlow()
	own.LeaderFailed = table.leaderFault() != faultNone
	own.Unresponsive = table.unresponsive()
	return table
}

// serveStatus takes the indexes that the caller knows, and returns this replica's status.
func (r *Replica) serveStatus(_ context.Context, _ Member, req []byte) ([]byte, error) {
	i := r.current.Load()
	if i == nil {
		return nil, ErrUnavailable
	}

	var stored []storedIndex
	if err := codec.Unmarshal(req, &stored); err != nil {
		return nil, fmt.Errorf("stored indexes: %w", err)
	}
	r.addrs.learnStored(stored)

	return codec.Marshal(&i.assess().Self.Latest().PeerStatus)
}

// statusRequest returns the request for methodStatus.
func (i *instance) statusRequest() []byte {
	stored := i.replica.reportStored(i)
	req, _ := codec.Marshal(&stored) // numbers and IDs always encode
	return req
}

// decodeStatus converts the response to a request that was sent at the given time.
func (r *Replica) decodeStatus(response Response, sent time.Time) (*Sample, error) {
	if response.Err != nil {
		return nil, response.Err
	}

	s := &Sample{Member: response.Member, Sent: sent, Arrived: time.Now()}
	if err := codec.Unmarshal(response.Data, &s.PeerStatus); err != nil {
		return nil, fmt.Errorf("status of %s: %w", response.Member.ID, err)
	}
	r.addrs.learnStored(s.Stored)
	return s, nil
}

// QueryStatus yields the current status of each of the members, in the order in which they respond, until ctx
// is done. This replica comes first if it is one of them. Use it if Peers is not recent enough.
func (r *Replica) QueryStatus(ctx context.Context, members []Member) iter.Seq[*Sample] {
	return func(yield func(*Sample) bool) {
		i := r.current.Load()
		if i == nil {
			return
		}

		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		sent := time.Now()
		responses := r.Broadcast(ctx, members, methodStatus, i.statusRequest())

		if hasMember(members, r.DirectoryID()) {
			if wantsMore := yield(i.assess().Self.Latest()); !wantsMore {
				return
			}
		}
		for response := range responses {
			s, err := r.decodeStatus(response, sent)
			if err != nil {
				continue
			}
			if wantsMore := yield(s); !wantsMore {
				return
			}
		}
	}
}

// exchangeStatus keeps the table current, and acts on it. It requests the status of every member twice per
// heartbeat timeout, with at most one request in flight for each.
func (i *instance) exchangeStatus() {
	r := i.replica
	var slowness probation
	for {
		for _, m := range i.peers.startPolls(i.otherMembers()) {
			r.Go(func() { i.poll(m) })
		}

		runQueueWait := measureRunQueue()
		table := i.assess()
		table.Self.Latest().runQueueWait = runQueueWait
		i.peers.recordOwn(table.Self.Samples)
		slowness.update(r, table)
		if table.Self.Latest().LeaderFailed {
			platform.Notify(i.leaderSuspected)
		}

		if !r.Sleep(pollInterval(r.cfg.Timeout)) {
			return
		}
	}
}

// poll requests a member's status for the table. It has no timeout, because a connection that makes no
// progress is closed, and a late response shows how slow the link is.
func (i *instance) poll(m Member) {
	r := i.replica
	sent := time.Now()
	data, err := r.Call(r.ctx, m, methodStatus, i.statusRequest())
	s, err := r.decodeStatus(Response{Member: m, Data: data, Err: err}, sent)
	i.peers.finishPoll(m, s, err, retentionFor(r.cfg.Timeout))

	if err == nil && s.Resigned {
		platform.Notify(i.leaderSuspected)
	}
}

// shareStored sends the stored indexes to each follower on the connection of the entries, while this replica
// leads. The connection of the polls can hang while a follower replicates, and that follower would then accept a
// rolled-back directory.
func (i *instance) shareStored() {
	r := i.replica
	var inFlight sync.Map // the directories that have yet to respond
	for r.Sleep(maintainInterval) {
		if !r.terms.leads() {
			continue
		}

		req := i.statusRequest()
		for _, m := range i.otherMembers() {
			_, isBusy := inFlight.LoadOrStore(m.Directory, nil)
			if isBusy {
				continue
			}
			r.Go(func() {
				defer inFlight.Delete(m.Directory)
				data, err := r.mux.CallWithAppends(r.ctx, m.Directory, methodStatus, req)
				_, _ = r.decodeStatus(Response{Member: m, Data: data, Err: err}, time.Time{}) // the polls report errors
			})
		}
	}
}
