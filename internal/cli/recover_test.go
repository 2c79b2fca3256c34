package cli

import (
	"strings"
	"testing"

	"github.com/stavedb/stave/api"
)

// A new cluster is suggested only if nothing else helps, and from the log that would have won an
// election.
func TestPlanRecovery(t *testing.T) {
	member := func(id, role string, log ...uint64) api.Member {
		m := api.Member{ID: id, Role: role, Reachable: new(bool)}
		if len(log) == 2 {
			*m.Reachable = true
			m.LogTerm, m.LogIndex = &log[0], &log[1]
		}
		return m
	}
	for _, tt := range []struct {
		name    string
		leader  string
		members []api.Member
		best    string
		lost    bool
		want    string
	}{
		{"all is well", "a", []api.Member{member("a", "voter", 2, 9), member("b", "voter", 2, 9)}, "", false, "nothing to recover"},
		{"one of three", "a", []api.Member{member("a", "voter", 2, 9), member("b", "voter", 2, 9), member("c", "voter")}, "", false, "stave cluster remove c"},
		{"two of three", "", []api.Member{member("a", "voter"), member("b", "voter", 2, 9), member("c", "voter")}, "b", true, "If enough of a, c come back"},
		{"half of four", "", []api.Member{member("a", "voter"), member("b", "voter", 3, 5), member("c", "voter", 2, 9), member("d", "voter")}, "b", true, "a majority is 3"},
		{"the same term", "", []api.Member{member("a", "voter", 3, 5), member("b", "voter", 3, 6), member("c", "voter"), member("d", "voter"), member("e", "voter")}, "b", true, "On the machine of b"},
		{"one without a vote has most", "", []api.Member{member("a", "voter", 3, 5), member("b", "non_voter", 3, 6), member("c", "voter"), member("d", "voter")}, "b", true, "On the machine of b"},
		{"no leader", "", []api.Member{member("a", "voter", 2, 9), member("b", "voter", 2, 8), member("c", "voter")}, "a", false, "a majority, but there is no leader"},
		{"nobody", "", []api.Member{member("a", "voter"), member("b", "voter"), member("c", "voter")}, "", true, "0 of 3 voters answer"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			p := planRecovery(api.ClusterStatus{Leader: tt.leader, Members: tt.members, Settings: api.Settings{Voters: 3, RemoveAfterMS: 60_000}})
			if text := strings.Join(p.Steps, "\n"); p.Best != tt.best || p.Lost != tt.lost || !strings.Contains(text, tt.want) || strings.Contains(text, "--voters 3 --remove-after 1m0s") != (p.Best != "") {
				t.Errorf("best %q, lost %t:\n%s", p.Best, p.Lost, text)
			}
		})
	}
}
