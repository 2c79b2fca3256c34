package tablet

import (
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testkit"
)

func TestPeers_RepeatedEvictionsBackOff(t *testing.T) {
	const lag = time.Second
	const limit = maxProbationLags * lag
	type history struct {
		gaps      []time.Duration // between the evictions
		isOffline bool
		want      time.Duration // how long the follower is on probation after the last one
	}
	cases := map[string]history{
		"first":               {},
		"first for slow disk": {isOffline: true, want: 4 * lag},
		"same incident":       {gaps: []time.Duration{lag - 1}},
		"same slow incident":  {gaps: []time.Duration{lag - 1}, isOffline: true, want: 3*lag + 1},
		"second":              {gaps: []time.Duration{lag}, want: 4 * lag},
		"third":               {gaps: []time.Duration{lag, 2 * limit}, want: limit},
		"fourth":              {gaps: []time.Duration{lag, lag, lag}, want: limit},
		"long afterward":      {gaps: []time.Duration{lag, 2*limit + 1}},
	}
	isolateEach(t, Config{}, cases, func(t *testing.T, s *isolated, c history) {
		pos := Position{Follower: catalog.Lease{ID: 2, Incarnation: 1}, Offline: c.isOffline}
		s.peers.recordEviction(&pos, lag)
		for _, gap := range c.gaps {
			pass(gap)
			s.peers.recordEviction(&pos, lag)
		}
		restarted := Position{Follower: catalog.Lease{ID: 2, Incarnation: 2}}
		wantEqual(t, "verdict on the next incarnation", s.peers.verdictOn(2, &restarted), reliable)

		if c.want > 0 {
			pass(c.want - 1)
			wantEqual(t, "verdict before the limit", s.peers.verdictOn(2, &pos), onProbation)
			pass(1)
		}
		wantEqual(t, "verdict", s.peers.verdictOn(2, &pos), reliable)
	})
}

func (s *isolated) isStalled(id catalog.ServerID) bool {
	return s.peers.verdictOn(id, &Position{}) == stalled
}

func TestPeers_StallEndsWithProgressOrRestart(t *testing.T) {
	cases := map[string]func(*isolated){
		"progress": func(s *isolated) { s.peers.recordProgress(2) },
		"restart": func(s *isolated) {
			s.script.servers[1].Incarnation++
			testkit.Must(s.peers.list(s.t.Context(), time.Now()))(s.t)
		},
	}
	isolateEach(t, Config{}, cases, func(t *testing.T, s *isolated, revive func(*isolated)) {
		overdue := map[catalog.ServerID]bool{2: true}
		testkit.Must(s.peers.list(t.Context(), time.Now()))(t)
		wantEqual(t, "newly stalled", s.peers.recordRound(overdue, time.Second), serverIDs{2})
		testkit.Must(s.peers.list(t.Context(), time.Now()))(t)
		wantEqual(t, "newly stalled in the next round", s.peers.recordRound(overdue, time.Second), nil)

		revive(s)
		wantEqual(t, "stalled", s.isStalled(2), false)
		pass(time.Second)
		wantEqual(t, "newly stalled at the limit", s.peers.recordRound(overdue, time.Second), nil)
		pass(1)
		wantEqual(t, "newly stalled after the limit", s.peers.recordRound(overdue, time.Second), serverIDs{2})
	})
}

func TestPeerAddr_QueriesClusterOnlyIfNeeded(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		s.script.servers[2].Listeners = []string{"NAME://three:1"}
		s.script.servers[3].Listeners = nil
		wantEqual(t, "address", testkit.Must(s.PeerAddr(t.Context(), 2))(t), "peer:1")
		wantEqual(t, "named address", testkit.Must(s.PeerAddr(t.Context(), 3))(t), "three:1")
		wantEqual(t, "queries", s.script.lists, 1)

		s.script.servers = append(s.script.servers, &catalog.Server{ID: 5, Listeners: []string{"new:1"}})
		wantEqual(t, "address of a new server", testkit.Must(s.PeerAddr(t.Context(), 5))(t), "new:1")
		for _, id := range []catalog.ServerID{4, 6} {
			_, err := s.PeerAddr(t.Context(), id)
			wantError(t, err, catalog.ErrServerNotExist)
		}

		pass(roundInterval)
		s.script.listErr = errInjected
		_, err := s.PeerAddr(t.Context(), 2)
		wantError(t, err, errInjected)
	})
}
