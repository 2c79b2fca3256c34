package history

import (
	"testing"

	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
)

func TestCountRestarts_IgnoresFirstStarts(t *testing.T) {
	events := []cluster.Event{
		{Kind: "kill", Text: "kill n1"},
		{Kind: "start", Text: "start n4"},
		{Kind: "start", Text: "start n1"},
		{Kind: "stop", Text: "stop n2"},
	}
	if got := countRestarts(events); got != 1 {
		t.Errorf("countRestarts = %d, want 1", got)
	}
}
