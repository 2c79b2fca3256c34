package api

// Database is the JSON of a database.
type Database struct {
	Name       string     `json:"name"`
	Comment    string     `json:"comment"`
	Properties Properties `json:"properties"`
	Limits     Limits     `json:"limits"`
	CreatedMS  int64      `json:"created_ms"`
	ModifiedMS int64      `json:"modified_ms"`
	Revision   uint64     `json:"revision"`
}

// Limits is the JSON of limits; 0 means not set here.
type Limits struct {
	Buckets    uint32 `json:"buckets"`
	Partitions uint32 `json:"partitions"`
	Replicas   uint32 `json:"replicas"`
	Bytes      uint64 `json:"bytes,omitempty"`
}

// Usage is the JSON representation of the size of the state or of one database.
type Usage struct {
	Database   string `json:"database,omitempty"`
	UsedBytes  uint64 `json:"used_bytes"`
	QuotaBytes uint64 `json:"quota_bytes"`
}

// Settings is the JSON of the settings for removing a voter that does not answer: it is never
// removed if voters is 0.
type Settings struct {
	Voters        uint32 `json:"voters"`
	RemoveAfterMS int64  `json:"remove_after_ms"`
}

// Column is the JSON of a column.
type Column struct {
	ID      uint32 `json:"id"`
	Name    string `json:"name"`
	Type    string `json:"type"`
	Comment string `json:"comment"`
}

// LayoutStep is the JSON of a step of a table's layout history.
type LayoutStep struct {
	Epoch    uint64 `json:"epoch"`
	Count    int32  `json:"count"`
	Revision uint64 `json:"revision"`
	WallMS   int64  `json:"wall_ms"`
}

// Table is the JSON of a table with its current columns.
type Table struct {
	Database    string `json:"database"`
	Name        string `json:"name"`
	TableID     uint64 `json:"table_id"`
	BucketCount int32  `json:"bucket_count"`
	LayoutEpoch uint64 `json:"layout_epoch"`
	// LegacyCount is absent until a rescale set it.
	LegacyCount *int32 `json:"legacy_count,omitempty"`
	// History is never empty for a table as stored; absent if the response leaves it out.
	History           []LayoutStep `json:"history,omitempty"`
	SchemaID          uint32       `json:"schema_id"`
	Columns           []Column     `json:"columns"`
	PrimaryKey        []string     `json:"primary_key"`
	BucketKeys        []string     `json:"bucket_keys"`
	PartitionKeys     []string     `json:"partition_keys"`
	ReplicationFactor int32        `json:"replication_factor"`
	Comment           string       `json:"comment"`
	Properties        Properties   `json:"properties"`
	CustomProperties  Properties   `json:"custom_properties"`
	Importing         bool         `json:"importing"`
	CreatedMS         int64        `json:"created_ms"`
	ModifiedMS        int64        `json:"modified_ms"`
	// Assignment is absent for a partitioned table and empty while unassigned.
	Assignment *[]Bucket `json:"assignment,omitempty"`
	Revision   uint64    `json:"revision"`
}

// Bucket is the JSON of one bucket of an assignment.
type Bucket struct {
	Bucket   int32   `json:"bucket"`
	Replicas []int32 `json:"replicas"`
	// Leader is null while the bucket has no leader.
	Leader      *int32  `json:"leader"`
	LeaderEpoch int32   `json:"leader_epoch"`
	ISR         []int32 `json:"isr"`
}

// Partition is the JSON of a partition.
type Partition struct {
	Name string `json:"name"`
	// Spec is absent if the table was not available.
	Spec        *Properties `json:"spec,omitempty"`
	PartitionID uint64      `json:"partition_id"`
	TableID     uint64      `json:"table_id"`
	// BucketCount is the effective count, absent where it is unknown.
	BucketCount *int32 `json:"bucket_count,omitempty"`
	Legacy      bool   `json:"legacy"`
	// LayoutEpoch is absent for a legacy partition: it was never recorded.
	LayoutEpoch *uint64  `json:"layout_epoch,omitempty"`
	Assignment  []Bucket `json:"assignment"`
	CreatedMS   int64    `json:"created_ms"`
	Revision    uint64   `json:"revision"`
}

// PartitionList is the JSON of a table's partitions, from one state.
type PartitionList struct {
	Incarnation IncarnationText `json:"incarnation"`
	Revision    uint64          `json:"revision"`
	Table       Table           `json:"table"`
	Partitions  []Partition     `json:"partitions"`
}

// Server is the JSON of a tablet server.
type Server struct {
	ServerID     int32    `json:"server_id"`
	Incarnation  uint64   `json:"incarnation"`
	DirectoryID  string   `json:"directory_id"`
	Listeners    []string `json:"listeners"`
	Rack         string   `json:"rack"`
	TTLMS        int64    `json:"ttl_ms"`
	Live         bool     `json:"live"`
	ShuttingDown bool     `json:"shutting_down"`
	// Tag is none, permanent_offline or temporary_offline.
	Tag          string `json:"tag"`
	RegisteredMS int64  `json:"registered_ms"`
	// Owner is the principal that registered it; empty without certificates.
	Owner    string `json:"owner"`
	Revision uint64 `json:"revision"`
}

// KV is the JSON of a key. Exactly one of Value and ValueBase64 is present: ValueBase64
// if the value is not valid UTF-8. A list of keys only has neither.
type KV struct {
	Key         string  `json:"key"`
	Value       *string `json:"value,omitempty"`
	ValueBase64 *string `json:"value_base64,omitempty"`
	Version     uint64  `json:"version"`
	// Session is the client whose end deletes the key, if there is one.
	Session    uint64 `json:"session,omitempty"`
	ModifiedMS int64  `json:"modified_ms"`
	// CreatedRevision is the fencing token of a lock.
	CreatedRevision uint64 `json:"created_revision"`
	Revision        uint64 `json:"revision"`
}

// Result is the JSON of a write that returns no object.
type Result struct {
	Incarnation IncarnationText `json:"incarnation"`
	Revision    uint64          `json:"revision"`
}

// Member is the JSON of a node of the cluster.
type Member struct {
	ID string `json:"id"`
	// Role is voter, non_voter or unknown.
	Role         string `json:"role"`
	Leader       bool   `json:"leader"`
	RaftAddr     string `json:"raft_addr"`
	APIAddr      string `json:"api_addr"`
	HTTPAddr     string `json:"http_addr"`
	DirectoryID  string `json:"directory_id"`
	FeatureLevel uint32 `json:"feature_level"`
	Build        string `json:"build"`
	// The following fields are absent if the responding node does not know them.
	Reachable       *bool   `json:"reachable,omitempty"`
	AppliedRevision *uint64 `json:"applied_revision,omitempty"`
	LastContactMS   *uint64 `json:"last_contact_ms,omitempty"`
	LogTerm         *uint64 `json:"log_term,omitempty"`
	LogIndex        *uint64 `json:"log_index,omitempty"`
	// Conditions are the conditions of this member, absent if there are none.
	Conditions []string `json:"conditions,omitempty"`
}

// ClusterStatus is the JSON of the cluster as one node sees it.
type ClusterStatus struct {
	ClusterID        string          `json:"cluster_id"`
	Incarnation      IncarnationText `json:"incarnation"`
	Revision         uint64          `json:"revision"`
	NodeID           string          `json:"node_id"`
	Leader           string          `json:"leader"`
	Term             uint64          `json:"term"`
	CoordinatorEpoch int64           `json:"coordinator_epoch"`
	FeatureLevel     uint32          `json:"feature_level"`
	CommitIndex      uint64          `json:"commit_index"`
	AppliedIndex     uint64          `json:"applied_index"`
	// AgeMS is present for a stale read.
	AgeMS         *uint64  `json:"age_ms,omitempty"`
	Members       []Member `json:"members"`
	Limits        Limits   `json:"limits"`
	Counts        Counts   `json:"counts"`
	Settings      Settings `json:"settings"`
	Usage         Usage    `json:"usage"`
	DatabaseUsage []Usage  `json:"database_usage"`
	// Conditions are the conditions of the responding node.
	Conditions []string `json:"conditions"`
	// Next lists the changes of members that the leader will make automatically, or the reasons
	// why it does not.
	Next []string `json:"next"`
	// Changed is present after a change of members or of the leader: false if nothing
	// had to be changed.
	Changed *bool `json:"changed,omitempty"`
}

// Counts is the JSON of the numbers of rows.
type Counts struct {
	Databases  uint64 `json:"databases"`
	Tables     uint64 `json:"tables"`
	Partitions uint64 `json:"partitions"`
	Servers    uint64 `json:"servers"`
	Clients    uint64 `json:"clients"`
	Keys       uint64 `json:"keys"`
	Unassigned uint64 `json:"unassigned"`
}

// Event is the JSON of everything one command changed.
type Event struct {
	Revision uint64   `json:"revision"`
	Command  string   `json:"command"`
	WallMS   int64    `json:"wall_ms"`
	Actor    string   `json:"actor"`
	Changes  []Change `json:"changes"`
}

// Change is the JSON of one changed row. Before and After are the JSON of the row's
// kind, absent if there is no such row or it was not requested.
type Change struct {
	// Type is created, updated or deleted; Kind is the kind of the row.
	Type   string `json:"type"`
	Kind   string `json:"kind"`
	Before any    `json:"before,omitempty"`
	After  any    `json:"after,omitempty"`
}

// Error is the JSON of an error.
type Error struct {
	Error ErrorBody `json:"error"`
}

// ErrorBody has the code, as TABLE_NOT_EXIST or USAGE, a sentence, and the numbers that
// programs need. The numbers are strings, like all 64-bit numbers over HTTP.
type ErrorBody struct {
	Code    string `json:"code"`
	Message string `json:"message"`
	// Current is the version or epoch found, with VERSION_CONFLICT.
	Current uint64 `json:"current,omitempty,string"`
	// Limit is the allowed value, Size the requested value, with TOO_LARGE and others.
	Limit uint64 `json:"limit,omitempty,string"`
	Size  uint64 `json:"size,omitempty,string"`
	// Oldest is the first revision that a watch can start after, with COMPACTED.
	Oldest *uint64 `json:"oldest,omitempty,string"`
}
