package consensus

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"github.com/hashicorp/raft"

	"github.com/stavedb/stave/internal/base/healthcode"
)

// Status is a replica's local view of itself and its cluster.
type Status struct {
	// Role is "leader", "follower", "candidate", "waiting" (before Raft has started) or "stopped".
	Role   string
	Leader string // node ID, or empty if unknown
	Term   uint64 // 0 while Raft is not running
	// Commit is the highest index known to be committed. Last is the last index in the log.
	Commit, Last uint64
	// Applied is the last index that the state machine has received.
	Applied uint64
	// LastContact is when the replica last received a message from the leader. It is zero if the
	// replica is the leader or has never received such a message.
	LastContact time.Time
	// SnapshotsInstalled is the number of snapshots received from a leader since the replica
	// started.
	SnapshotsInstalled int64
	Members            []Member
	// DiskBlocked is true while the disk is not accepting writes, which prevents this replica from
	// being leader.
	DiskBlocked bool
	// CommitStalled is true, and StalledFollowers is not 0, only on a leader whose replication makes no progress.
	CommitStalled    bool
	StalledFollowers int
}

// Status returns the replica's status. It never blocks on a disk or a peer.
func (r *Replica) Status() Status {
	s := Status{Role: "waiting", DiskBlocked: r.terms.has(blockerDisk)}
	i := r.current.Load()
	if i != nil {
		s.Leader = r.Leader()
		s.Term = i.raft.CurrentTerm()
		s.Members = i.members()
		s.Applied = i.raft.AppliedIndex()
		s.Commit = i.raft.CommitIndex()
		s.Last = r.lastIndex()
		s.SnapshotsInstalled = r.installs.Load()
		if stalls := i.stalls.Load(); stalls != nil {
			s.CommitStalled = stalls.commit != ""
			s.StalledFollowers = len(stalls.followers)
		}

		switch {
		case r.terms.leads():
			s.Role = "leader"
		case i.raft.State() == raft.Candidate:
			s.Role = "candidate"
		default:
			s.Role = "follower"
		}

		if s.Role != "leader" {
			s.LastContact = i.raft.LastContact()
		}
	}
	if r.Err() != nil {
		s.Role = "stopped"
	}
	return s
}

// Condition is a health problem, with a message for the operator.
type Condition struct {
	// Code is defined by package healthcode. Several conditions can have the same code.
	Code, Message string
	// Subject is the ID of the member that has the problem, unless that is the one that reports it.
	Subject string
}

// Conditions returns the current health problems.
func (r *Replica) Conditions() []Condition {
	var out []Condition
	add := func(code, format string, args ...any) {
		out = append(out, Condition{Code: code, Message: fmt.Sprintf(format, args...)})
	}
	i := r.current.Load()
	if i == nil {
		return nil
	}

	if f := r.stores.Fault(); f != nil {
		code := healthcode.DiskStalled
		if f.Err != nil {
			code = healthcode.NoSpace
		}
		add(code, "writes are blocked: %s", f)
	}
	if why := r.Isolated(); why.Code != "" {
		out = append(out, why)
	}

	if stalls := i.stalls.Load(); stalls != nil {
		if stalls.commit != "" {
			add(healthcode.SlowNode, "%s", stalls.commit)
		}
		out = append(out, stalls.followers...)
	}
	if r.terms.has(blockerSlow) {
		add(healthcode.SlowNode, "node %s stepped down as leader because it was much slower than its followers, "+
			"and does not lead until it keeps up; check its disk and CPU", r.cfg.ID)
	}

	// Only the leader's links all carry the same load. A follower could not tell which end of its link is at fault.
	if slow := i.table().describeSlowLinks(); slow != "" && r.terms.leads() {
		add(healthcode.SlowNode, "%s", slow)
	}
	if other := r.rival.Load(); other != nil && time.Now().Before(other.until) {
		out = append(out, other.condition)
	}
	if err := r.names.Problem(); err != nil {
		add(healthcode.DNS, "%s; the last known addresses are used, so a member that moves is found late", err)
	}

	if ignored := r.ignoredMembers(); ignored != "" {
		add(healthcode.Config, "%s", ignored)
	}

	if err := cmp.Or(r.dir.writeErr.Load(), r.addrs.writeErr.Load()); err != nil {
		add(healthcode.DataDirectory, "%s; a rolled-back directory or an older build may go undetected. "+
			"Check the directory's space and permissions", *err)
	}
	if err := r.addrs.readErr; err != nil {
		add(healthcode.DataDirectory, "%s was unreadable (%s), so this node cannot detect an earlier rollback of a peer. "+
			"Check the disk, then restart the node", addressBookFile, err)
	}

	if err := r.stores.Repaired(); err != nil {
		add(healthcode.DataDirectory, "a copy of the stable store was corrupt (%s), and was repaired from the other one. "+
			"Check the disk, then restart the node", err)
	}

	for _, path := range r.snaps.ListQuarantined() {
		add(healthcode.DataDirectory,
			"%s is a corrupt snapshot and was quarantined; "+
				"the node recovered from an older snapshot and its log. Check the disk, then delete that directory", path)
	}

	if what := r.snaps.Broken(); what != "" {
		add(healthcode.DataDirectory, "%s", what)
	}
	if err := r.snaps.WriteError(); err != nil {
		add(healthcode.TaskFailed,
			"failed to write the last snapshot (%s); the log will keep growing until a snapshot succeeds", err)
	}
	return out
}

// describeSlowLinks names the members that respond slowly, or returns "". If most members respond slowly or with
// varying delays, it names this replica.
func (t PeerTable) describeSlowLinks() string {
	var slow []string
	affected := 0
	for _, p := range t.Others {
		isSlow := t.isSlowToRespond(p)
		if isSlow {
			slow = append(slow, p.ID)
		}

		isDelayed := p.Latest() != nil && !t.isPrompt(p)
		if isSlow || isDelayed {
			affected++
		}
	}
	if len(slow) == 0 {
		return ""
	}

	ids := strings.Join(slow, ", ")
	advice := "check the network and CPU of " + ids
	if affected > max(1, len(t.Others)/2) {
		advice = "run 'stave cluster transfer', and check the network and CPU of " + t.Self.ID
	}
	return fmt.Sprintf("round trips from %s to %s take over %s; %s", t.Self.ID, ids, probeTimeout, advice)
}
