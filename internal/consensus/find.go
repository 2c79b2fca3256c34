package consensus

import (
	"context"
	"slices"
	"sync"
)

// FindRunning returns the first of the addresses at which a node of the given cluster reports a leader.
// It returns "" if none does before ctx is done, which does not prove that the cluster has stopped.
func (r *Replica) FindRunning(ctx context.Context, clusterID string, addrs []string) string {
	running := make([]bool, len(addrs))
	var queries sync.WaitGroup
	for i, addr := range addrs {
		queries.Go(func() {
			other, err := r.queryIdentity(ctx, addr)
			running[i] = err == nil && other.PermanentID == clusterID && other.HasLeader
		})
	}
	queries.Wait()

	if i := slices.Index(running, true); i >= 0 {
		return addrs[i]
	}
	return ""
}
