package cli

import "github.com/stavedb/stave/cmd/internal/cli/command"

// These types have the fields of the JSON outputs that tests read. They are separate from the commands' own
// types, so that a renamed field fails a test.

// benchResult is the JSON output for one workload.
type benchResult struct {
	Operations int   `json:"operations"`
	Errors     int   `json:"errors"`
	P50US      int64 `json:"p50_us"`
	P99US      int64 `json:"p99_us"`
	MaxUS      int64 `json:"max_us"`
}

// buildVersion is the JSON output of 'stave version'.
type buildVersion struct {
	Version        string `json:"version"`
	Commit         string `json:"commit"`
	Date           string `json:"date"`
	Go             string `json:"go"`
	Platform       string `json:"platform"`
	FeatureLevel   uint32 `json:"feature_level"`
	SnapshotFormat uint8  `json:"snapshot_format"`
	ExportFormat   uint32 `json:"export_format"`
}

// debugIndex is the content of index.json in a debug archive.
type debugIndex struct {
	Nodes []debugNode `json:"nodes"`
}

// debugNode holds the diagnostics collected from one address.
type debugNode struct {
	Node    string   `json:"node"`
	Address string   `json:"address"`
	Files   []string `json:"files"`
	Missing []string `json:"missing"`
}

// healthProblem is one reason why a cluster is unhealthy. Node is empty if the problem concerns
// buckets or tablet servers rather than a node.
type healthProblem struct {
	Code    string `json:"code"`
	Node    string `json:"node"`
	Message string `json:"message"`
}

// healthReport is the JSON output of 'stave health'.
type healthReport struct {
	Healthy  bool            `json:"healthy"`
	Problems []healthProblem `json:"problems"`
	Advice   []healthProblem `json:"advice"`
}

// importSummary is the JSON output of 'stave import'.
type importSummary struct {
	Rows           int `json:"rows"`
	Batches        int `json:"batches"`
	ChangedBatches int `json:"changed_batches"`
}

// issuedToken is the JSON output of 'stave access token'.
type issuedToken struct {
	ID    string `json:"token_id"`
	Token string `json:"token"`
}

// listedBackup is one element of the JSON output of 'stave snapshot list'.
type listedBackup struct {
	Name string `json:"name"`
}

// recoveryReport is the JSON output of 'stave recover'.
type recoveryReport struct {
	Situation string `json:"situation"`
	Sources   []any  `json:"sources"`
	Source    string `json:"source"`
	AdoptFrom string `json:"adopt_from"`
	Restored  bool   `json:"restored"`
}

// restoreResult is the JSON output of 'stave snapshot restore'.
type restoreResult struct {
	Incarnation       command.Incarnation `json:"incarnation"`
	Revision          uint64              `json:"revision,string"`
	SourceIncarnation command.Incarnation `json:"source_incarnation"`
	SourceRevision    uint64              `json:"source_revision,string"`
	SessionGraceMs    int64               `json:"session_grace_ms,string"`
	ServerGraceMs     int64               `json:"server_grace_ms,string"`
}

// savedDirectory is the JSON output of 'stave snapshot save --data-dir'.
type savedDirectory struct {
	GroupID        string `json:"group_id"`
	LogTerm        uint64 `json:"log_term,string"`
	LogIndex       uint64 `json:"log_index,string"`
	CommittedIndex uint64 `json:"committed_index,string"`
}

// snapshotHeader is the JSON output of 'stave snapshot verify'.
type snapshotHeader struct {
	Incarnation command.Incarnation `json:"incarnation"`
	Revision    uint64              `json:"revision,string"`
	Rows        snapshotRows        `json:"rows"`
}

// snapshotRows holds the row counts of a snapshot file.
type snapshotRows struct {
	Databases uint64 `json:"databases,string"`
}

// savedState is the JSON output of a command that saves the state to a file.
type savedState struct {
	Incarnation command.Incarnation `json:"incarnation"`
	Revision    uint64              `json:"revision,string"`
}
