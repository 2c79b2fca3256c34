package catalog

// Clocks holds the two replicated clocks of a cluster.
type Clocks struct {
	// Lease is the lease clock. It is monotonic and advances only while the cluster has a leader.
	Lease Millis
	// Wall is the Unix time according to the leader. It only goes backward when the leader's clock
	// jumps back by more than state.MaxClockStep, for example because a wrong clock was corrected.
	Wall Millis
	// HeldUntil is the lease clock time until which age-based deletion is suspended. It is at most
	// Lease + state.AgeHold.
	HeldUntil Millis
}

// Held returns how much longer age-based deletion is suspended, as measured by the lease clock. It
// returns 0 if deletion is not suspended.
func (c Clocks) Held() Millis { return max(0, c.HeldUntil-c.Lease) }
