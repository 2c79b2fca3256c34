package raftnode

import (
	"context"

	"github.com/stavedb/stave/internal/consensus"
)

// SetBackupListing registers a function that describes this node's backups to the other members. The node does not
// interpret its result. It is called concurrently.
func (m *Monitor) SetBackupListing(f func(context.Context) ([]byte, error)) {
	m.backupListing.Store(&f)
}

// QueryBackupListings returns the listings of the other members that respond before ctx is done, by node ID.
func (m *Monitor) QueryBackupListings(ctx context.Context) map[string][]byte {
	listings := map[string][]byte{}
	for reply := range m.replica.Broadcast(ctx, m.replica.Members(), methodBackups, nil) {
		if reply.Err == nil {
			listings[reply.Member.ID] = reply.Data
		}
	}
	return listings
}

func (m *Monitor) serveBackupListing(ctx context.Context, _ consensus.Member, _ []byte) ([]byte, error) {
	list := m.backupListing.Load()
	if list == nil {
		return nil, nil
	}
	return (*list)(ctx)
}
