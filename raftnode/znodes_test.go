package raftnode

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/catalog/znode"
)

// A full feed delays the state machine, and fails only if its reader is stuck.
func TestZnodeFeed_WaitsForReader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &ZnodeFeed{state: state.New(), published: make(chan struct{}, 1)}
		st := f.Start()
		event := znode.Event{Type: znode.Created, Path: strings.Repeat("x", 16<<10)}
		burst := []*catalog.Event{{Znodes: slices.Repeat([]znode.Event{event}, 5000)}}
		const bursts = 3
		go func() {
			for range bursts + 1 {
				f.publish(st, burst)
				f.awaitRoom()
			}
		}()

		for range bursts {
			time.Sleep(maxZnodeWait / 2)
			if _, events, err := f.Next(t.Context()); err != nil || len(events) != 1 {
				t.Fatalf("Next() = %d commands, error %v; want 1 command", len(events), err)
			}
		}

		time.Sleep(2 * maxZnodeWait)
		if _, _, err := f.Next(t.Context()); !errors.Is(err, errZnodeBacklog) {
			t.Errorf("Next() after a long pause = %v, want %v", err, errZnodeBacklog)
		}
	})
}
