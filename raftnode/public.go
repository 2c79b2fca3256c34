package raftnode

import (
	"fmt"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/syscmd"
)

// checkPublic returns ErrInvalidArgument if cmd is an internal command, which callers of this
// package are not allowed to submit. For example, a single forged NewTerm would prevent any later
// leader from serving.
func checkPublic(env state.Envelope, cmd catalog.Command) error {
	message := ""
	switch c := cmd.(type) {
	case catalog.CreatePartitions:
		if !c.Automatic || !env.Fence.Set { // admitCommand exempts fenced automatic commands from its time check
			return nil
		}
		message = "CreatePartitions.Automatic with a fence is reserved for the leader"
	case syscmd.CancelWrite:
		if c.Rejection.Code == catalog.Done {
			return nil
		}
		message = "CancelWrite.Rejection is reserved for the leader"
	default:
		if state.IsPublic(cmd) {
			return nil
		}
		message = fmt.Sprintf("unsupported command type %T: must be a public command from package catalog, passed by value",
			cmd)
	}
	return &catalog.Error{Code: catalog.ErrInvalidArgument, Message: message}
}
