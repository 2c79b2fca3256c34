package balance

import (
	"testing"

	"github.com/stavedb/stave/catalog"
)

func TestTopology_CountsWorkOfSearches(t *testing.T) {
	var servers []*catalog.Server
	for id := range catalog.ServerID(5) {
		servers = append(servers, &catalog.Server{ID: id, Live: true})
	}
	cluster := NewTopology(servers)

	cluster.updateLeast()
	if cluster.examined != 5 {
		t.Errorf("examined %d servers for the lower bounds, want 5", cluster.examined)
	}

	cluster.chooseTarget(cluster.eligible[:2], nil)
	if want := 5 + 2*5; cluster.examined != want {
		t.Errorf("examined %d servers after choosing a target, want %d", cluster.examined, want)
	}
}
