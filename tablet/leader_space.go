package tablet

import (
	"strings"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/reserve"
)

// The rules are those of space.go.

// checkSpace applies rule 1. It leaves an ISR that is too small for other reasons to checkISR.
func (l *leader) checkSpace() error {
	if own := l.host.space.disk(); own.IsFull() {
		l.recheckFullFollowers()
		return diskFullError(reserve.Describe(l.host.cfg.ID, own))
	}
	if 1+l.countFollowersBelow(catalog.DiskFull) >= int(l.replica.latest.State.MinISR) {
		return nil
	}

	var causes []string
	for _, id := range l.replica.latest.Replicas {
		if p := l.followers[id]; p != nil && p.last.disk().IsFull() {
			disk := p.last.disk()
			disk.Dir = l.host.peers.dirOf(id)
			causes = append(causes, reserve.Describe(id, disk))
		}
	}
	if len(causes) == 0 {
		return nil
	}

	l.recheckFullFollowers()
	return diskFullError(strings.Join(causes, ", and "))
}

// recheckFullFollowers probes the followers whose disks were full, because an idle one need not report that it has
// space again.
func (l *leader) recheckFullFollowers() {
	for _, p := range l.followers {
		p.isDiskInDoubt = p.last.disk().IsFull()
	}
	l.queueMaintenance()
}

// countFollowersBelow counts the followers in the ISR that have not reported the given level or a worse one.
func (l *leader) countFollowersBelow(level catalog.DiskLevel) (n int) {
	for _, id := range l.replica.latest.State.ISR {
		p := l.followers[id]
		hasReachedLevel := p != nil && p.last.DiskLevel >= level
		if id != l.host.cfg.ID && !hasReachedLevel {
			n++
		}
	}
	return n
}

// withholdsRecords applies rule 3.
func (l *leader) withholdsRecords(p *progress) bool {
	if p.last.DiskLevel != catalog.DiskExhausted || p.last.End == l.replica.end {
		return false
	}

	lacksCommitted := max(p.last.End, p.offset) < l.replica.committed
	othersCanCommit := 1+l.countFollowersBelow(catalog.DiskExhausted) >= int(l.replica.latest.State.MinISR)
	return lacksCommitted || othersCanCommit
}
