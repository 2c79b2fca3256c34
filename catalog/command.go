//nolint:revive // the Kind methods are documented on the interface
package catalog

import "strconv"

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

func (SetLimits) Kind() Kind          { return KindSetLimits }
func (SetMemberSettings) Kind() Kind  { return KindSetMemberSettings }
func (CreateDatabase) Kind() Kind     { return KindCreateDatabase }
func (AlterDatabase) Kind() Kind      { return KindAlterDatabase }
func (DropDatabase) Kind() Kind       { return KindDropDatabase }
func (CreateTable) Kind() Kind        { return KindCreateTable }
func (AlterTable) Kind() Kind         { return KindAlterTable }
func (RescaleTable) Kind() Kind       { return KindRescaleTable }
func (DropTable) Kind() Kind          { return KindDropTable }
func (CreatePartitions) Kind() Kind   { return KindCreatePartitions }
func (DropPartitions) Kind() Kind     { return KindDropPartitions }
func (ImportBatch) Kind() Kind        { return KindImportBatch }
func (RegisterServer) Kind() Kind     { return KindRegisterServer }
func (UnregisterServer) Kind() Kind   { return KindUnregisterServer }
func (TagServer) Kind() Kind          { return KindTagServer }
func (AssignPending) Kind() Kind      { return KindAssignPending }
func (AdjustISR) Kind() Kind          { return KindAdjustISR }
func (ElectLeaders) Kind() Kind       { return KindElectLeaders }
func (Reassign) Kind() Kind           { return KindReassign }
func (StartRebalance) Kind() Kind     { return KindStartRebalance }
func (CancelRebalance) Kind() Kind    { return KindCancelRebalance }
func (AckDeletion) Kind() Kind        { return KindAckDeletion }
func (ReportLogs) Kind() Kind         { return KindReportLogs }
func (RegisterClient) Kind() Kind     { return KindRegisterClient }
func (UnregisterClient) Kind() Kind   { return KindUnregisterClient }
func (CancelWrite) Kind() Kind        { return KindCancelWrite }
func (PutKV) Kind() Kind              { return KindPutKV }
func (DeleteKV) Kind() Kind           { return KindDeleteKV }
func (TxnKV) Kind() Kind              { return KindTxnKV }
func (AllocateIDs) Kind() Kind        { return KindAllocateIDs }
func (CommitSnapshots) Kind() Kind    { return KindCommitSnapshots }
func (CommitLakeSnapshot) Kind() Kind { return KindCommitLakeSnapshot }
func (Grant) Kind() Kind              { return KindGrant }
func (Revoke) Kind() Kind             { return KindRevoke }
func (AddToken) Kind() Kind           { return KindAddToken }
func (ImportZnodes) Kind() Kind       { return KindImportZnodes }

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
