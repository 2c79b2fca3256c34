package cli

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// runningReshard is a 'stave reshard' command that is waiting.
type runningReshard struct {
	out, errs syncBuffer
	interrupt context.CancelFunc
	code      chan int
}

func startReshard(t *testing.T, r runner) *runningReshard {
	ctx, cancel := context.WithCancel(t.Context())
	running := &runningReshard{interrupt: cancel, code: make(chan int, 1)}
	go func() {
		running.code <- r.start(ctx, &running.out, &running.errs, "reshard", "shop.users", "--buckets", "5")
	}()
	running.awaitProgress(t, "copying")
	return running
}

func (r *runningReshard) awaitProgress(t *testing.T, text string) {
	t.Helper()
	deadline := time.After(30 * time.Second)
	poll := time.Tick(10 * time.Millisecond)
	for !strings.Contains(r.errs.String(), text) {
		select {
		case <-poll:
		case <-deadline:
			t.Fatalf("standard error = %q, want it to contain %q", r.errs.String(), text)
		}
	}
}

func TestReshard_WaitsAndCanBeInterruptedOrCanceled(t *testing.T) {
	t.Parallel()
	r, _ := newDev(t, 1)
	c := r.newClient(t)
	server := testkit.Must(c.Do(t.Context(), syscmd.RegisterServer{
		ID: 1, DirectoryID: "d", Listeners: []string{"h:1"}, TTL: syscmd.MaxServerTTL, Copies: true,
	}))(t)
	r.must(t, "database", "create", "shop")
	r.must(t, "table", "create", "shop.users", "--column", "id INT", "--buckets", "1")
	report := func(stage catalog.CopyStage, copied catalog.LogOffset) {
		table, _, err := c.Table(t.Context(), "shop.users")
		if err != nil {
			t.Fatal(err)
		}
		_, epoch := table.Placement.Leader(0)
		testkit.Must(c.Do(t.Context(), syscmd.ReportCopies{
			Server: 1, Incarnation: server.ServerIncarnation, Buckets: []syscmd.CopyReport{{
				Bucket: catalog.BucketRef{Table: table.ID}, LeaderEpoch: epoch, Successor: table.Reshard.Successor.V,
				Seal: table.Reshard.Seal, Stage: stage, Copied: copied, End: 10,
			}},
		}))(t)
	}

	canceled := startReshard(t, r)
	r.must(t, "reshard", "shop.users", "--cancel")
	if code := <-canceled.code; code != 1 {
		t.Errorf("exit code after a cancellation = %d, want 1", code)
	}
	canceled.awaitProgress(t, "the reshard was canceled; the rows are unchanged")

	interrupted := startReshard(t, r)
	report(catalog.CopyBehind, 4)
	interrupted.awaitProgress(t, "copying, 40% (4 of 10 records)")
	interrupted.awaitProgress(t, "the source has one bucket")
	interrupted.interrupt()
	if code := <-interrupted.code; code != 1 {
		t.Errorf("exit code after an interruption = %d, want 1", code)
	}
	interrupted.awaitProgress(t, "the reshard continues")
	if list := r.must(t, "table", "list", "shop"); !strings.Contains(list, "shop.users (resharding to 5, 40%)") {
		t.Errorf("tables = %q, want the progress of the reshard", list)
	}

	resumed := startReshard(t, r)
	report(catalog.CopyCaughtUp, 10)
	report(catalog.CopyFinished, 10)
	code := <-resumed.code
	row := strings.Join(strings.Fields(resumed.out.String()), " ")
	if code != 0 || !strings.Contains(row, "shop.users 2 5 1 ") {
		t.Errorf("exit code %d, output %q and errors %q, want table 2 with 5 buckets at epoch 1", code, row, &resumed.errs)
	}
}

// An import keeps the result of a committed reshard, and omits a reshard in progress. It once took the count of a
// resharded partition for a contradiction of the layout history.
func TestExport_InEachReshardPhase(t *testing.T) {
	t.Parallel()
	r, _ := newDev(t, 1)
	c := r.newClient(t)
	server := testkit.Must(c.Do(t.Context(), syscmd.RegisterServer{
		ID: 1, DirectoryID: "d", Listeners: []string{"h:1"}, TTL: syscmd.MaxServerTTL, Copies: true,
	}))(t)
	r.must(t, "database", "create", "shop")

	// report ends a phase of the reshard of a table, or of its partition "p".
	report := func(path string, stage catalog.CopyStage) {
		bucket, reshard, _ := sourceOf(t, c, path)
		testkit.Must(c.Do(t.Context(), syscmd.ReportCopies{
			Server: 1, Incarnation: server.ServerIncarnation,
			Buckets: []syscmd.CopyReport{{Bucket: bucket, Successor: reshard.Successor.V, Seal: reshard.Seal, Stage: stage}},
		}))(t)
	}

	phasesEnded := map[string]int{}
	stages := []catalog.CopyStage{catalog.CopyCaughtUp, catalog.CopyFinished}
	for ended := range len(stages) + 1 {
		for _, kind := range []string{"table", "partition"} {
			path := fmt.Sprint("shop.", kind, ended)
			start := catalog.ReshardTable{Table: path, Buckets: 5}
			if kind == "table" {
				r.must(t, "table", "create", path, "--column", "id INT", "--buckets", "1")
			} else {
				r.must(t, "table", "create", path, "--column", "id INT", "--column", "dt STRING", "--partition-key", "dt")
				r.must(t, "partition", "create", path, "dt=p")
				start.Partition = catalog.PartitionSpec{{Key: "dt", Value: "p"}}
			}

			testkit.Must(c.Do(t.Context(), start))(t)
			for _, stage := range stages[:ended] {
				report(path, stage)
			}
			phasesEnded[path] = ended
		}
	}

	file := filepath.Join(t.TempDir(), "export.jsonl")
	if err := os.WriteFile(file, []byte(r.must(t, "export")), 0o600); err != nil {
		t.Fatal(err)
	}
	target, _ := newDev(t, 1)
	target.must(t, "import", file)

	imported := target.newClient(t)
	for path, ended := range phasesEnded {
		want, _, _ := sourceOf(t, c, path)
		got, reshard, origin := sourceOf(t, imported, path)
		isCommitted := ended == len(stages)
		if got != want || reshard != nil || origin.IsPending() || (origin != nil) != isCommitted {
			t.Errorf("%s has %s, reshard %v and origin %v, want %s and committed = %v",
				path, got, reshard, origin, want, isCommitted)
		}
	}
}

// sourceOf returns the first bucket, the reshard and the origin of a table without partitions, or of its partition "p".
func sourceOf(t *testing.T, c *client.Client, path string) (catalog.BucketRef, *catalog.Reshard, *catalog.Origin) {
	t.Helper()
	table, _, err := c.Table(t.Context(), path)
	if err != nil {
		t.Fatal(err)
	}
	if !table.Partitioned() {
		return catalog.BucketRef{Table: table.ID}, table.Reshard, table.Origin
	}

	row, _, err := c.Partition(t.Context(), path, "p")
	if err != nil {
		t.Fatal(err)
	}
	p := row.Partition
	return catalog.BucketRef{Table: table.ID, Partition: catalog.Some(p.ID)}, p.Reshard, p.Origin
}
