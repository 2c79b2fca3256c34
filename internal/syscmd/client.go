package syscmd

import (
	"github.com/stavedb/stave/catalog"
)

// ClientWindow is the maximum distance between a client's sequence number and its watermark.
const ClientWindow = 4096

// RegisterClient creates a client record and returns its ID in Result.Client.
//
// If there are already state.MaxClients records, 1% of them are evicted first. Eviction starts with the
// account that has the most clients, and removes that account's least recently active clients.
// ZooKeeper sessions and clients that own session keys are never evicted.
type RegisterClient struct {
	Name string
	// TTL is the time, on the lease clock, after which an inactive client expires. It is between
	// MinClientTTL and ClientTTL. Zero means ClientTTL.
	TTL catalog.Millis
}

// UnregisterClient removes a client record and the client's session keys. It does nothing if the
// record does not exist. Later commands from that client are rejected.
type UnregisterClient struct{ ID catalog.ClientID }

// CancelWrite cancels an earlier command from the same client by reusing its sequence number. If
// that command was already executed, its result is returned, as for any retry. Otherwise the result
// is ErrCanceled, and the command will never be executed.
type CancelWrite struct {
	// If Rejection has a nonzero code, it is returned instead of ErrCanceled. The leader sets it
	// when it must reject a command while an earlier copy of that command may still be in flight.
	// Such a rejection must go through the log.
	Rejection catalog.Error
}
