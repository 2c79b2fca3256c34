package fsm

import (
	"errors"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/fsm/watch"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// A watch resumes from before a snapshot's history unless it matches an earlier event, whether the node had
// trimmed that event or not, and however many snapshots ago it occurred.
func TestSnapshot_SummarizesEarlierEvents(t *testing.T) {
	newHistory := func() *watch.History { return watch.New(watch.Config{MaxEvents: historyEvents.Get() + 2}) }
	history := newHistory()
	fd := newShop(t, Config{Publisher: history}, 1)
	write := func(cmd catalog.Command) catalog.Revision { return fd.do(cmd).Revision }

	created := write(catalog.PutKV{Key: "deleted"})
	deleted := write(catalog.DeleteKV{Key: "deleted"})
	write(catalog.PutKV{Key: "é"}) // these two keys share one byte
	write(catalog.PutKV{Key: "è"})
	retained := write(catalog.PutKV{Key: "retained"})
	for range historyEvents.Get() {
		write(catalog.PutKV{Key: "busy"})
	}

	f := fd.f
	for restarts := 1; restarts <= 2; restarts++ {
		file := persisted(t, f)
		history = newHistory()
		f = New(Config{Publisher: history})
		testkit.NoError(t, f.Restore(readCloser(file)))

		for _, tc := range []struct {
			prefix string
			from   catalog.Revision
			want   error
		}{
			{"idle", 0, nil},
			{"deleted", created, catalog.ErrCompacted},
			{"deleted", deleted, nil},
			{"è", deleted, catalog.ErrCompacted},
			{"ê", deleted, nil},
			{"retained", retained - 1, catalog.ErrCompacted},
			{"retained", retained, nil},
			{"busy", retained, nil},
		} {
			_, err := history.Subscribe(watch.Options{From: tc.from, Filter: watch.Filter{KeyPrefix: tc.prefix}})
			if !errors.Is(err, tc.want) {
				t.Errorf("restart %d: %q from revision %d: error = %v, want %v", restarts, tc.prefix, tc.from, err, tc.want)
			}
		}
	}
}
