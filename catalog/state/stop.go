package state

import (
	"slices"

	"github.com/stavedb/stave/catalog"
)

// ServerDuty describes what depends on a tablet server.
type ServerDuty struct {
	// IsServing is false once the server's lease has expired, or it has handed over all buckets.
	IsServing bool
	// IsSilent is set if the server counts as alive, but has missed a renewal.
	IsSilent bool
	// Waiting counts its buckets that have fewer other in-sync replicas than their minimum ISR, and than they could have.
	Waiting int
	// Indispensable counts its buckets whose minimum ISR includes every replica.
	Indispensable int
}

// ServerDuty returns what depends on a server. It visits no buckets. Its counts are only final while FailingOver is
// false, and include those of a dropped table until the steps of the drop have removed its partitions.
func (s *State) ServerDuty(v *catalog.Server) ServerDuty {
	hosted := s.hostedBy(v.ID)
	isAlive := s.isAlive(v.ID)
	isDraining := v.Live && hosted.leaders > 0
	return ServerDuty{
		IsServing:     isAlive || isDraining,
		IsSilent:      isAlive && !s.isRenewing(v.ID),
		Waiting:       hosted.waiting,
		Indispensable: hosted.indispensable,
	}
}

// UsesSharedStorage reports whether every tablet server can lead every bucket.
func (s *State) UsesSharedStorage() bool { return s.sharedStorage() }

// awaitsOtherReplicas reports whether more replicas must catch up before a bucket can best do without a server.
func awaitsOtherReplicas(b *catalog.Bucket, id catalog.ServerID) bool {
	if len(b.ISR) == len(b.Replicas) {
		return false
	}

	others := len(b.ISR)
	if slices.Contains(b.ISR, id) {
		others--
	}
	return others < min(int(b.MinISR), len(b.Replicas)-1)
}
