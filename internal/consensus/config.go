package consensus

import (
	"context"
	"log/slog"
	"time"

	"github.com/hashicorp/raft"

	"github.com/stavedb/stave/certs"
	"github.com/stavedb/stave/internal/consensus/raftlog"
	"github.com/stavedb/stave/internal/consensus/raftnet"
)

// Config identifies a replica and describes its environment. Every field is required unless
// its comment says otherwise.
type Config struct {
	// ID is the node id, Dir its data directory.
	ID, Dir string
	// Listen is the address of the raft port, Advertise the address at which other nodes
	// reach it.
	Listen, Advertise string
	// NewAddress, if set, indicates that the system has just chosen the port, so that no existing
	// cluster can dial it.
	NewAddress bool
	// InitialCluster maps the ids of the nodes that begin the cluster to their raft
	// addresses.
	InitialCluster map[string]string
	// Build is the feature level of this binary, see Replica.RequireBuild.
	Build uint32

	// Machine gets the committed entries. See StateMachine.
	Machine StateMachine
	// Lead is called for each term that this replica leads in. ctx ends with the term
	// at the latest; Lead must return soon after. Calls never overlap.
	Lead func(ctx context.Context, term uint64)
	// Handlers serve requests of other members by method, see Replica.Ask. Methods
	// from 0xF0 belong to this package.
	Handlers map[uint8]Handler
	// MayBeSuccessor, if set, reports whether this cluster may have been created to replace
	// another one. It is then never stopped as a duplicate.
	MayBeSuccessor func() bool
	// OnWait, if set, is called with what Open waits for with a new directory. peers is
	// true if Open waits only for other nodes to answer.
	OnWait func(what string, peers bool)
	// OnNewDirectory, if set, is called before a new directory contacts the initial members.
	OnNewDirectory func()

	// Timeout is how long a follower waits for the leader and a candidate for votes, and
	// how long a leader keeps its leadership without hearing from a majority.
	Timeout   time.Duration
	Snapshots SnapshotPolicy
	// Verify checks the bytes of an entry each time it is read.
	Verify func([]byte) error
	// OnAppend, if set, is called after each append to the log with the number of entries
	// and the duration.
	OnAppend func(entries int, took time.Duration)
	// Faults injects faults of the disk; nil: none.
	Faults  raftlog.Faults
	Network raftnet.Network
	// TLS is the certificate of this node; nil: connections are not protected.
	TLS    *certs.Credentials
	Logger *slog.Logger
}

// SnapshotPolicy says when a replica takes a snapshot. The log is kept back to the older
// one of the last two snapshots.
type SnapshotPolicy struct {
	// Threshold is the total weight of the entries applied since the last snapshot at which
	// the next one is due. It is checked at each Interval.
	Threshold uint64
	// Bytes is the total size of these entries at which a snapshot is also due, if they are
	// larger than the last snapshot: they stay on the disk until the next one. 0: 64 MiB.
	Bytes    uint64
	Interval time.Duration
	// Weigh returns the weight of an entry; nil: each has weight 1.
	Weigh func(entry []byte) uint64
}

// StateMachine applies the entries of the log.
type StateMachine interface {
	raft.BatchingFSM
	// Close ends all blocked calls of the machine, including those of ApplyBatch.
	Close()
}

// Handler serves one request of another member and owns req. An error reaches the
// caller as text.
type Handler func(ctx context.Context, from Member, req []byte) ([]byte, error)

// Member is a node of raft's latest configuration.
type Member struct {
	ID string
	// Directory is the id of the data directory that votes for the node, or will when the
	// node is a voter.
	Directory string
	Voter     bool
}
