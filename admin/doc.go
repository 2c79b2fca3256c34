// Package admin manages a running cluster: its members, backups and placement, and the loss of its machines.
//
//	a := admin.New(c) // c is a *client.Client
//	err := a.ReplaceMachine(ctx, admin.Machine{Node: "n2"}, admin.Machine{Node: "n2"})
//
// Each kind of loss has one method, which the CLI command of the same name calls:
//
//	a node, a tablet server or both, and the rest still works    Admin.ReplaceMachine
//	a majority of the nodes, or every complete copy of a bucket  Admin.Recover
//	data that was changed or deleted by mistake                  Admin.Restore
//
// The procedures run in the caller's process, and keep no state outside the cluster. Each step reads the cluster and
// does what is still missing, so an interrupted call can be repeated.
//
// In a rolling restart, call Admin.AwaitStop before each machine is stopped.
//
// This package is stable.
package admin
