package raftnode

import (
	"context"
	"sync/atomic"
)

// Monitor is the source of a cluster's status reports. The services that run on a node, such as the API server and
// the ZooKeeper port, register what only they know, and query what the services on the other members have registered.
// An application that only proposes, reads and watches does not need it.
//
// Its methods are safe for concurrent use, and none of them requires a leader.
type Monitor struct {
	*core
	reporter    *reporter
	health      *healthMonitor
	activity    *activity
	connections *connectionFinder

	backupListing atomic.Pointer[func(context.Context) ([]byte, error)] // see SetBackupListing
}

// Monitor returns the node's monitor.
func (n *Node) Monitor() *Monitor { return n.monitor }
