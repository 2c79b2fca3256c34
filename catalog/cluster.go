package catalog

// Limits bound what commands may create. A zero field means: not set here.
type Limits struct {
	// Buckets per table that is not partitioned, or per partition.
	Buckets uint32
	// Partitions per table.
	Partitions uint32
	// Replicas of buckets created by one command.
	Replicas uint32
	// Bytes is the quota of the cluster or of one database; see State.Quota. A command must fit
	// into both.
	Bytes uint64
}

// DefaultLimits apply where neither the cluster nor the database sets a limit;
// MaxLimits are the highest that SetLimits accepts.
var (
	DefaultLimits = Limits{Buckets: 4096, Partitions: 100_000, Replicas: 65_536}
	MaxLimits     = Limits{Buckets: 65_536, Partitions: 10_000_000, Replicas: 1_048_576, Bytes: 1 << 40}
)

// MemberSettings say when the leader removes a voter that does not answer.
type MemberSettings struct {
	// Voters is how many other voters must answer; 0: none is removed.
	Voters uint32
	// RemoveAfter is how long the voter must not have answered; 0: DefaultRemoveAfter.
	RemoveAfter Millis
}

// Bounds of MemberSettings.
const (
	maxVoters                 = 15
	DefaultRemoveAfter Millis = 600_000
	MinRemoveAfter     Millis = 10_000
	maxRemoveAfter     Millis = 30 * 86_400_000
)

// Fixed bounds of the generic and client groups.
const (
	// ClientWindow is how far a sequence may be ahead of the watermark.
	ClientWindow = 4096
	// MaxClients is the number of client records kept.
	MaxClients = 10_000
	// ClientTTL is how long on the lease clock a client lives without a command or a
	// renewal, unless it asked for less, down to MinClientTTL.
	ClientTTL    Millis = 3_600_000
	MinClientTTL Millis = 1_000
	// MaxSessions bounds the clients that hold session keys, so that at least half of
	// MaxClients is left for other clients. maxSessionKeys bounds the keys of one
	// session: one command deletes them all, and maxTxn is how many a transaction may
	// delete.
	MaxSessions    = MaxClients / 2
	maxSessionKeys = maxTxn
	// maxHistory is how many layout history entries a table keeps before entries
	// without partitions are dropped.
	maxHistory = 1024
	// MaxKeyBytes and MaxValueBytes bound a key and a value of the generic group.
	MaxKeyBytes   = 1024
	MaxValueBytes = 512 << 10
	// maxTxn bounds the compares and the operations of one TxnKV, each.
	maxTxn = 128
	// maxAllocate bounds the ids of one AllocateIDs.
	maxAllocate = 1 << 32
)

// Member is what a node last announced about itself.
type Member struct {
	// NodeID is its raft id.
	NodeID      string
	DirectoryID string
	RaftAddr    string
	APIAddr     string
	HTTPAddr    string
	// Level is the highest feature level its binary supports.
	Level FeatureLevel
	// Build is a readable version.
	Build string
	// Quota is the quota in bytes that fits the node; 0 for a non-voter. See State.Quota.
	Quota    uint64
	Revision Revision
	hashed
}

// Cluster is the one row of cluster-wide state.
type Cluster struct {
	// ID is set by the first ActivateIncarnation.
	ID          string
	Incarnation Incarnation
	// Term is the last raft term that a NewTerm announced; 0 after a restore.
	Term uint64
	// Coordinator is the epoch of that term's leader.
	Coordinator CoordinatorEpoch
	// Leader is the node id that announced Term.
	Leader  string
	Level   FeatureLevel
	Limits  Limits
	Members MemberSettings
	Clocks
	// Counters: the next id of each kind. They never fall.
	NextTable     TableID
	NextPartition PartitionID
	NextClient    ClientID
	// CounterFloor is the first ID of a new named counter, and EpochFloor the first leader and
	// bucket epoch of a newly placed bucket. Both are 0 until a restore raises them: the counter
	// or placement may have been created, and lost, after the snapshot.
	CounterFloor uint64
	EpochFloor   int32
	// SessionGrace delays session keys after a restore; ServerGrace delays tablet server registrations.
	SessionGrace, ServerGrace Grace
}

// ImportID names one import: the source's incarnation and revision.
type ImportID struct {
	Incarnation Incarnation
	Revision    Revision
}

// Client is the record of one registered client. It is also a session: keys may be bound
// to it, and the command that deletes the record deletes them too.
type Client struct {
	ID ClientID
	// Watermark: every sequence at or below it was acknowledged by the client.
	Watermark uint64
	// Active is the lease clock at the last command or renewal, ActiveAt its revision.
	Active   Millis
	ActiveAt Revision
	// Name is the name that the client registered with.
	Name string
	// TTL is how long on the lease clock the client lives without a command or renewal.
	TTL Millis
	// Owner is the principal that registered the client; empty without certificates.
	Owner string
	// results are the stored results above the watermark.
	results tree[uint64, *storedResult]
	gen     uint64 // of the transaction that owns the record and may change it in place
	hashed         // without the results, which are hashed one by one
}

// storedResult is a result with its hash, so that dropping it costs no second
// hashing. It is immutable.
type storedResult struct {
	Result
	hash uint64
}

// KeyValue is one row of the generic group.
type KeyValue struct {
	Key   string
	Value []byte
	// Version is 1 at creation and + 1 per change; 0 names an absent key.
	Version uint64
	// CreatedAt and Revision are the revisions of creation and last change.
	CreatedAt, Revision Revision
	Wall                Millis
	// Session is the client whose end deletes the key; 0: the key stays until it is
	// deleted.
	Session ClientID
	hashed
}

// Counter is a named id allocator; Next is the first id not yet given out.
type Counter struct {
	Name     string
	Next     uint64
	Revision Revision
	hashed
}

// Import is a running import.
type Import struct {
	ID ImportID
	// Rows is how many rows were imported, so that a rerun resumes there.
	Rows uint64
	// BaseTable and BasePartition are the id counters when the import began: ids below
	// them were used by this cluster and cannot be imported.
	BaseTable     TableID
	BasePartition PartitionID
	Tables        []TableID // tables that the import created and has not finished
	Revision      Revision
	hashed
}

// String returns "number-random@revision".
func (i ImportID) String() string { return i.Incarnation.String() + "@" + utoa(uint64(i.Revision)) }

const (
	// MaxClockStep is by how much the wall clock may move, between two commands, more or
	// less than the lease clock. A wider step counts as a clock that was set.
	MaxClockStep Millis = 600_000
	// AgeHold is how long, on the lease clock, nothing is deleted by age after a clock
	// was set or a restore. An operator has that long to correct a wrong clock before
	// data is deleted because of it.
	AgeHold Millis = 6 * 3_600_000
)

// Clocks are the two times of a cluster.
type Clocks struct {
	// Lease is the lease clock: it advances only while a leader leads, and never falls.
	Lease Millis
	// Wall is the wall clock of the leaders. It goes back only in a step wider than
	// MaxClockStep, when a wrong clock is corrected.
	Wall Millis
	// HeldUntil is the lease clock before which nothing is deleted by age.
	// Invariant: HeldUntil <= Lease + AgeHold.
	HeldUntil Millis
}

// After returns the clocks after a command with an envelope. An envelope without wall
// time leaves the wall clock as it is.
func (c Clocks) After(env Envelope) Clocks {
	lease := max(c.Lease, env.Lease)
	if env.Wall > 0 {
		step := env.Wall - c.Wall - (lease - c.Lease)
		if c.Wall > 0 && (step > MaxClockStep || step < -MaxClockStep) {
			c.Wall, c.HeldUntil = env.Wall, lease+AgeHold
		}
		c.Wall = max(c.Wall, env.Wall)
	}
	c.Lease = lease
	return c
}

// Held returns how much longer, on the lease clock, nothing may be deleted by age; 0 if
// deletion is allowed.
func (c Clocks) Held() Millis { return max(0, c.HeldUntil-c.Lease) }
