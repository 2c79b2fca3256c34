// Package cutover decides the steps of a migration from ZooKeeper. It has no I/O: package zkmigrate observes the
// situation and executes the steps, and the nodes read the record to report a source that has returned.
//
//	           +--> fencing ---+
//	mirroring -+               +--> stopped --> serving --> decommissioned
//	    |      +--> blocking --+
//	    v
//	 aborted
//
// An abort follows the arrows backward, one at a time, and is possible until a client has written to Stave. A phase is
// recorded before the side effects that it allows.
package cutover

import (
	"encoding/json"
	"time"
)

// Phase is how far a migration has come.
type Phase string

const (
	// PhaseNone means that there is no migration from this ensemble.
	PhaseNone Phase = ""
	// PhaseMirroring means that ZooKeeper is untouched, and that Stave's copy may be incomplete.
	PhaseMirroring Phase = "mirroring"
	// PhaseFencing means that ZooKeeper may be fenced, in which case it has no leader unless a command votes.
	PhaseFencing Phase = "fencing"
	// PhaseBlocking means that the operator has been told to block ZooKeeper's clients.
	PhaseBlocking Phase = "blocking"
	// PhaseStopped means that Stave had every transaction when ZooKeeper was last seen. Its ports are still closed.
	PhaseStopped Phase = "stopped"
	// PhaseServing means that Stave serves, and that ZooKeeper's processes may still be running.
	PhaseServing Phase = "serving"
	// PhaseDecommissioned means that Stave serves, and that every ZooKeeper server has been found stopped.
	PhaseDecommissioned Phase = "decommissioned"
	// PhaseAborted means that Stave is empty. Its ports stay closed, because clients may have learned their addresses.
	PhaseAborted Phase = "aborted"
)

// IsInterrupted reports whether neither system may be serving.
func (p Phase) IsInterrupted() bool {
	return p == PhaseFencing || p == PhaseBlocking || p == PhaseStopped
}

// IsFinished reports whether Stave serves.
func (p Phase) IsFinished() bool { return p == PhaseServing || p == PhaseDecommissioned }

// Record is what a migration stores in Stave, so that a later command can continue when ZooKeeper no longer serves.
type Record struct {
	Phase Phase `json:"phase,omitempty"`
	// From has the addresses that ZooKeeper's clients use. It is empty after an import of files, or a copy.
	From []string `json:"from,omitempty"`
	// Config is ZooKeeper's configuration, in which a wildcard address stands for Host.
	Config string `json:"config,omitempty"`
	Host   string `json:"host,omitempty"`
	// QuorumAddrs has the address on which each voter listens while it is the leader.
	QuorumAddrs []string `json:"quorum_addrs,omitempty"`
	// Manual is the reason why the operator must stop ZooKeeper. It is empty if a fence can.
	Manual string `json:"manual,omitempty"`
	// History identifies ZooKeeper's data at the start of the cut-over.
	History History `json:"history,omitzero"`
	// StoppedDigest is the digest of Stave's copy in PhaseStopped. It outlasts that phase, unless the copy was found to
	// lack transactions.
	StoppedDigest uint64 `json:"stopped_digest,omitempty"`
	// ServeTime is when PhaseServing started, and Sessions is the number of sessions at that time.
	ServeTime time.Time `json:"serve_time,omitzero"`
	Sessions  uint64    `json:"sessions,omitempty"`
	// UsedCredentials is set if the command that started the cut-over has authenticated to ZooKeeper.
	UsedCredentials bool `json:"used_credentials,omitempty"`
	// ImportDigest is the digest of the tree that an import or a copy has written, by which it recognizes a repetition.
	ImportDigest uint64 `json:"import_digest,omitempty"`
	// DecommissionTime is when PhaseDecommissioned started.
	DecommissionTime time.Time `json:"decommission_time,omitzero"`
}

// History is what every later state of an ensemble must show, unless the ensemble has lost data. A higher zxid is not
// enough, because elections raise that of an emptied ensemble too.
type History struct {
	// LastChange is the zxid of the last change, and LastPath is the znode that has recorded it.
	LastChange int64  `json:"last_change,omitempty"`
	LastPath   string `json:"last_path,omitempty"`
	// LastCreateTime is the latest creation time of a persistent znode, in Unix milliseconds, or 0 if there is none.
	LastCreateTime int64 `json:"last_create_time,omitempty"`
}

// Decode parses the result of Encode. Any other text is the zero Record, because other importers have other formats.
func Decode(text string) Record {
	var r Record
	if err := json.Unmarshal([]byte(text), &r); err != nil {
		return Record{}
	}
	return r
}

// Encode returns the text to store.
func (r Record) Encode() string {
	text, _ := json.Marshal(r) // it has no value that can fail
	return string(text)
}

// StoppingPhase returns the phase in which this ensemble is taken out of service.
func (r Record) StoppingPhase() Phase {
	if r.Manual != "" {
		return PhaseBlocking
	}
	return PhaseFencing
}
