package consensus

import (
	"context"
	"log/slog"
	"time"

	"github.com/hashicorp/raft"

	"github.com/stavedb/stave/internal/base/tlscreds"
	"github.com/stavedb/stave/internal/consensus/raftlog"
	"github.com/stavedb/stave/internal/consensus/raftnet"
)

// Config configures a replica. Every field is required unless it is documented as optional.
type Config struct {
	// ID is the node ID, and Dir is the data directory.
	ID, Dir string
	// Listen is the address to listen on for peer traffic. Advertise is the address that other
	// nodes use to reach this node.
	Listen, Advertise string
	// MovedFrom is optional. It allows a directory that was last used at this address to start at another one.
	MovedFrom string
	// NewAddress is true if the operating system has just chosen the port, so no existing cluster
	// can be dialing this address.
	NewAddress bool
	// InitialCluster maps the IDs of the nodes that bootstrap the cluster to their Raft addresses.
	InitialCluster map[string]string
	// RequireExisting is optional. It keeps a new directory from creating a cluster without ApproveCreation.
	RequireExisting bool
	// Build is the feature level of this binary; see Replica.RequireBuild.
	Build uint32

	// Machine applies committed entries.
	Machine StateMachine
	// Lead is called for each term in which this replica is the leader. ctx is canceled no later
	// than the end of the term, and Lead must return promptly after that. Calls never overlap.
	Lead func(ctx context.Context, term uint64)
	// Handlers maps each method number to the handler for requests from other members; see
	// Replica.Broadcast. Methods 0xF0 and above are reserved for this package.
	Handlers map[uint8]Handler
	// Report is optional. It returns how old the owner's state is, and what else the owner wants to be in this
	// replica's PeerStatus. It must not block.
	Report func() (age time.Duration, report []byte)
	// ClusterID is optional. It returns the ID in the state, which a replica reports to Replica.FindRunning.
	ClusterID func() string
	// MayBeSuccessor is optional. It reports whether this cluster may have been created to replace
	// another one. If it returns true, the replica is never stopped for belonging to a duplicate
	// cluster.
	MayBeSuccessor func() bool
	// OnWait is optional. It reports progress while Open initializes a new directory. The "what"
	// argument describes what Open is waiting for. The peers argument is true if Open is waiting
	// only for other nodes to respond.
	OnWait func(what string, peers bool)
	// OnNewDirectory is optional. If the directory is new, the function is called before the
	// replica contacts the initial members.
	OnNewDirectory func()

	// Timeout is used for three Raft timeouts. A follower waits this long for a message from the
	// leader, and a candidate waits this long for votes. A leader steps down after it has been out
	// of contact with a quorum for this long.
	Timeout   time.Duration
	Snapshots SnapshotPolicy
	// Verify checks an entry's data each time the entry is read.
	Verify func([]byte) error
	// OnAppend is optional. It is called after each append to the log, and receives the number of
	// entries and the duration of the append.
	OnAppend func(entries int, took time.Duration)
	// Faults is optional. It injects disk faults.
	Faults  raftlog.Faults
	Network raftnet.Network
	// LookupHost, if set, resolves names for Network.
	LookupHost func(ctx context.Context, host string) ([]string, error)
	// TLS contains this node's credentials. If it is nil, TLS is disabled.
	TLS    *tlscreds.Credentials
	Logger *slog.Logger
}

// SnapshotPolicy specifies when a replica takes a snapshot. The replica retains all log entries
// after its second most recent snapshot.
type SnapshotPolicy struct {
	// Threshold is the total weight of applied entries that triggers a snapshot, counted from the
	// last snapshot. The replica checks the total every Interval.
	Threshold uint64
	// Bytes is a second trigger, which limits the disk space that the log uses. A snapshot is taken
	// when the total size of the entries applied since the last snapshot reaches both Bytes and the
	// size of that snapshot. The default is 64 MiB. See also fitLogLimit.
	Bytes    uint64
	Interval time.Duration
	// Weigh returns the weight of an entry. If it is nil, every entry has weight 1.
	Weigh func(entry []byte) uint64
	// Work, if set, replaces Weigh and Threshold. It returns the total weight of everything that
	// the state machine has applied, and the threshold for its current state.
	Work func() (total, threshold uint64)
}

// StateMachine applies the entries of the log.
type StateMachine interface {
	raft.BatchingFSM
	// Close unblocks all pending calls, including calls to ApplyBatch.
	Close()
}

// Handler serves a request from another member and takes ownership of req. If it returns an error,
// the caller receives only the error message.
type Handler func(ctx context.Context, from Member, req []byte) ([]byte, error)

// Member is a node in the latest Raft configuration.
type Member struct {
	ID string
	// Directory is the ID of the node's data directory. Votes are counted by directory ID.
	Directory string
	Voter     bool
}
