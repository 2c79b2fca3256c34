package cli

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// counting returns a runner that adds the bytes that it receives to a counter.
func (r runner) counting(received *atomic.Int64) runner {
	return r.observed(func(n, _ int) error {
		received.Add(int64(n))
		return nil
	})
}

// wideTable returns a partitioned table with 200 columns.
func wideTable(buckets int32) client.TableSpec {
	spec := client.TableSpec{PartitionKeys: []string{"c0"}, Buckets: buckets}
	for i := range 200 {
		spec.Columns = append(spec.Columns, catalog.NewColumn{Name: fmt.Sprint("c", i), Type: "STRING"})
	}
	return spec
}

// A command downloads what it shows, and not the columns and buckets that belong to it.
func TestCost_DownloadsWhatItShows(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r, c := newVirtual(t)
		r.must(t, "tablet", "register", "1", "--listener", "h:1", "--ttl", "10m")
		testkit.NoError(t, c.CreateDatabase(t.Context(), "db"))
		for i := range 200 {
			testkit.NoError(t, c.CreateTable(t.Context(), fmt.Sprintf("db.t%03d", i), wideTable(256)))
			testkit.NoError(t, c.CreatePartition(t.Context(), "db.t000", fmt.Sprint("p", i)))
		}
		for i := range 20 {
			r.must(t, "table", "alter", "db.t000", "--add-column", fmt.Sprintf("added%d INT", i))
		}

		for _, test := range []struct {
			line, wantLine string
			wantRows       int
		}{
			{"partition list db.t000", "^c0=p199 \\d+ 256 0 false true", 200},
			{"table list", "^db.t199 ", 200},
			{"__complete table get db.t19", "^db.t190$", 10},
			{"__complete watch db.t19", "^db.t199$", 10},
		} {
			const perRow, perCommand = 150, 10_000
			var received atomic.Int64
			wantLines(t, r.counting(&received).must(t, strings.Fields(test.line)...), test.wantLine)
			if limit := int64(perCommand + perRow*test.wantRows); received.Load() > limit {
				t.Errorf("%q has received %d bytes, want at most %d", test.line, received.Load(), limit)
			}
		}
	})
}

// onFirstWrite calls a function when output starts.
type onFirstWrite struct {
	bytes.Buffer
	call func()
}

func (w *onFirstWrite) Write(p []byte) (int, error) {
	if w.Len() == 0 {
		w.call()
	}
	return w.Buffer.Write(p)
}

// A list is printed while it arrives, from one revision, and may take longer than --timeout. It fails if it breaks.
func TestCost_ListsStream(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const keys, valueBytes = 200, 10_000
		r, c := newVirtual(t)
		for i := range keys {
			testkit.Must(c.Put(t.Context(), fmt.Sprintf("k%03d", i), bytes.Repeat([]byte("v"), valueBytes)))(t)
		}

		for _, format := range []string{"table", "json"} {
			args := []string{"kv", "list", "-o", format, "--timeout", "1s"}
			want := r.must(t, args...)

			var received atomic.Int64
			slow := r.counting(&received).observed(func(n, _ int) error {
				time.Sleep(time.Duration(n) * time.Microsecond)
				return nil
			})
			out := onFirstWrite{call: func() {
				if received.Load() > keys*valueBytes/4 {
					t.Errorf("%s: the output has started after %d bytes, want it to start after a page", format, received.Load())
				}
				if _, err := c.Put(t.Context(), "later", nil); err != nil {
					t.Error(err)
				}
			}}
			code := slow.start(t.Context(), &out, io.Discard, args...)
			if code != command.ExitOK || strings.Count(out.String(), "k") != strings.Count(want, "k") {
				t.Errorf("%s: a slow list has exited with %d, or has other rows", format, code)
			}
			testkit.NoError(t, c.Delete(t.Context(), "later"))

			broken := r.breakingAfter(keys*valueBytes/2).run(t.Context(), args...)
			if broken.code != command.ExitUnavailable || json.Valid([]byte(broken.out)) {
				t.Errorf("%s: a broken list has exited with %d, or looks complete: %s", format, broken.code, broken.errs)
			}
		}

		if n := len(message[pb.ListResponse](t, r.must(t, "kv", "list", "-o", "json")).GetKeyValues()); n != keys {
			t.Errorf("the list has %d keys, want %d", n, keys)
		}
	})
}

// jobs are the commands that have several steps, each with what it needs.
var jobs = []struct {
	line    string
	prepare func(*testing.T, runner, *client.Client)
}{
	{"kv delete k --prefix", func(t *testing.T, _ runner, c *client.Client) {
		for batch := range 10 {
			var txn catalog.Txn
			for i := range 4096 {
				txn.Ops = append(txn.Ops, catalog.Op{Key: fmt.Sprint("k", batch, "/", i)})
			}
			testkit.Must(c.Do(t.Context(), txn))(t)
		}
	}},
	{"zookeeper delete /a --recursive", func(t *testing.T, r runner, c *client.Client) {
		r.must(t, "zookeeper", "create", "/a")
		acl := []*pb.ZnodeACL{{Scheme: "world", Id: "anyone", Permissions: 31}}
		for batch := range 10 {
			var req pb.RepairZnodesRequest
			for i := range 256 {
				path := fmt.Sprintf("/a/%d-%01000d", batch, i)
				req.Ops = append(req.Ops, &pb.ZnodeOp{Type: pb.ZnodeOpType_ZNODE_OP_TYPE_CREATE, Path: path, Acl: acl})
			}
			testkit.Must(pb.NewZnodesClient(c).RepairZnodes(t.Context(), &req))(t)
		}
	}},
	{"database drop db --cascade", createLargeDatabase},
	{"undrop db", func(t *testing.T, r runner, c *client.Client) {
		createLargeDatabase(t, r, c)
		r.must(t, "database", "drop", "db", "--cascade")
	}},
}

// createLargeDatabase creates a database that one command can neither drop nor bring back.
func createLargeDatabase(t *testing.T, _ runner, c *client.Client) {
	testkit.NoError(t, c.CreateDatabase(t.Context(), "db"))
	create := catalog.CreateTable{Columns: []catalog.NewColumn{{Name: "id", Type: "INT"}}}
	for i := range 8 {
		property := catalog.Property{Key: fmt.Sprint("p", i), Value: strings.Repeat("v", 4096)}
		create.CustomProperties = append(create.CustomProperties, property)
	}
	for i := range 640 {
		create.Table = fmt.Sprint("db.t", i)
		testkit.Must(c.Do(t.Context(), create))(t)
	}
}

// --timeout limits a step, and not the job.
func TestJobs_OutlastTimeout(t *testing.T) {
	testkit.Slow(t)
	for _, job := range jobs {
		t.Run(job.line, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				r, c := newVirtual(t)
				job.prepare(t, r, c)
				slow := r.observed(func(n, _ int) error {
					const largestResponse = 4096 // more is a list, or the responses to concurrent steps
					if n < largestResponse {
						time.Sleep(100 * time.Millisecond)
					}
					return nil
				})

				const timeout = 700 * time.Millisecond
				start := time.Now()
				slow.must(t, append(strings.Fields(job.line), "--timeout", timeout.String())...)
				if took := time.Since(start); took <= timeout {
					t.Errorf("the job took only %s, so the test shows nothing", took)
				}
			})
		})
	}
}

// Exit code 3 says that nothing was changed.
func TestJobs_InterruptedIsUnknown(t *testing.T) {
	testkit.Slow(t)
	for _, job := range jobs {
		t.Run(job.line, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				r, c := newVirtual(t)
				job.prepare(t, r, c)
				rows := func() uint64 {
					status, _ := pb.NewClusterClient(c).Status(t.Context(), &pb.StatusRequest{})
					return status.GetCounts().GetKeys() + status.GetCounts().GetZnodes() + status.GetCounts().GetTables()
				}

				// At most the response to the first step arrives.
				before := rows()
				var isCut atomic.Bool
				cut := r.observed(func(int, int) error {
					if isCut.Load() {
						return io.ErrUnexpectedEOF
					}
					isCut.Store(rows() != before)
					return nil
				})
				cut.fails(t, command.ExitOutcomeUnknown, nil, strings.Fields(job.line)...)
			})
		})
	}
}

// An undrop slept after each step.
func TestUndrop_DoesNotSleepBetweenSteps(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r, c := newVirtual(t)
		createLargeDatabase(t, r, c)
		start := time.Now()
		r.must(t, "database", "drop", "db", "--cascade")
		r.must(t, "undrop", "db")
		if slept := time.Since(start); slept >= 100*time.Millisecond {
			t.Errorf("the drop and the undrop have waited for %s of virtual time", slept)
		}
	})
}
