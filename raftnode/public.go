package raftnode

import (
	"fmt"

	"github.com/stavedb/stave/catalog"
)

// checkPublic returns ErrInvalidArgument unless callers of this package are allowed to submit cmd.
// All other commands are internal. For example, a single forged NewTerm would prevent any later
// leader from serving.
//
// It lists concrete types rather than kinds, so that new commands, pointers, and types that embed a
// command are rejected by default.
func checkPublic(env catalog.Envelope, cmd catalog.Command) error {
	message := ""
	switch c := cmd.(type) {
	case catalog.SetLimits, catalog.SetMemberSettings,
		catalog.CreateDatabase, catalog.AlterDatabase, catalog.DropDatabase,
		catalog.CreateTable, catalog.AlterTable, catalog.RescaleTable, catalog.DropTable, catalog.DropPartitions, catalog.ImportBatch,
		catalog.RegisterServer, catalog.UnregisterServer, catalog.TagServer, catalog.AssignPending, catalog.AdjustISR,
		catalog.ElectLeaders, catalog.Reassign, catalog.StartRebalance, catalog.CancelRebalance, catalog.AckDeletion,
		catalog.RegisterClient, catalog.UnregisterClient,
		catalog.PutKV, catalog.DeleteKV, catalog.TxnKV, catalog.AllocateIDs,
		catalog.CommitSnapshots, catalog.CommitLakeSnapshot,
		catalog.Grant, catalog.Revoke, catalog.AddToken:
		return nil
	case catalog.CreatePartitions:
		if !c.Automatic || !env.Fence.Set { // admitCommand trusts this combination
			return nil
		}
		message = "CreatePartitions.Automatic with a fence is reserved for the leader"
	case catalog.CancelWrite:
		if c.Refusal.Code == catalog.Done {
			return nil
		}
		message = "CancelWrite.Refusal is reserved for the leader"
	default:
		message = fmt.Sprintf("unsupported command type %T: must be a public command from package catalog, passed by value", cmd)
	}
	return &catalog.Error{Code: catalog.ErrInvalidArgument, Message: message}
}
