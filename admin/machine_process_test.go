package admin

import (
	"testing"

	"github.com/stavedb/stave/catalog"
)

// A replacement that kept the node's ID could not be repeated once its new server had registered.
func TestCheckSameProcess_AcceptsServerOfReplacement(t *testing.T) {
	machine := func(node string, server catalog.ServerID) Machine {
		return Machine{Node: node, Server: catalog.Some(server)}
	}
	servers := map[catalog.ServerID]*catalog.Server{
		2: {ID: 2, Node: "n2"}, 4: {ID: 4, Node: "n2"}, 3: {ID: 3, Node: "n3"},
	}

	tests := []struct {
		name             string
		old, replacement Machine
		isValid          bool
	}{
		{"new server", machine("n2", 2), machine("n2", 4), true},
		{"unnamed second server", machine("n2", 2), machine("n2", 5), false},
		{"new server in the old process", machine("n2", 2), machine("n5", 4), false},
		{"unnamed old server", Machine{Node: "n3"}, machine("n3", 3), false},
		{"removal", machine("n2", 2), Machine{}, false},
	}
	for _, tt := range tests {
		if err := checkSameProcess(tt.old, tt.replacement, servers); (err == nil) != tt.isValid {
			t.Errorf("%s: got %v, want valid = %t", tt.name, err, tt.isValid)
		}
	}
}
