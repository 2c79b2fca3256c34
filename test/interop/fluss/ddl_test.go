package fluss

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stavedb/stave/test/interop/internal/flusscluster"
)

const (
	ddlInterval = 50 * time.Millisecond
	// ddlDatabase contains the tables that the DDL workload creates.
	ddlDatabase = "ddl"
)

// call is one DDL request, INSERT job or server restart.
type call struct {
	start, end time.Time
	err        error
}

func (c call) overlaps(other call) bool {
	return c.start.Before(other.end) && other.start.Before(c.end)
}

// ddlWorkload creates and drops databases and tables, one request at a time.
type ddlWorkload struct {
	admin *flusscluster.Client
	// The databases and tables maps record whether each name must exist. A name is removed from its
	// map after a failed request, because the outcome is unknown. While the run method is
	// executing, no other code may access the maps.
	databases, tables map[string]bool

	// This mutex is held during each call, so locking it pauses the workload.
	pause sync.Mutex

	mu    sync.Mutex
	calls []call
	// This channel receives the start time of each successful call, if a receiver is waiting.
	succeeded chan time.Time
}

func newDDLWorkload(admin *flusscluster.Client) *ddlWorkload {
	return &ddlWorkload{
		admin: admin, databases: map[string]bool{}, tables: map[string]bool{}, succeeded: make(chan time.Time),
	}
}

// run sends a request every ddlInterval until the stop channel is closed. Most requests create a
// database, and some of the created objects are dropped soon afterward. Few tables are created,
// because each table has its own log.
func (w *ddlWorkload) run(ctx context.Context, stop <-chan struct{}) error {
	if err := w.admin.Exec(ctx, "createDatabase "+ddlDatabase); err != nil {
		return err
	}

	tick := time.NewTicker(ddlInterval)
	defer tick.Stop()

	for i := 0; ; i++ {
		objects := w.databases
		verb := "createDatabase"
		name := objectName(i)
		create := true
		switch {
		case i%40 == 0:
			objects = w.tables
			verb = "createTable " + ddlDatabase
		case i%80 == 20 && w.tables[objectName(i-20)]:
			objects = w.tables
			verb = "dropTable " + ddlDatabase
			name = objectName(i - 20)
			create = false
		case i%4 == 3 && w.databases[objectName(i-2)]:
			verb = "dropDatabase"
			name = objectName(i - 2)
			create = false
		}

		switch err := w.call(ctx, verb+" "+name); {
		case errors.Is(err, flusscluster.ErrClientExited):
			return err
		case err != nil:
			delete(objects, name)
		default:
			objects[name] = create
		}

		select {
		case <-tick.C:
		case <-stop:
			return nil
		}
	}
}

func objectName(i int) string { return fmt.Sprint("object", i) }

func (w *ddlWorkload) call(ctx context.Context, request string) error {
	w.pause.Lock()
	defer w.pause.Unlock()

	start := time.Now()
	err := w.admin.Exec(ctx, request)
	w.mu.Lock()
	w.calls = append(w.calls, call{start: start, end: time.Now(), err: err})
	w.mu.Unlock()
	if err == nil {
		select {
		case w.succeeded <- start:
		default:
		}
	}
	return err
}

// awaitSuccess waits until a call that started after the given time has succeeded.
func (w *ddlWorkload) awaitSuccess(ctx context.Context, after time.Time) error {
	ctx, cancel := context.WithDeadline(ctx, after.Add(2*time.Minute))
	defer cancel()
	for {
		select {
		case start := <-w.succeeded:
			if start.After(after) {
				return nil
			}
		case <-ctx.Done():
			return fmt.Errorf("wait for a successful DDL request: %w", context.Cause(ctx))
		}
	}
}

// since returns the calls that finished after the given time.
func (w *ddlWorkload) since(after time.Time) []call {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(w.calls), func(c call) bool { return !c.end.After(after) })
}

// verify checks that every acknowledged request is still in effect.
func (w *ddlWorkload) verify(t *testing.T) {
	t.Helper()
	lists := map[string]map[string]bool{"listDatabases": w.databases, "listTables " + ddlDatabase: w.tables}
	for request, want := range lists {
		names, err := w.admin.List(t.Context(), request)
		if err != nil {
			t.Fatal(err)
		}
		if len(want) == 0 {
			t.Errorf("%s: no request was acknowledged, so there is nothing to check", request)
		}

		slices.Sort(names)
		for name, exists := range want {
			if _, found := slices.BinarySearch(names, name); found != exists {
				t.Errorf("%s: %s exists = %t, want %t after an acknowledged request", request, name, found, exists)
			}
		}
	}
}

// longestStall returns the longest time between the start of a call and the next successful
// response. A call that fails quickly therefore does not shorten a stall.
func longestStall(calls []call) (longest time.Duration) {
	first := 0
	for i, c := range calls {
		longest = max(longest, c.end.Sub(calls[first].start))
		if c.err == nil {
			first = i + 1
		}
	}
	return longest
}

func failures(calls []call) (errs []error) {
	for _, c := range calls {
		if c.err != nil {
			errs = append(errs, c.err)
		}
	}
	return errs
}

func TestLongestStall_SpansFailedCalls(t *testing.T) {
	at := func(start, end int64, err error) call { return call{time.Unix(start, 0), time.Unix(end, 0), err} }
	failed := errors.New("failed")
	calls := []call{at(0, 3, nil), at(10, 11, failed), at(12, 13, failed), at(14, 15, nil), at(20, 24, nil)}
	if got := longestStall(calls); got != 5*time.Second {
		t.Errorf("longestStall = %v, want 5s", got)
	}
}
