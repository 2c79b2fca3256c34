//nolint:revive // the Kind methods are documented on the interface
package catalog

import (
	"strconv"

	"github.com/stavedb/stave/internal/base/opcode"
)

// Kind identifies a command type. To recognize the command of an [Event], compare its kind with that
// of any value of the type, as in DropTable{}.Kind().
type Kind uint8

// Command is a change to the state. Every command is a struct type that this package defines, and
// is passed by value. A command and its slices must not be modified after it is submitted.
type Command interface {
	// Kind returns the kind of the command.
	Kind() Kind
}

func (SetLimits) Kind() Kind          { return opcode.SetLimits }
func (SetMemberSettings) Kind() Kind  { return opcode.SetMemberSettings }
func (CreateDatabase) Kind() Kind     { return opcode.CreateDatabase }
func (AlterDatabase) Kind() Kind      { return opcode.AlterDatabase }
func (DropDatabase) Kind() Kind       { return opcode.DropDatabase }
func (CreateTable) Kind() Kind        { return opcode.CreateTable }
func (AlterTable) Kind() Kind         { return opcode.AlterTable }
func (RescaleTable) Kind() Kind       { return opcode.RescaleTable }
func (DropTable) Kind() Kind          { return opcode.DropTable }
func (CreatePartitions) Kind() Kind   { return opcode.CreatePartitions }
func (DropPartitions) Kind() Kind     { return opcode.DropPartitions }
func (ImportBatch) Kind() Kind        { return opcode.ImportBatch }
func (RegisterServer) Kind() Kind     { return opcode.RegisterServer }
func (UnregisterServer) Kind() Kind   { return opcode.UnregisterServer }
func (TagServer) Kind() Kind          { return opcode.TagServer }
func (AssignPending) Kind() Kind      { return opcode.AssignPending }
func (AdjustISR) Kind() Kind          { return opcode.AdjustISR }
func (ElectLeaders) Kind() Kind       { return opcode.ElectLeaders }
func (Reassign) Kind() Kind           { return opcode.Reassign }
func (StartRebalance) Kind() Kind     { return opcode.StartRebalance }
func (CancelRebalance) Kind() Kind    { return opcode.CancelRebalance }
func (AckDeletion) Kind() Kind        { return opcode.AckDeletion }
func (ReportLogs) Kind() Kind         { return opcode.ReportLogs }
func (ReportDamage) Kind() Kind       { return opcode.ReportDamage }
func (ReportSealed) Kind() Kind       { return opcode.ReportSealed }
func (ReportServer) Kind() Kind       { return opcode.ReportServer }
func (ReportUnassigned) Kind() Kind   { return opcode.ReportUnassigned }
func (AckFeed) Kind() Kind            { return opcode.AckFeed }
func (ReportRollback) Kind() Kind     { return opcode.ReportRollback }
func (RegisterClient) Kind() Kind     { return opcode.RegisterClient }
func (UnregisterClient) Kind() Kind   { return opcode.UnregisterClient }
func (CancelWrite) Kind() Kind        { return opcode.CancelWrite }
func (PutKV) Kind() Kind              { return opcode.PutKV }
func (DeleteKV) Kind() Kind           { return opcode.DeleteKV }
func (Txn) Kind() Kind                { return opcode.Txn }
func (AllocateIDs) Kind() Kind        { return opcode.AllocateIDs }
func (CommitSnapshots) Kind() Kind    { return opcode.CommitSnapshots }
func (CommitLakeSnapshot) Kind() Kind { return opcode.CommitLakeSnapshot }
func (Grant) Kind() Kind              { return opcode.Grant }
func (Revoke) Kind() Kind             { return opcode.Revoke }
func (AddToken) Kind() Kind           { return opcode.AddToken }
func (MirrorZnodes) Kind() Kind       { return opcode.MirrorZnodes }
func (RepairZnodes) Kind() Kind       { return opcode.RepairZnodes }

// String returns the name of the command type, such as "RescaleTable".
func (k Kind) String() string {
	if name := kindNames[k]; name != "" {
		return name
	}
	return "Kind" + strconv.Itoa(int(k))
}

var kindNames = [256]string{
	opcode.NewTerm:             "NewTerm",
	opcode.ActivateIncarnation: "ActivateIncarnation",
	opcode.SetLimits:           "SetLimits",
	opcode.SetFeatureLevel:     "SetFeatureLevel",
	opcode.Checksum:            "Checksum",
	opcode.AnnounceMember:      "AnnounceMember",
	opcode.ForgetMember:        "ForgetMember",
	opcode.BeginRestore:        "BeginRestore",
	opcode.RestorePart:         "RestorePart",
	opcode.CommitRestore:       "CommitRestore",
	opcode.AbortRestore:        "AbortRestore",
	opcode.SetMemberSettings:   "SetMemberSettings",
	opcode.CreateDatabase:      "CreateDatabase",
	opcode.AlterDatabase:       "AlterDatabase",
	opcode.DropDatabase:        "DropDatabase",
	opcode.CreateTable:         "CreateTable",
	opcode.AlterTable:          "AlterTable",
	opcode.RescaleTable:        "RescaleTable",
	opcode.DropTable:           "DropTable",
	opcode.CreatePartitions:    "CreatePartitions",
	opcode.DropPartitions:      "DropPartitions",
	opcode.ImportBatch:         "ImportBatch",
	opcode.ExpirePartitions:    "ExpirePartitions",
	opcode.RegisterServer:      "RegisterServer",
	opcode.RenewLeases:         "RenewLeases",
	opcode.ExpireServers:       "ExpireServers",
	opcode.UnregisterServer:    "UnregisterServer",
	opcode.TagServer:           "TagServer",
	opcode.AssignPending:       "AssignPending",
	opcode.AdjustISR:           "AdjustISR",
	opcode.ElectLeaders:        "ElectLeaders",
	opcode.Reassign:            "Reassign",
	opcode.StartRebalance:      "StartRebalance",
	opcode.StepRebalance:       "StepRebalance",
	opcode.CancelRebalance:     "CancelRebalance",
	opcode.AckDeletion:         "AckDeletion",
	opcode.PurgeDropped:        "PurgeDropped",
	opcode.StepFailover:        "StepFailover",
	opcode.ReportLogs:          "ReportLogs",
	opcode.ReportDamage:        "ReportDamage",
	opcode.ReportSealed:        "ReportSealed",
	opcode.ReportServer:        "ReportServer",
	opcode.ReportUnassigned:    "ReportUnassigned",
	opcode.AckFeed:             "AckFeed",
	opcode.ReportRollback:      "ReportRollback",
	opcode.RegisterClient:      "RegisterClient",
	opcode.ExpireClients:       "ExpireClients",
	opcode.UnregisterClient:    "UnregisterClient",
	opcode.CancelWrite:         "CancelWrite",
	opcode.PutKV:               "PutKV",
	opcode.DeleteKV:            "DeleteKV",
	opcode.Txn:                 "Txn",
	opcode.AllocateIDs:         "AllocateIDs",
	opcode.CommitSnapshots:     "CommitSnapshots",
	opcode.CommitLakeSnapshot:  "CommitLakeSnapshot",
	opcode.Grant:               "Grant",
	opcode.Revoke:              "Revoke",
	opcode.AddToken:            "AddToken",
	opcode.AttachSession:       "AttachSession",
	opcode.WriteZnodes:         "WriteZnodes",
	opcode.WriteZnodesPart:     "WriteZnodesPart",
	opcode.ExpireZnodes:        "ExpireZnodes",
	opcode.RepairZnodes:        "RepairZnodes",
	opcode.MirrorZnodes:        "MirrorZnodes",
}
