package health

import (
	"fmt"
	"slices"
	"strings"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/plural"
)

// This file decides whether a machine may be stopped. One rule covers the voters and the replicas of each bucket: the
// other members of a group must be able to commit without the machine. A group that needs all of its members never
// can, so it only requires that all others are up to date, and causes a warning.

// StopFacts is what DecideStop knows.
type StopFacts struct {
	// Node and Server are the parts of the machine. If neither is set, it may be any node with any tablet server.
	Node   string
	Server catalog.Opt[catalog.ServerID]

	Voters  []VoterFacts
	Servers []ServerFacts
	// IsSharedStorage is set if every tablet server can lead every bucket.
	IsSharedStorage bool
	// IsFailingOver is set while some buckets do not reflect a failure or a restart yet.
	IsFailingOver bool
}

// VoterFacts describes a voter.
type VoterFacts struct {
	ID          string
	IsReachable bool
	// IsUpToDate is set if it has caught up with the leader, and can store entries.
	IsUpToDate bool
}

// ServerFacts describes a registered tablet server.
type ServerFacts struct {
	ID catalog.ServerID
	// Node is the node in whose process it runs, if it has reported one.
	Node string
	// IsServing is false once its lease has expired, or it has handed over all buckets.
	IsServing bool
	// IsSilent is set if it has missed a renewal. It may have crashed, although it is still in its ISRs.
	IsSilent bool
	// Waiting counts its buckets whose other replicas have yet to catch up, and Indispensable those whose minimum ISR
	// includes every replica.
	Waiting, Indispensable int
	// NeededForSpace counts its buckets that could not be written without it, because other replicas are on full disks.
	NeededForSpace int
}

// StopVerdict is the result of DecideStop. The machine may be stopped if it has no Reasons.
type StopVerdict struct {
	Reasons []string
	// Warnings describe what no wait can prevent, and what was not checked.
	Warnings []string
}

// DecideStop decides whether a machine may be stopped now.
func DecideStop(f StopFacts) StopVerdict {
	var v StopVerdict
	v.checkQuorum(&f)
	v.checkServers(&f)
	return v
}

func (f *StopFacts) isAnyMachine() bool { return f.Node == "" && !f.Server.Set }

// includes reports whether a server was named, or runs in the process of the named node.
func (f *StopFacts) includes(s ServerFacts) bool {
	sharesProcess := s.Node != "" && s.Node == f.Node
	return sharesProcess || f.Server == catalog.Some(s.ID)
}

func (v *StopVerdict) objectf(format string, args ...any) {
	v.Reasons = append(v.Reasons, fmt.Sprintf(format, args...))
}

func (v *StopVerdict) warnf(format string, args ...any) {
	v.Warnings = append(v.Warnings, fmt.Sprintf(format, args...))
}

func (v *StopVerdict) checkQuorum(f *StopFacts) {
	// Of all machines, one with a working voter is the worst to lose.
	leaving := slices.IndexFunc(f.Voters, func(voter VoterFacts) bool {
		if f.isAnyMachine() {
			return voter.IsUpToDate
		}
		return voter.ID == f.Node
	})
	if leaving < 0 && !f.isAnyMachine() {
		return
	}

	working := 0
	var causes []string
	for i, voter := range f.Voters {
		switch {
		case i == leaving:
		case voter.IsUpToDate:
			working++
		case voter.IsReachable:
			causes = append(causes, voter.ID+" has not caught up or is unhealthy")
		default:
			causes = append(causes, voter.ID+" does not respond")
		}
	}

	voters := len(f.Voters)
	quorum := voters/2 + 1
	if working < min(quorum, voters-1) {
		v.objectf("%d of %d voters would remain, and the quorum is %d: %s; wait, or see 'stave health'",
			working, voters, quorum, strings.Join(causes, ", "))
	}
	if quorum == voters {
		v.warnf("with %s, the cluster has no quorum until the node is back; add voters until there are three",
			plural.Count(voters, "voter"))
	}
}

func (v *StopVerdict) checkServers(f *StopFacts) {
	isUnplaced := func(s ServerFacts) bool { return s.Node == "" }
	mayHaveServer := f.Node != "" && slices.ContainsFunc(f.Servers, isUnplaced)
	if mayHaveServer && !slices.ContainsFunc(f.Servers, f.includes) {
		v.warnf("no tablet server was checked; if the machine runs one, specify its ID too")
	}

	var leaving, serving []ServerFacts
	for _, s := range f.Servers {
		if !s.IsServing {
			continue
		}
		serving = append(serving, s)
		if f.isAnyMachine() || f.includes(s) {
			leaving = append(leaving, s)
		}
	}
	if len(leaving) == 0 {
		return
	}

	if len(leaving) > 1 && !f.isAnyMachine() {
		v.warnf("the machine has %d tablet servers, which were checked one at a time; stop them that way", len(leaving))
	}
	if f.IsFailingOver {
		v.objectf("buckets are still being updated after a failure or restart; wait")
	}
	silent := slices.IndexFunc(serving, func(s ServerFacts) bool { return s.IsSilent && !f.includes(s) })
	if silent >= 0 {
		v.objectf("tablet server %d is late to renew its lease, and may have failed; wait", serving[silent].ID)
	}

	switch {
	case !f.IsSharedStorage:
		v.checkReplicas(leaving)
	case len(f.Servers) == 1:
		v.warnf("tablet server %d is the only one, so no bucket has a leader until it is back", leaving[0].ID)
	case len(serving) == 1:
		v.objectf("no other tablet server is running to take over from server %d; start one", leaving[0].ID)
	}
}

// checkReplicas names only the server that the most buckets depend on, because there may be thousands.
func (v *StopVerdict) checkReplicas(leaving []ServerFacts) {
	s := slices.MaxFunc(leaving, func(a, b ServerFacts) int { return a.Waiting - b.Waiting })
	if s.Waiting > 0 {
		v.objectf("without tablet server %d, %s would have too few in-sync replicas; wait for the other replicas, "+
			"or see 'stave health'", s.ID, plural.Count(s.Waiting, "bucket"))
	}

	s = slices.MaxFunc(leaving, func(a, b ServerFacts) int { return a.NeededForSpace - b.NeededForSpace })
	if s.NeededForSpace > 0 {
		v.objectf("without tablet server %d, %s could not be written, because other replicas are on full disks; "+
			"free space first, or see 'stave health'", s.ID, plural.Count(s.NeededForSpace, "bucket"))
	}

	s = slices.MaxFunc(leaving, func(a, b ServerFacts) int { return a.Indispensable - b.Indispensable })
	if s.Indispensable > 0 {
		v.warnf("until tablet server %d is back, %s cannot be written, because the minimum ISR needs every replica; "+
			"raise the replication factor to avoid that", s.ID, plural.Count(s.Indispensable, "bucket"))
	}
}
