package raftnode

import (
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
)

// A member that responds just in time for one part of a list does not get another second for the next part.
func TestConnectionQuery_SlowMemberHasOneBudget(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		leader := c.leader()
		slow := c.followers()[0]
		healthy := c.followers()[1]
		slow.Monitor().SetConnections(func(catalog.ClientID) (Connection, bool) {
			time.Sleep(membersTimeout * 9 / 10)
			return Connection{}, false
		})
		healthy.Monitor().SetConnections(func(id catalog.ClientID) (Connection, bool) {
			return Connection{Session: id, Node: healthy.cfg.ID}, true
		})

		query := leader.Monitor().QueryConnections()
		start := time.Now()
		for session := range catalog.ClientID(4) {
			if found := query.Find(t.Context(), []catalog.ClientID{session}); len(found) != 1 {
				t.Errorf("session %d has the connections %v, want the one to %s", session, found, healthy.cfg.ID)
			}
		}
		limit := membersTimeout + leader.replica.Slack()
		if took := time.Since(start); took > limit {
			t.Errorf("the query took %s, want at most %s", took, limit)
		}
	})
}
