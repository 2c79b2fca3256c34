package cli

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/tablet"
)

func TestRetention_NeedsConfirmation(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	r, _ := newDev(t, 1)
	r.must(t, "database", "create", "shop")
	r.must(t, "table", "create", "shop.t", "--column", "dt STRING", "--partition-key", "dt")
	r.must(t, "partition", "create", "shop.t", "dt=20200101", "--and", "dt=20200102")

	enable := []string{"table", "alter", "shop.t", "--property", "table.auto-partition.enabled=true"}
	wantLines(t, r.run(t.Context(), enable...).errs, "requires 'table.auto-partition.num-retention'")

	enable = append(enable, "--property", "table.auto-partition.num-retention=7")
	wantLines(t, r.run(t.Context(), enable...).errs,
		"would delete 2 of the partitions of table shop.t, from '20200101' to '20200102'.*add --max-expired 2$")

	r.must(t, append(enable, "--max-expired", "2")...)
	testkit.Poller{Timeout: time.Minute, Interval: 50 * time.Millisecond}.Await(t, "sealed partitions", func() bool {
		return strings.Count(r.must(t, "partition", "list", "shop.t"), "(expired, in grace period)") == 2
	})
}

func TestRescale_NamesFirstPartition(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	r, _ := newDev(t, 1)
	r.must(t, "database", "create", "shop")
	r.must(t, "table", "create", "shop.t", "--column", "year STRING", "--partition-key", "year",
		"--property", "table.auto-partition.enabled=true", "--property", "table.auto-partition.time-unit=year",
		"--property", "table.auto-partition.num-retention=7")

	year := time.Now().UTC().Year()
	for ahead := range 4 { // more than are created automatically, in case the year ends now
		r.must(t, "partition", "create", "shop.t", fmt.Sprint("year=", year+ahead), "--if-not-exists")
	}

	o := r.run(t.Context(), "table", "rescale", "shop.t", "--buckets", "8")
	wantLines(t, o.errs, fmt.Sprintf("^partition %d is the first with 8 buckets", year+4))
}

func TestRescale_WithLake(t *testing.T) {
	t.Parallel()
	r, _ := newDev(t, 1)
	r.must(t, "database", "create", "shop")
	r.must(t, "table", "create", "shop.t", "--column", "id INT", "--column", "dt STRING", "--partition-key", "dt",
		"--bucket-key", "id", "--buckets", "4",
		"--property", "table.datalake.enabled=true", "--property", "table.datalake.format=paimon")

	// nextStep runs a step, and returns the command that it suggests.
	nextStep := func(args ...string) []string {
		_, rest, _ := strings.Cut(r.run(t.Context(), args...).errs, "run 'stave ")
		return strings.Fields(strings.TrimSuffix(rest, "'\n"))
	}

	confirmation := nextStep("table", "rescale", "shop.t", "--buckets", "8", "--prepare")
	wantLines(t, r.run(t.Context(), "health").out, `^PENDING_RESCALES - 1 table \(shop.t\)`)
	wantLines(t, r.must(t, "table", "get", "shop.t"), "^bucket count 4$", "^pending rescale to 8 buckets, token ")
	r.must(t, nextStep("table", "rescale", "shop.t", "--cancel")...)
	r.must(t, "health")

	repair := nextStep(confirmation...)
	wantLines(t, r.must(t, "table", "list"), `^shop.t \(rescale pending\) \d+ 4 0 `)
	r.must(t, repair...)

	r.must(t, nextStep("table", "rescale", "shop.t", "--buckets", "8", "--prepare")...)
	wantLines(t, r.must(t, "table", "list"), `^shop.t \d+ 8 1 `)
}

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
				Seal: table.Reshard.Seal, Stage: stage, Part: catalog.CopyLog, Copied: copied, End: 10,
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

func TestReshard_AsksAboutKeysOfOneBucket(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	r, _ := newDev(t, 1)
	c := r.newClient(t)
	server := testkit.Must(c.Do(t.Context(), syscmd.RegisterServer{
		ID: 1, DirectoryID: "d", Listeners: []string{"h:1"}, TTL: syscmd.MaxServerTTL, Copies: true,
	}))(t)
	r.must(t, "database", "create", "shop")
	r.must(t, "table", "create", "shop.users", "--column", "id INT", "--bucket-key", "id", "--buckets", "1")

	start := func(flags ...string) *runningReshard {
		ctx, cancel := context.WithCancel(t.Context())
		running := &runningReshard{interrupt: cancel, code: make(chan int, 1)}
		args := append([]string{"reshard", "shop.users", "--buckets", "5"}, flags...)
		go func() { running.code <- r.start(ctx, &running.out, &running.errs, args...) }()

		testkit.Poller{Timeout: 30 * time.Second, Interval: 10 * time.Millisecond}.Await(t, "the request", func() bool {
			_, reshard, _ := sourceOf(t, c, "shop.users")
			return reshard != nil
		})
		bucket, reshard, _ := sourceOf(t, c, "shop.users")
		samples := syscmd.CopyReport{
			Bucket: bucket, Successor: reshard.Successor.V, Stage: catalog.CopyBehind, SampleKeys: "id=INT 7",
		}
		testkit.Must(c.Do(t.Context(), syscmd.ReportCopies{
			Server: 1, Incarnation: server.ServerIncarnation, Buckets: []syscmd.CopyReport{samples},
		}))(t)
		running.awaitProgress(t, "sample keys: id=INT 7")
		return running
	}

	refused := start()
	if code := <-refused.code; code != 2 {
		t.Errorf("exit code without a terminal = %d, want 2", code)
	}
	refused.awaitProgress(t, "confirm with --yes")
	if _, reshard, _ := sourceOf(t, c, "shop.users"); reshard != nil {
		t.Errorf("the refusal has left the reshard %+v", reshard)
	}

	confirmed := start("--yes")
	confirmed.awaitProgress(t, "copying")
	confirmed.interrupt()
	<-confirmed.code
}

// An import keeps the result of a committed reshard, and omits a reshard in progress. It once took the count of a
// resharded partition for a contradiction of the layout history.
func TestExport_InEachReshardPhase(t *testing.T) {
	testkit.Slow(t)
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
			Buckets: []syscmd.CopyReport{{
				Bucket: bucket, Successor: reshard.Successor.V, Seal: reshard.Seal, Stage: stage, Part: catalog.CopyLog,
			}},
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

// getTable returns both parts of the JSON output of 'stave table get'. The size is nil if it is not available.
func (r runner) getTable(t testing.TB, args ...string) (*pb.TableResponse, *pb.TableSizeResponse) {
	t.Helper()
	fields := decode[map[string]json.RawMessage](t, r.must(t, append([]string{"table", "get", "-o", "json"}, args...)...))

	var size *pb.TableSizeResponse
	if text, ok := fields["size"]; ok {
		size = message[pb.TableSizeResponse](t, string(text))
		delete(fields, "size")
	}
	return message[pb.TableResponse](t, string(testkit.Must(json.Marshal(fields))(t))), size
}

// awaitLines repeats a command until it succeeds, and each pattern matches a whole line of its output, with single spaces
// between cells.
func (r runner) awaitLines(t *testing.T, line string, patterns ...string) {
	t.Helper()
	testkit.AwaitState(t, "stave "+line+" to print "+strings.Join(patterns, "; "), func() (bool, string) {
		o := r.run(t.Context(), words(t, line)...)
		if o.code != command.ExitOK { // 'stave health' fails during an election
			return false, o.out + o.errs
		}

		out := regexp.MustCompile(` +`).ReplaceAllString(o.out, " ")
		for _, pattern := range patterns {
			if !regexp.MustCompile(`(?m)^` + pattern + `$`).MatchString(out) {
				return false, out
			}
		}
		return true, out
	})
}

// sizedStore has the size of each bucket by partition name. A negative size is unknown.
type sizedStore struct {
	tablet.SharedStore
	tablet.ClaimDirectory
	sizes map[string][]int64
}

func (s sizedStore) Size(r tablet.Replica) (int64, bool) {
	bytes := s.sizes[r.Partition][r.Bucket.Bucket]
	return bytes, bytes >= 0
}

func TestSizes_AreShown(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	r, d := newDev(t, 3)
	store := sizedStore{ClaimDirectory: tablet.ClaimDirectory(t.TempDir()), sizes: map[string][]int64{
		"empty": {0, 0}, "large": {4 << 20, 4 << 20}, "partial": {1536, -1},
	}}
	server := testkit.Must(tablet.Start(t.Context(), r.newClient(t), tablet.Config{
		ID: 1, Addr: "tablet.example:9123", Store: store, TTL: 3 * time.Second, DrainTimeout: time.Millisecond,
		Logger: slog.New(slog.DiscardHandler),
	}))(t)
	t.Cleanup(func() { _ = server.Close() }) // no other server can take its buckets

	r.must(t, "database", "create", "shop")
	r.must(t, words(t, "table create shop.t --column 'id INT' --column 'p STRING' --partition-key p --bucket-key id "+
		"--buckets 2 --target-bucket-size 1MiB")...)
	r.must(t, words(t, "partition create shop.t p=empty --and p=large --and p=partial")...)

	r.awaitLines(t, "partition list shop.t", "p=empty .* 0 B", "p=large .* 8 MiB", "p=partial .* unknown")
	r.awaitLines(t, "bucket list shop.t",
		"shop.t empty 0 healthy .* 0 B", "shop.t partial 0 healthy .* 1.5 KiB", "shop.t partial 1 healthy .* unknown")

	const advice = "shop.t p=large has 8 MiB in 2 buckets, and the target is 1 MiB per bucket; .*"
	for _, consistency := range []string{"linearizable", "stale"} {
		r.awaitLines(t, "table get shop.t --consistency "+consistency,
			"size 8 MiB in 5 buckets, the largest has 4 MiB; the size of 1 more bucket is unknown",
			`target bucket size 1 MiB \(advice only\)`, "decision shop.t keeps 2 buckets .*", "advice "+advice)
	}
	for _, endpoint := range d.Endpoints { // followers request the advice from the leader
		r.awaitLines(t, "health --endpoints "+endpoint, "healthy: .*", "advice BUCKET_SIZE: "+advice)
	}

	// Any response may lack the sizes, if the leader is slow or new.
	testkit.AwaitState(t, "1 unknown bucket and 1 piece of advice", func() (bool, string) {
		_, size := r.getTable(t, "shop.t")
		return size.GetUnknownBuckets() == 1 && len(size.GetAdvice()) == 1, size.String()
	})
	testkit.AwaitState(t, "partitions of 0 bytes, 8 MiB and no size", func() (bool, string) {
		list := message[pb.ListPartitionsResponse](t, r.must(t, "partition", "list", "shop.t", "-o", "json"))
		sizes := list.GetSizes()
		return len(sizes) == 3 && sizes[0].Bytes != nil && sizes[1].GetBytes() == 8<<20 && sizes[2].Bytes == nil,
			list.String()
	})
	testkit.AwaitState(t, "last buckets of 1536 bytes and no size", func() (bool, string) {
		list := message[pb.ListBucketsResponse](t, r.must(t, "bucket", "list", "shop.t", "-o", "json"))
		buckets := list.GetBuckets()
		return buckets[4].GetSizeBytes() == 1536 && buckets[5].SizeBytes == nil, list.String()
	})
}

func TestSizes_AreUnknownWithoutLeader(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	r, d := newDev(t, 2)
	r.must(t, "database", "create", "shop")
	r.must(t, words(t, "table create shop.t --column 'p STRING' --partition-key p --target-bucket-size 1MiB")...)
	r.must(t, "partition", "create", "shop.t", "p=a")
	if err := d.AwaitReads(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := d.Nodes[1].Close(); err != nil {
		t.Fatal(err)
	}
	d.Nodes[1] = nil

	r.endpoints = d.Endpoints[:1]
	testkit.AwaitState(t, "no size", func() (bool, string) {
		table, size := r.getTable(t, "shop.t", "--consistency", "stale")
		return size == nil, table.String()
	})
	r.awaitLines(t, "table get shop.t --consistency stale", "size "+command.UnknownSize, "target bucket size 1 MiB .*")
	r.awaitLines(t, "partition list shop.t --consistency stale", "p=a .* "+command.UnknownSize)
}
