package raftnode

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/syscmd"
)

// Each health issue that is derived from the state describes its cause and a remedy. The issue is
// cleared once the cause is resolved.
func TestStateHealth(t *testing.T) {
	tx := state.New().Begin()
	rev := catalog.Revision(0)
	apply := func(cmd catalog.Command) {
		t.Helper()
		rev++
		if r, _ := tx.Apply(rev, state.Envelope{Wall: 1}, cmd); r.Err() != nil {
			t.Fatal(r.Err())
		}
	}

	want := func(code string, texts ...string) {
		t.Helper()
		got := stateHealth(tx.View())
		if code == "" && len(got) == 0 {
			return
		}
		if len(got) != 1 || got[0].Code != code {
			t.Fatalf("health issues = %v, want %s", got, code)
		}

		for _, text := range texts {
			if !strings.Contains(got[0].Message, text) {
				t.Errorf("health message %q does not contain %q", got[0].Message, text)
			}
		}
	}

	for range state.MaxClients*9/10 - 1 {
		apply(syscmd.RegisterClient{Name: "loop"})
	}

	want("")
	apply(syscmd.RegisterClient{Name: "other"})
	want("OVERLOADED", "9000 of 10000", `8999 of them by clients named "loop"`)
	apply(syscmd.UnregisterClient{ID: 1})
	want("")

	apply(catalog.CreateDatabase{Name: "d"})
	row := catalog.Table{
		ID: 9, Path: "d.t", NextColumn: 2, Buckets: 1, Schemas: []catalog.Schema{
			{ID: 1, Columns: []catalog.Column{{ID: 1, Name: "a", Type: "INT"}}},
		},
		History: []catalog.LayoutEntry{{Buckets: 1}}, Replication: 1,
	}

	apply(syscmd.ImportBatch{Import: catalog.ImportID{Revision: 1}, Tables: []syscmd.ImportTable{{Table: row}}})
	want("TABLE_IMPORTING", "d.t", "drop the tables")
	apply(catalog.DropTable{Table: "d.t"})
	want("")
}

// A node no longer reports failed leader tasks after it has lost leadership.
func TestNode_HealthAfterLeading(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		l := c.leader()
		l.duties.taskErrors.set("purge", errors.New("disk on fire"))
		if h := l.Status().Health; len(h) != 1 {
			t.Errorf("unexpected health issues on the leader: %v", h)
		}
		if err := l.TransferLeadership(t.Context(), c.followers()[0].cfg.ID); err != nil {
			t.Fatal(err)
		}

		time.Sleep(time.Second)
		if h := l.Status().Health; len(h) != 0 {
			t.Errorf("unexpected health issues on a follower: %v", h)
		}
	})
}
