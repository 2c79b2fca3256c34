package health

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/stavedb/stave/catalog"
)

// votersOf returns the voters n1, n2 and so on, each of which is up to date (u), behind (b) or down (d).
func votersOf(states string) (voters []VoterFacts) {
	for i, state := range states {
		voters = append(voters, VoterFacts{ID: fmt.Sprint("n", i+1), IsReachable: state != 'd', IsUpToDate: state == 'u'})
	}
	return voters
}

func TestDecideStop(t *testing.T) {
	three := votersOf("uuu")
	first := catalog.Some(catalog.ServerID(1))
	idle := ServerFacts{ID: 1, IsServing: true}
	needed := ServerFacts{ID: 2, IsServing: true, Waiting: 4}
	silent := ServerFacts{ID: 2, IsServing: true, IsSilent: true}
	stopped := ServerFacts{ID: 2, Waiting: 4, Indispensable: 4}
	second := catalog.Some(catalog.ServerID(2))

	for name, test := range map[string]struct {
		facts           StopFacts
		reason, warning string
	}{
		"healthy":         {facts: StopFacts{Voters: three, Servers: []ServerFacts{idle}}},
		"voter is down":   {facts: StopFacts{Voters: votersOf("udu")}, reason: "1 of 3 voters would remain"},
		"voter is behind": {facts: StopFacts{Node: "n1", Voters: votersOf("ubu")}, reason: "n2 has not caught up"},
		"itself is down":  {facts: StopFacts{Node: "n2", Voters: votersOf("udu")}},
		"non-voter":       {facts: StopFacts{Node: "n9", Voters: votersOf("udu")}},
		"one of five":     {facts: StopFacts{Voters: votersOf("duuuu")}},
		"two of five":     {facts: StopFacts{Voters: votersOf("dbuuu")}, reason: "n1 does not respond, n2 has not"},
		"one of four":     {facts: StopFacts{Voters: votersOf("uuud")}, reason: "the quorum is 3"},
		"all are behind":  {facts: StopFacts{Voters: votersOf("bbb")}, reason: "0 of 3"},
		"single node":     {facts: StopFacts{Voters: votersOf("u")}, warning: "with 1 voter,"},
		"two nodes":       {facts: StopFacts{Voters: votersOf("uu")}, warning: "with 2 voters"},
		"one of two":      {facts: StopFacts{Voters: votersOf("ub")}, reason: "n2 has not", warning: "with 2 voters"},
		"only a server":   {facts: StopFacts{Server: first, Voters: votersOf("udu"), Servers: []ServerFacts{idle}}},
		"only a node": {
			facts: StopFacts{Node: "n1", Voters: three, Servers: []ServerFacts{needed}}, warning: "no tablet server was checked",
		},
		"any server is needed": {
			facts: StopFacts{Voters: three, Servers: []ServerFacts{idle, needed}}, reason: "server 2, 4 buckets",
		},
		"another server is needed": {facts: StopFacts{Server: first, Servers: []ServerFacts{idle, needed}}},
		"server has stopped":       {facts: StopFacts{Server: second, Servers: []ServerFacts{stopped}, IsFailingOver: true}},
		"failover": {
			facts: StopFacts{Server: first, Servers: []ServerFacts{idle}, IsFailingOver: true}, reason: "being updated",
		},
		"another is silent": {facts: StopFacts{Server: first, Servers: []ServerFacts{idle, silent}}, reason: "2 is late"},
		"itself is silent":  {facts: StopFacts{Server: second, Servers: []ServerFacts{idle, silent}}},
		"single replica": {
			facts:   StopFacts{Server: first, Servers: []ServerFacts{{ID: 1, IsServing: true, Indispensable: 1}}},
			warning: "1 bucket cannot be written",
		},
		"shared storage": {facts: StopFacts{Server: second, Servers: []ServerFacts{idle, needed}, IsSharedStorage: true}},
		"last on shared storage": {
			facts:  StopFacts{Server: first, Servers: []ServerFacts{idle, stopped}, IsSharedStorage: true},
			reason: "no other tablet server",
		},
		"alone on shared storage": {
			facts: StopFacts{Server: first, Servers: []ServerFacts{idle}, IsSharedStorage: true}, warning: "the only one",
		},
	} {
		matches := func(got []string, want string) bool {
			if want == "" {
				return len(got) == 0
			}
			return slices.EqualFunc(got, []string{want}, strings.Contains)
		}
		if got := DecideStop(test.facts); !matches(got.Reasons, test.reason) || !matches(got.Warnings, test.warning) {
			t.Errorf("%s: got %q, want the reason %q and the warning %q", name, got, test.reason, test.warning)
		}
	}
}
