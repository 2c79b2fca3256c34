package tablet

import (
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/syscmd"
)

func TestDecideISR(t *testing.T) {
	second := followerFacts{lease: catalog.Lease{ID: 2, Incarnation: 7}, membership: member}
	third := followerFacts{lease: catalog.Lease{ID: 3, Incarnation: 8}, membership: member}
	fourth := followerFacts{lease: catalog.Lease{ID: 4, Incarnation: 9}}

	// Each case combines some of these changes to a healthy leader of servers 1 to 3, which is moving to server 4.
	type change func(*leaderFacts)
	unresponsive := func(id int) change { return func(f *leaderFacts) { f.followers[id-2].isUnresponsive = true } }
	offline := func(id int) change { return func(f *leaderFacts) { f.followers[id-2].isOffline = true } }
	registered := func(r registrationState) change { return func(f *leaderFacts) { f.followers[2].registration = r } }
	logIs := func(c leaderCondition) change { return func(f *leaderFacts) { f.condition = c } }
	minISR1 := func(f *leaderFacts) { f.state.MinISR = 1 }
	joins := func(f *leaderFacts) { f.followers[2].membership = joining }
	complete := func(f *leaderFacts) { f.followers[2].isComplete = true }
	proposed := func(f *leaderFacts) { f.followers[2].isProposed = true }
	twoFollowers := func(f *leaderFacts) { f.followers = f.followers[:2] }
	noSuccessor := func(f *leaderFacts) { f.mayRequestSuccessor = false }
	yields := func(f *leaderFacts) { f.state.Yield = true }
	appends := func(f *leaderFacts) { f.hasUndecidedAppends = true }
	resigning := func(f *leaderFacts) { f.isResigning = true }
	degraded := func(f *leaderFacts) { f.mustDeclareDegraded = true }
	full := func(f *leaderFacts) { f.isFull = true }
	space := func(id int) change { return func(f *leaderFacts) { f.followers[id-2].hasSpace = true } }
	current := registered(registrationCurrent)

	all := serverIDs{1, 2, 3}
	nothing := isrDecision{isr: all}
	newEpoch := isrDecision{isNeeded: true, isr: all}
	resigns := isrDecision{isNeeded: true, isr: all, resign: true}
	hung := isrDecision{isNeeded: true, isr: all, stall: syscmd.StallStorage}
	without3 := isrDecision{isNeeded: true, isr: serverIDs{1, 2}, dismissed: serverIDs{3}}
	alone := isrDecision{isNeeded: true, isr: serverIDs{1}, dismissed: serverIDs{2, 3}}
	dismisses4 := isrDecision{isr: all, dismissed: serverIDs{4}}

	cases := map[string]struct {
		changes []change
		want    isrDecision
	}{
		"healthy":               {nil, nothing},
		"unresponsive member":   {[]change{unresponsive(3)}, without3},
		"offline member":        {[]change{offline(3)}, without3},
		"unresponsive outsider": {[]change{unresponsive(4)}, nothing},
		"unresponsive joiner":   {[]change{joins, complete, current, unresponsive(4)}, dismisses4},

		"complete outsider": {[]change{complete, current}, nothing},
		"incomplete joiner": {[]change{joins, current}, nothing},
		"unknown joiner":    {[]change{joins, complete}, nothing},
		"departed joiner":   {[]change{joins, complete, registered(registrationEnded)}, dismisses4},
		"departed, behind":  {[]change{joins, registered(registrationEnded)}, dismisses4},
		"complete joiner": {
			[]change{joins, complete, current},
			isrDecision{isNeeded: true, isr: serverIDs{1, 2, 3, 4}, added: []catalog.Lease{fourth.lease}},
		},

		"opening log":                {[]change{logIs(logIsOpening)}, nothing},
		"hung log":                   {[]change{logIs(logIsHung)}, hung},
		"hung log without successor": {[]change{logIs(logIsHung), noSuccessor}, nothing},
		"cut off": {
			[]change{unresponsive(2), unresponsive(3)},
			isrDecision{isNeeded: true, isr: serverIDs{1}, dismissed: serverIDs{2, 3}, stall: syscmd.StallFollowers},
		},
		"cut off without successor": {[]change{unresponsive(2), unresponsive(3), noSuccessor}, alone},
		"cut off, but can commit":   {[]change{unresponsive(2), unresponsive(3), minISR1}, alone},
		"half are unresponsive":     {[]change{twoFollowers, unresponsive(2), offline(3)}, alone},

		"yields":                  {[]change{yields}, resigns},
		"yields with appends":     {[]change{yields, appends}, nothing},
		"yields with opening log": {[]change{yields, appends, logIs(logIsOpening)}, resigns},
		"yields with hung log":    {[]change{yields, logIs(logIsHung)}, hung},
		"yields and cannot commit": {
			[]change{yields, appends, offline(2), offline(3)},
			isrDecision{isNeeded: true, isr: serverIDs{1}, dismissed: serverIDs{2, 3}, resign: true},
		},

		"full leader":                     {[]change{full, space(2), space(3)}, hung},
		"full leader with appends":        {[]change{full, space(2), space(3), appends}, nothing},
		"full leader and follower":        {[]change{full, space(2), space(4)}, nothing},
		"full leader, departing follower": {[]change{full, space(2), space(3), unresponsive(3)}, without3},

		"open proposal":    {[]change{proposed}, newEpoch},
		"open resignation": {[]change{resigning}, newEpoch},
		"degraded":         {[]change{degraded}, newEpoch},
	}
	for name, c := range cases {
		facts := leaderFacts{
			state:               catalog.BucketState{ISR: serverIDs{1, 2, 3}, MinISR: 2},
			followers:           []followerFacts{second, third, fourth},
			mayRequestSuccessor: true,
		}
		for _, apply := range c.changes {
			apply(&facts)
		}

		got := decideISR(&facts)
		if diff := cmp.Diff(c.want, got, cmp.AllowUnexported(got), cmpopts.EquateEmpty()); diff != "" {
			t.Errorf("%s (-want +got):\n%s", name, diff)
		}
		wantEqual(t, name+": ISR of the feed", facts.state.ISR, all)
	}
}
