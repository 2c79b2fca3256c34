package model

import (
	"fmt"
	"reflect"
	"strings"
	"testing"

	"github.com/stavedb/stave/internal/testing/testkit"
)

const n1, n2, n3 serverSet = 1, 2, 4

// Deployments that several scenarios share.
var (
	empty      = deployment{}
	inSync     = deployment{loaded: n1 | n2 | n3}
	n3Lags     = deployment{loaded: n1 | n2}
	nonSyncing = deployment{loaded: n1 | n2, nonSyncing: n1 | n2 | n3}
	staleViews = deployment{staleViews: true}
	stepwise   = deployment{loaded: n1 | n2 | n3, stepwise: true}
	newCluster = deployment{loaded: n1 | n2, newCluster: true}
	// With one replica, a single move replaces the whole replica list.
	oneReplica = deployment{replicas: 1, minISR: 1, spares: 1, loaded: n1, newCluster: true}
)

var smallScenarios = []scenario{
	{n3Lags, budget{stops: 3, crashes: 1, runningCopies: 1}},
	{inSync, budget{writes: 1, hangs: 1, damages: 1, trims: 1}},
	{empty, budget{writes: 1, stops: 2, crashes: 2, wipes: 1}},
	{n3Lags, budget{stops: 3, crashes: 2, wipes: 1}},
	{nonSyncing, budget{stops: 2, crashes: 2, abandons: 1, removes: 1}},
	{staleViews, budget{writes: 1, pauses: 1, lags: 1}},
	{stepwise, budget{stops: 2, crashes: 1, wipes: 1}},
	{deployment{loaded: n1 | n2 | n3, spares: 1}, budget{adds: 1, removes: 1, stops: 1, wipes: 1}},
	{newCluster, budget{writes: 1, restores: 1, crashes: 1, wipes: 2}},
}

var largeScenarios = []scenario{
	{empty, budget{writes: 1, stops: 3, crashes: 1, runningCopies: 1}},
	{staleViews, budget{writes: 1, hangs: 1, damages: 1}},
	{n3Lags, budget{writes: 1, trims: 2, stops: 2, crashes: 2}},
	{empty, budget{writes: 1, stops: 3, crashes: 3, wipes: 3}},
	{empty, budget{writes: 2, handovers: 1, pauses: 1, stops: 1, crashes: 1}},
	{n3Lags, budget{stops: 4, crashes: 3, wipes: 1}},
	{n3Lags, budget{stops: 3, crashes: 2, oldCopies: 1}},
	{n3Lags, budget{writes: 1, restores: 1, stops: 1, crashes: 1}},
	{nonSyncing, budget{stops: 3, crashes: 3, abandons: 1}},
	{deployment{nonSyncing: n1 | n3}, budget{writes: 1, stops: 3, crashes: 3}},
	{deployment{minISR: 3}, budget{writes: 1, stops: 3, crashes: 2, wipes: 2}},
	{staleViews, budget{writes: 1, pauses: 1, handovers: 1, lags: 1}},
	{staleViews, budget{writes: 1, adds: 2, removes: 2, handovers: 1}},
	{deployment{staleViews: true, stepwise: true}, budget{writes: 1, stops: 2, crashes: 2, wipes: 1}},
	{stepwise, budget{stops: 3, crashes: 2, wipes: 1}},
	{deployment{replicas: 2, minISR: 1, staleViews: true, stepwise: true}, budget{writes: 1, stops: 3, crashes: 3}},
	{deployment{loaded: n1 | n2, spares: 1}, budget{adds: 1, removes: 1, stops: 2, crashes: 1, wipes: 1}},
	{newCluster, budget{writes: 1, restores: 1, stops: 1, crashes: 1, wipes: 2}},
	{newCluster, budget{restores: 2, crashes: 1, wipes: 3}},
	{
		deployment{loaded: n1 | n2, nonSyncing: n1 | n2 | n3, newCluster: true},
		budget{restores: 1, crashes: 3, wipes: 1},
	},
	{deployment{loaded: n1 | n2, spares: 1, newCluster: true}, budget{restores: 1, adds: 1, removes: 1, wipes: 1}},
	{staleViews, budget{writes: 1, lags: 1, restores: 1}},
	{deployment{loaded: n1 | n2, spares: 1, stepwise: true}, budget{adds: 1, removes: 1, stops: 2, wipes: 1}},
	{deployment{loaded: n1 | n2, stepwise: true, newCluster: true}, budget{restores: 1, stops: 1, wipes: 2}},
	{
		deployment{replicas: 2, spares: 1, staleViews: true, newCluster: true},
		budget{writes: 1, restores: 1, adds: 1, removes: 1},
	},
	{deployment{replicas: 2, spares: 2, newCluster: true}, budget{writes: 1, restores: 1, adds: 2, removes: 2}},
}

// failure is a scenario in which a property depends on certain rules.
type failure struct {
	want property
	deployment
	budget
}

var replicationFailures = map[string]failure{
	"SyncsBeforeFetch":    {lostRow, empty, budget{writes: 1, lags: 1, stops: 2, crashes: 1, wipes: 1}},
	"SyncsBeforeCommit":   {lostRow, empty, budget{writes: 1, lags: 1, stops: 2, crashes: 1, wipes: 1}},
	"FencesFetches":       {lostRow, staleViews, budget{writes: 1, handovers: 2}},
	"TruncatesByEpoch":    {lostRow, empty, budget{writes: 2, handovers: 2}},
	"EnforcesMinISR":      {lostRow, empty, budget{writes: 1, lags: 2, stops: 1}},
	"AwaitsHighWatermark": {lostRow, n3Lags, budget{handovers: 1}},
	"AwaitsEpochStart":    {lostRow, n3Lags, budget{writes: 1, handovers: 2}},
	"NamesIncarnation":    {lostRow, n3Lags, budget{stops: 1, wipes: 1, handovers: 1}},
	"CountsProposed":      {lostRow, empty, budget{writes: 1, lags: 1, handovers: 1}},
	"FencesProposals":     {neverRecovers, empty, budget{writes: 1, stops: 1}},
	"CommitsOwnEpoch": {
		lostRow, deployment{replicas: 2, minISR: 1}, budget{writes: 2, handovers: 1, pauses: 1, stops: 1, crashes: 1},
	},

	"ChecksDirectory":   {lostRow, inSync, budget{stops: 3, wipes: 1}},
	"DetectsOldCopy":    {lostRow, n3Lags, budget{stops: 2, oldCopies: 1}},
	"SuspectsUnclean":   {lostRow, nonSyncing, budget{stops: 2, crashes: 1}},
	"KeepsEligible":     {neverRecovers, empty, budget{stops: 3}},
	"RemovesStopped":    {neverRecovers, deployment{stepwise: true}, budget{stops: 3}},
	"KeepsStatus":       {neverRecovers, n3Lags, budget{stops: 3}},
	"RequiresSuspect":   {lostRow, n3Lags, budget{stops: 2, crashes: 1, wipes: 1}},
	"AwaitsAllLogs":     {lostRow, deployment{nonSyncing: n1}, budget{writes: 1, pauses: 1, stops: 2, crashes: 1}},
	"KeepsStricter":     {lostRow, deployment{nonSyncing: n1}, budget{writes: 1, pauses: 1, stops: 2, crashes: 2}},
	"SyncsBeforeReport": {lostRow, deployment{loaded: n1 | n3}, budget{stops: 4, crashes: 2, wipes: 2}},
	"DiscardsReports":   {lostRow, n3Lags, budget{stops: 3, crashes: 1, wipes: 1}},
	"SettlesFirst":      {lostRow, stepwise, budget{stops: 1, wipes: 1, lags: 1}},
	"HidesRestarted":    {lostRow, stepwise, budget{stops: 1, wipes: 1}},
	"FencesReports": {
		lostRow, deployment{replicas: 2, minISR: 1, loaded: n1, nonSyncing: n1 | n2}, budget{stops: 2, crashes: 2},
	},

	"HandsOver":         {neverRecovers, empty, budget{hangs: 1}},
	"FencesDamaged":     {lostRow, inSync, budget{damages: 1, handovers: 1}},
	"DeclaresDegraded":  {lostRow, empty, budget{writes: 1, stops: 3, runningCopies: 1}},
	"RequiresWitnesses": {lostRow, n3Lags, budget{stops: 2, runningCopies: 1}},
	"FinishesDeletion":  {lostRow, inSync, budget{adds: 1, removes: 1, handovers: 1}},
	"KeepsLastRecord":   {lostRow, inSync, budget{writes: 1, lags: 1, trims: 1, stops: 2, crashes: 1, wipes: 1}},

	"ChecksAssignment":    {lostRow, inSync, budget{adds: 1, removes: 1, handovers: 1}},
	"KeepsMinISR":         {neverRecovers, n3Lags, budget{removes: 1, stops: 1, wipes: 1}},
	"KeepsOutOfSync":      {lostRow, nonSyncing, budget{stops: 2, crashes: 2, removes: 1}},
	"IgnoresSnapshotISR":  {lostRow, empty, budget{writes: 1, lags: 1, restores: 1}},
	"CountsMissing":       {lostRow, newCluster, budget{restores: 1, wipes: 2}},
	"CountsEarlierLosses": {lostRow, newCluster, budget{restores: 1, stops: 1, wipes: 2}},
	"KeepsMissing":        {lostRow, newCluster, budget{restores: 2, wipes: 2}},
	"AdoptsReplicas":      {lostRow, oneReplica, budget{restores: 1, adds: 1, removes: 1}},
	"AwaitsUnregistered":  {lostRow, oneReplica, budget{restores: 1, adds: 1, removes: 1}},
	"KeepsUnassigned":     {lostRow, oneReplica, budget{restores: 1, adds: 1, removes: 1}},
	"BlocksMoves": {
		lostRow,
		deployment{replicas: 1, minISR: 1, spares: 2, loaded: n1, newCluster: true},
		budget{restores: 1, adds: 2, removes: 1},
	},
	"SuspectsAdded": {
		neverRecovers,
		deployment{replicas: 2, spares: 2, newCluster: true},
		budget{restores: 1, adds: 2, stops: 1, crashes: 1},
	},
}

// Tablet servers replicate a bucket while they fail, lose disks, and are moved and restored.
func TestReplication(t *testing.T) {
	testkit.Slow(t)
	scenarios := smallScenarios
	if *full {
		scenarios = append(scenarios, largeScenarios...)
	}
	all := allRules[replicationRules]()
	for _, sc := range scenarios {
		checkHolds(t, sc.String(), all.system(sc))
	}
	checkRules(t, func(rules replicationRules, rule string) (system[replication], property) {
		f := replicationFailures[rule]
		return f.system(t, rules), f.want
	})
}

// A protocol that has only an ISR, whose last members stay in it when they fail, loses rows or
// leaders in five ways.
func TestPlainISR(t *testing.T) {
	together := deployment{loaded: n2 | n3, stepwise: true} // failures that are settled in one step
	var found strings.Builder
	for _, c := range []struct {
		name         string
		directoryIDs bool
		failure
	}{
		{"an empty server is elected", false, failure{lostRow, inSync, budget{stops: 3, wipes: 1}}},
		{"a delayed ISR change adds an empty server", true, failure{lostRow, n3Lags, budget{stops: 2, wipes: 1}}},
		{"a restore revives an old ISR", true, failure{lostRow, empty, budget{writes: 1, lags: 2, restores: 1}}},
		{"a dead server stays in the ISR", true, failure{neverRecovers, together, budget{stops: 2}}},
		{"the last ISR member loses its disk", true, failure{neverRecovers, inSync, budget{stops: 3, wipes: 1}}},
	} {
		r := allRules[replicationRules]()
		r.DeclaresDegraded = false
		r.EnforcesMinISR = false
		r.NamesIncarnation = false
		r.DetectsOldCopy = false
		r.SuspectsUnclean = false
		r.KeepsEligible = false
		r.RemovesStopped = false
		r.IgnoresSnapshotISR = false
		r.ChecksDirectory = c.directoryIDs
		sys := c.system(t, r)

		// Shorter traces show other failures. To select this one, require the whole budget to be
		// spent, and a proposal to add a follower if a replica stays down.
		broken := sys.broken
		mustRecover := sys.mustRecover
		sys.mustRecover = func(s replication) bool {
			l := s.bucket.leader
			proposes := s.isServing(l) && s.servers[l].lead.proposed&s.running != 0
			selected := s.running == s.bucket.replicas || proposes
			return s.left == budget{} && selected && mustRecover(s)
		}

		sys.broken = func(s replication) property {
			if s.left != (budget{}) {
				return intact
			}
			return broken(s)
		}

		o := exploreUntil(sys, c.want)
		if o.broken != c.want {
			t.Errorf("%s: violated property = %q, want %q", c.name, o.broken, c.want)
		}
		printOutcome(&found, "When "+c.name, sys.setup, o)
	}

	t.Logf("\n%s", &found)
	compare(t, found.String())
}

// system returns the scenario under the given rules. With -full, it first checks that the scenario
// has no violation with all rules on.
func (f failure) system(t *testing.T, rules replicationRules) system[replication] {
	sc := scenario{f.deployment, f.budget}
	if *full {
		checkHolds(t, sc.String(), allRules[replicationRules]().system(sc))
	}
	sys := rules.system(sc)
	sys.setup = sc.String()
	return sys
}

// String lists the fields that are set.
func (sc scenario) String() string {
	var fields []string
	for _, v := range []reflect.Value{reflect.ValueOf(sc.deployment), reflect.ValueOf(sc.budget)} {
		for i := range v.NumField() {
			value := fmt.Sprint(v.Field(i))
			if v.Field(i).Type() == reflect.TypeFor[serverSet]() {
				value = ""
				for x := range serverSet(v.Field(i).Uint()).all {
					value += fmt.Sprint("+n", x+1)
				}
			}
			if !v.Field(i).IsZero() {
				fields = append(fields, v.Type().Field(i).Name+"="+strings.TrimPrefix(value, "+"))
			}
		}
	}
	return strings.Join(fields, " ")
}
