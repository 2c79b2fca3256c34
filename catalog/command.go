//nolint:revive // the Kind methods are documented on the interface
package catalog

import (
	"reflect"
	"strconv"

	"github.com/stavedb/stave/internal/codec"
)

// Kind identifies a command type in the log. Each group of commands has a block of 16 values. The
// values are part of the log format: only append new values, and never reuse one.
type Kind uint8

// Cluster commands.
const (
	KindNewTerm Kind = 0x10 + iota
	KindActivateIncarnation
	KindSetLimits
	KindSetFeatureLevel
	KindChecksum
	KindAnnounceMember
	KindForgetMember
	KindBeginRestore
	KindRestorePart
	KindCommitRestore
	KindAbortRestore
	KindSetMemberSettings
)

// Database, table and partition commands.
const (
	KindCreateDatabase Kind = 0x20 + iota
	KindAlterDatabase
	KindDropDatabase
	KindCreateTable
	KindAlterTable
	KindRescaleTable
	KindDropTable
	KindCreatePartitions
	KindDropPartitions
	KindImportBatch
)

// Tablet server and placement commands.
const (
	KindRegisterServer Kind = 0x30 + iota
	KindRenewLeases
	KindExpireServers
	KindUnregisterServer
	KindTagServer
	KindAssignPending
	KindAdjustISR
	KindElectLeaders
	KindReassign
	KindStartRebalance
	KindStepRebalance
	KindCancelRebalance
	KindAckDeletion
	KindPurgeDropped
	KindStepFailover
	KindReportLogs
)

// Client commands.
const (
	KindRegisterClient Kind = 0x40 + iota
	KindExpireClients
	KindUnregisterClient
	KindCancelWrite
)

// Key-value and counter commands.
const (
	KindPutKV Kind = 0x50 + iota
	KindDeleteKV
	KindTxnKV
	KindAllocateIDs
)

// Remote storage commands.
const (
	KindCommitSnapshots Kind = 0x60 + iota
	KindCommitLakeSnapshot
)

// Access control commands.
const (
	KindGrant Kind = 0x70 + iota
	KindRevoke
	KindAddToken
)

// Znode commands.
const (
	KindAttachSession Kind = 0x80 + iota
	KindWriteZnodes
	KindWriteZnodesPart
	KindExpireZnodes
	KindImportZnodes
)

// Command is a change to the state. Every command is a struct type that this package defines, and
// is passed by value. A command and its slices must not be modified after it is submitted.
type Command interface {
	// Kind returns the kind of the command.
	Kind() Kind
}

// Envelope is the metadata that the proposer adds to a command. It is replicated with the command.
type Envelope struct {
	// Client and Sequence identify the command for exactly-once execution. If Client is 0, the
	// command is not deduplicated, and Sequence and Ack must be 0.
	Client   ClientID
	Sequence uint64
	// Ack is the client's watermark: the client has received the results of all sequence numbers up
	// to Ack.
	Ack uint64
	// Fence, if set, identifies the leader's term in which the command was proposed. If a new term
	// has started by the time the command is applied, the command is rejected with ErrFenced.
	Fence Opt[Fence]
	// Lease and Wall are the proposer's lease clock and wall clock.
	Lease, Wall Millis
	// Actor is the principal that sent the command. It may be empty.
	Actor string
	// Account identifies whose share of the cluster's resources the command uses, such as the host
	// of an anonymous client. If it is empty, the actor is the account.
	Account string
}

// Fence identifies one leader's term within one incarnation.
type Fence struct {
	Incarnation uint64
	Coordinator CoordinatorEpoch
}

// commandFlags are the properties of a command kind. The zero value is the safe default: the
// command is internal, and it is rolled back if it exceeds a quota.
type commandFlags uint8

const (
	// The public flag marks commands that clients and embedding applications may submit. All other
	// commands can only be proposed by a node.
	public commandFlags = 1 << iota
	// quotaPrechecked marks commands that call State.checkQuota before they write. Checking first
	// is faster than a rollback, and rejects a large command before it allocates much memory.
	quotaPrechecked
	// quotaExempt marks commands that must succeed even when the quota is exhausted: deletions,
	// renewals, failovers, and commands sent by operators and nodes.
	quotaExempt
)

// commandSpec describes one command kind.
type commandSpec struct {
	typ   reflect.Type
	flags commandFlags
	// level is the feature level that introduced the kind. Zero means FirstLevel.
	level  FeatureLevel
	apply  func(*Txn, Command) (Result, *Error)
	create func(fill func(any) error) (Command, error)
}

// The command table is indexed by kind and by Go type. It does not change after init.
var (
	commands       [256]commandSpec
	commandsByType = map[reflect.Type]*commandSpec{}
)

// define adds command type T to the command table.
func define[T Command](apply func(*Txn, T) (Result, *Error), flags commandFlags) *commandSpec {
	var zero T
	spec := &commands[zero.Kind()]
	*spec = commandSpec{
		typ:   reflect.TypeFor[T](),
		flags: flags,
		apply: func(tx *Txn, cmd Command) (Result, *Error) {
			return apply(tx, cmd.(T)) //nolint:errcheck // State.Allows has checked the type
		},
		create: func(fill func(any) error) (Command, error) {
			var cmd T
			err := fill(&cmd)
			return cmd, err
		},
	}
	commandsByType[spec.typ] = spec
	return spec
}

// The command table cannot be built in a variable initializer, because the apply functions refer to
// the table.
func init() {
	define((*Txn).newTerm, quotaExempt)
	define((*Txn).activateIncarnation, quotaExempt)
	define((*Txn).setLimits, public|quotaExempt)
	define((*Txn).setFeatureLevel, quotaExempt)
	define((*Txn).checksum, quotaExempt)
	define((*Txn).announceMember, quotaExempt)
	define((*Txn).forgetMember, quotaExempt)
	define((*Txn).beginRestore, quotaExempt)
	define((*Txn).restorePart, quotaPrechecked)
	define((*Txn).commitRestore, quotaExempt)
	define((*Txn).abortRestore, quotaExempt)
	define((*Txn).setMemberSettings, public|quotaExempt)
	define((*Txn).createDatabase, public)
	define((*Txn).alterDatabase, public)
	define((*Txn).dropDatabase, public|quotaExempt)
	define((*Txn).createTable, public)
	define((*Txn).alterTable, public)
	define((*Txn).rescaleTable, public)
	define((*Txn).dropTable, public|quotaExempt)
	define((*Txn).createPartitions, public|quotaPrechecked)
	define((*Txn).dropPartitions, public|quotaExempt)
	define((*Txn).importBatch, public)
	define((*Txn).registerServer, public|quotaPrechecked)
	define((*Txn).renewLeases, quotaExempt)
	define((*Txn).expireServers, quotaExempt)
	define((*Txn).unregisterServer, public|quotaExempt)
	define((*Txn).tagServer, public|quotaExempt)
	define((*Txn).assignPending, public|quotaPrechecked)
	define((*Txn).adjustISR, public|quotaExempt)
	define((*Txn).electLeaders, public|quotaExempt)
	define((*Txn).reassign, public|quotaExempt)
	define((*Txn).startRebalance, public|quotaExempt)
	define((*Txn).stepRebalance, quotaExempt)
	define((*Txn).cancelRebalance, public|quotaExempt)
	define((*Txn).ackDeletion, public|quotaExempt)
	define((*Txn).purgeDropped, quotaExempt)
	define((*Txn).stepFailover, quotaExempt)
	define((*Txn).reportLogs, public|quotaExempt)
	define((*Txn).registerClient, public|quotaExempt)
	define((*Txn).expireClients, quotaExempt)
	define((*Txn).unregisterClient, public|quotaExempt)
	define((*Txn).cancelWrite, public|quotaExempt)
	define((*Txn).putKV, public|quotaPrechecked)
	define((*Txn).deleteKV, public|quotaExempt)
	define((*Txn).txnKV, public|quotaPrechecked)
	define((*Txn).allocateIDs, public)
	define((*Txn).commitSnapshots, public)
	define((*Txn).commitLakeSnapshot, public)
	define((*Txn).grant, public|quotaExempt)
	define((*Txn).revoke, public|quotaExempt)
	define((*Txn).addToken, public|quotaExempt)
	define((*Txn).attachSession, public|quotaExempt)
	define((*Txn).writeZnodes, public|quotaPrechecked)
	define((*Txn).writeZnodesPart, public|quotaPrechecked)
	define((*Txn).expireZnodes, quotaExempt)
	define((*Txn).importZnodes, public)
}

func (NewTerm) Kind() Kind             { return KindNewTerm }
func (ActivateIncarnation) Kind() Kind { return KindActivateIncarnation }
func (SetLimits) Kind() Kind           { return KindSetLimits }
func (SetFeatureLevel) Kind() Kind     { return KindSetFeatureLevel }
func (Checksum) Kind() Kind            { return KindChecksum }
func (AnnounceMember) Kind() Kind      { return KindAnnounceMember }
func (ForgetMember) Kind() Kind        { return KindForgetMember }
func (BeginRestore) Kind() Kind        { return KindBeginRestore }
func (RestorePart) Kind() Kind         { return KindRestorePart }
func (CommitRestore) Kind() Kind       { return KindCommitRestore }
func (AbortRestore) Kind() Kind        { return KindAbortRestore }
func (SetMemberSettings) Kind() Kind   { return KindSetMemberSettings }
func (CreateDatabase) Kind() Kind      { return KindCreateDatabase }
func (AlterDatabase) Kind() Kind       { return KindAlterDatabase }
func (DropDatabase) Kind() Kind        { return KindDropDatabase }
func (CreateTable) Kind() Kind         { return KindCreateTable }
func (AlterTable) Kind() Kind          { return KindAlterTable }
func (RescaleTable) Kind() Kind        { return KindRescaleTable }
func (DropTable) Kind() Kind           { return KindDropTable }
func (CreatePartitions) Kind() Kind    { return KindCreatePartitions }
func (DropPartitions) Kind() Kind      { return KindDropPartitions }
func (ImportBatch) Kind() Kind         { return KindImportBatch }
func (RegisterServer) Kind() Kind      { return KindRegisterServer }
func (RenewLeases) Kind() Kind         { return KindRenewLeases }
func (ExpireServers) Kind() Kind       { return KindExpireServers }
func (UnregisterServer) Kind() Kind    { return KindUnregisterServer }
func (TagServer) Kind() Kind           { return KindTagServer }
func (AssignPending) Kind() Kind       { return KindAssignPending }
func (AdjustISR) Kind() Kind           { return KindAdjustISR }
func (ElectLeaders) Kind() Kind        { return KindElectLeaders }
func (Reassign) Kind() Kind            { return KindReassign }
func (StartRebalance) Kind() Kind      { return KindStartRebalance }
func (StepRebalance) Kind() Kind       { return KindStepRebalance }
func (CancelRebalance) Kind() Kind     { return KindCancelRebalance }
func (AckDeletion) Kind() Kind         { return KindAckDeletion }
func (PurgeDropped) Kind() Kind        { return KindPurgeDropped }
func (StepFailover) Kind() Kind        { return KindStepFailover }
func (ReportLogs) Kind() Kind          { return KindReportLogs }
func (RegisterClient) Kind() Kind      { return KindRegisterClient }
func (ExpireClients) Kind() Kind       { return KindExpireClients }
func (UnregisterClient) Kind() Kind    { return KindUnregisterClient }
func (CancelWrite) Kind() Kind         { return KindCancelWrite }
func (PutKV) Kind() Kind               { return KindPutKV }
func (DeleteKV) Kind() Kind            { return KindDeleteKV }
func (TxnKV) Kind() Kind               { return KindTxnKV }
func (AllocateIDs) Kind() Kind         { return KindAllocateIDs }
func (CommitSnapshots) Kind() Kind     { return KindCommitSnapshots }
func (CommitLakeSnapshot) Kind() Kind  { return KindCommitLakeSnapshot }
func (Grant) Kind() Kind               { return KindGrant }
func (Revoke) Kind() Kind              { return KindRevoke }
func (AddToken) Kind() Kind            { return KindAddToken }
func (AttachSession) Kind() Kind       { return KindAttachSession }
func (WriteZnodes) Kind() Kind         { return KindWriteZnodes }
func (WriteZnodesPart) Kind() Kind     { return KindWriteZnodesPart }
func (ExpireZnodes) Kind() Kind        { return KindExpireZnodes }
func (ImportZnodes) Kind() Kind        { return KindImportZnodes }

// String returns the name of the command type, such as "RescaleTable".
func (k Kind) String() string {
	if name := kindNames[k]; name != "" {
		return name
	}
	return "Kind" + strconv.Itoa(int(k))
}

var kindNames = [256]string{
	KindNewTerm:             "NewTerm",
	KindActivateIncarnation: "ActivateIncarnation",
	KindSetLimits:           "SetLimits",
	KindSetFeatureLevel:     "SetFeatureLevel",
	KindChecksum:            "Checksum",
	KindAnnounceMember:      "AnnounceMember",
	KindForgetMember:        "ForgetMember",
	KindBeginRestore:        "BeginRestore",
	KindRestorePart:         "RestorePart",
	KindCommitRestore:       "CommitRestore",
	KindAbortRestore:        "AbortRestore",
	KindSetMemberSettings:   "SetMemberSettings",
	KindCreateDatabase:      "CreateDatabase",
	KindAlterDatabase:       "AlterDatabase",
	KindDropDatabase:        "DropDatabase",
	KindCreateTable:         "CreateTable",
	KindAlterTable:          "AlterTable",
	KindRescaleTable:        "RescaleTable",
	KindDropTable:           "DropTable",
	KindCreatePartitions:    "CreatePartitions",
	KindDropPartitions:      "DropPartitions",
	KindImportBatch:         "ImportBatch",
	KindRegisterServer:      "RegisterServer",
	KindRenewLeases:         "RenewLeases",
	KindExpireServers:       "ExpireServers",
	KindUnregisterServer:    "UnregisterServer",
	KindTagServer:           "TagServer",
	KindAssignPending:       "AssignPending",
	KindAdjustISR:           "AdjustISR",
	KindElectLeaders:        "ElectLeaders",
	KindReassign:            "Reassign",
	KindStartRebalance:      "StartRebalance",
	KindStepRebalance:       "StepRebalance",
	KindCancelRebalance:     "CancelRebalance",
	KindAckDeletion:         "AckDeletion",
	KindPurgeDropped:        "PurgeDropped",
	KindStepFailover:        "StepFailover",
	KindReportLogs:          "ReportLogs",
	KindRegisterClient:      "RegisterClient",
	KindExpireClients:       "ExpireClients",
	KindUnregisterClient:    "UnregisterClient",
	KindCancelWrite:         "CancelWrite",
	KindPutKV:               "PutKV",
	KindDeleteKV:            "DeleteKV",
	KindTxnKV:               "TxnKV",
	KindAllocateIDs:         "AllocateIDs",
	KindCommitSnapshots:     "CommitSnapshots",
	KindCommitLakeSnapshot:  "CommitLakeSnapshot",
	KindGrant:               "Grant",
	KindRevoke:              "Revoke",
	KindAddToken:            "AddToken",
	KindAttachSession:       "AttachSession",
	KindWriteZnodes:         "WriteZnodes",
	KindWriteZnodesPart:     "WriteZnodesPart",
	KindExpireZnodes:        "ExpireZnodes",
	KindImportZnodes:        "ImportZnodes",
}

// group returns the first kind of the block that k belongs to.
func (k Kind) group() Kind { return k &^ 0xf }

// Known reports whether this binary supports the kind.
func (k Kind) Known() bool { return commands[k].apply != nil }

// IsPublic reports whether clients and embedding applications may submit cmd. It returns false for
// the commands that only a node proposes. It also returns false for any type that is not a command
// of this package, such as a pointer to a command.
func IsPublic(cmd Command) bool {
	spec, ok := commandsByType[reflect.TypeOf(cmd)]
	return ok && spec.flags&public != 0
}

// IsControl reports whether cmd manages the cluster, its tablet servers or its permissions. The
// leader gives such commands priority.
func IsControl(cmd Command) bool {
	if _, ok := commandsByType[reflect.TypeOf(cmd)]; !ok {
		return false
	}
	group := cmd.Kind().group()
	return group == KindNewTerm || group == KindRegisterServer || group == KindGrant
}

// Kinds returns all known kinds in ascending order. The caller owns the slice.
func Kinds() (out []Kind) {
	for k := range commands {
		if Kind(k).Known() {
			out = append(out, Kind(k))
		}
	}
	return out
}

// NewCommand returns a command of the given kind. It calls the fill function with a pointer to a
// zero value of the command's type, so that the caller can populate the command. It returns any
// error from that function, or ErrUnknownCommand if the kind is unknown.
func NewCommand(kind Kind, fill func(ptr any) error) (Command, error) {
	if !kind.Known() {
		return nil, reject(ErrUnknownCommand, "unknown command %s", kind)
	}
	return commands[kind].create(fill)
}

// RequiredLevel returns the feature level that a cluster needs to apply cmd. The command's kind and
// each of its nonzero fields were introduced at some level, and the result is the highest of those
// levels. A field that is added to a command after the first release must be tagged with its level,
// as in `since:"2"`.
//
// RequiredLevel returns an error with code ErrUnknownCommand unless cmd is one of this package's
// commands and is passed by value.
func RequiredLevel(cmd Command) (FeatureLevel, *Error) {
	spec, ok := commandsByType[reflect.TypeOf(cmd)]
	if !ok {
		return 0, reject(ErrUnknownCommand,
			"unsupported command type %T: want a command of package catalog, passed by value", cmd)
	}
	return max(spec.level, FeatureLevel(codec.Version(cmd))), nil
}
