package flinkjob

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/stavedb/stave/internal/testing/testproc"
	"github.com/stavedb/stave/test/interop/internal/checkout"
	"github.com/stavedb/stave/test/interop/internal/maven"
)

// The violations that Check and Await report.
var (
	ErrTwoWriters = errors.New("a bucket had two writers")
	ErrCount      = errors.New("the bucket count in Paimon differs from the count in Stave")
	ErrScan       = errors.New("a scan returned wrong rows")
	ErrPointQuery = errors.New("point queries returned wrong rows")
)

// Lake is the content of the Paimon table, as reported by java/LakeReader.java.
type Lake struct {
	// Buckets is the table's bucket option.
	Buckets int `json:"buckets"`
	// Scanned holds the rows from a full scan. Queried holds the rows from the point queries.
	Scanned []order `json:"scanned"`
	Queried []order `json:"queried"`
	// Files lists all files that writers have flushed, in commit order. Compaction output is
	// excluded.
	Files []file `json:"files"`
}

// Rows returns the number of input rows that have been committed.
func (l Lake) Rows() (rows int) {
	for _, o := range l.Scanned {
		rows += o.Paid
	}
	return rows
}

type file struct {
	Snapshot  int    `json:"snapshot"`
	Partition string `json:"dt"`
	Bucket    int    `json:"bucket"`
	Count     int    `json:"count"`
	Name      string `json:"name"`
}

// Partition summarizes one partition.
type Partition struct {
	Name string
	// StaveCount is the partition's bucket count in Stave. LakeCounts lists the distinct bucket
	// counts recorded in the partition's Paimon files.
	StaveCount int
	LakeCounts []int
	// Scanned counts the keys that the scan found exactly once with the correct value.
	Scanned int
	// Queried is like Scanned, for the point queries.
	Queried int
}

// Read scans the table. It runs no point queries.
func (e *Example) Read(ctx context.Context) (Lake, error) { return e.reader.read(ctx, []key{}) }

// Await waits until the table contains as many input rows as were written. It fails early if a bucket
// had two writers, or if the job's process exits.
func (e *Example) Await(ctx context.Context, job *testproc.Process) error {
	tick := time.NewTicker(500 * time.Millisecond)
	defer tick.Stop()

	for {
		lake, err := e.Read(ctx)
		if err != nil {
			return err
		}
		if err := checkWriters(lake.Files); err != nil {
			return err
		}
		if lake.Rows() >= e.Orders.rows {
			return nil
		}

		progress := fmt.Errorf("%d of %d rows are committed", lake.Rows(), e.Orders.rows)
		select {
		case <-tick.C:
		case <-job.Exited():
			return job.Explain(fmt.Errorf("the job exited: %w", progress))
		case <-ctx.Done():
			return job.Explain(errors.Join(context.Cause(ctx), progress))
		}
	}
}

// Check calls Await, and then compares the table with the input and with Stave's bucket counts. It
// reports all violations.
func (e *Example) Check(ctx context.Context, job *testproc.Process) ([]Partition, error) {
	if err := e.Await(ctx, job); err != nil {
		return nil, err
	}

	want := e.Orders.latest
	lake, err := e.reader.read(ctx, slices.Collect(maps.Keys(want)))
	if err != nil {
		return nil, err
	}

	scanned, scanErr := checkRows(lake.Scanned, want, ErrScan)
	queried, queryErr := checkRows(lake.Queried, want, ErrPointQuery)
	violations := []error{checkWriters(lake.Files), scanErr, queryErr}

	counts := map[string][]int{}
	for _, f := range lake.Files {
		if !slices.Contains(counts[f.Partition], f.Count) {
			counts[f.Partition] = append(counts[f.Partition], f.Count)
		}
	}

	var partitions []Partition
	for _, name := range slices.Sorted(maps.Keys(counts)) {
		var routed struct {
			Count int `json:"bucket_count"`
		}
		request := fmt.Sprintf(`{"name": %q}`, name)
		if err := e.Call(ctx, http.MethodPost, "/v1/tables/shop.orders:routePartition", request, &routed); err != nil {
			violations = append(violations, err)
		} else if !slices.Equal(counts[name], []int{routed.Count}) {
			violations = append(violations,
				fmt.Errorf("%w: partition %s has %v instead of %d", ErrCount, name, counts[name], routed.Count))
		}
		partitions = append(partitions, Partition{
			Name:       name,
			StaveCount: routed.Count,
			LakeCounts: counts[name],
			Scanned:    scanned[name],
			Queried:    queried[name],
		})
	}
	return partitions, errors.Join(violations...)
}

// checkRows returns, for each partition, the number of keys that have exactly the wanted row.
func checkRows(rows []order, want map[key]order, violation error) (map[string]int, error) {
	got := map[key][]order{}
	for k := range want {
		got[k] = nil
	}

	for _, row := range rows {
		got[row.key] = append(got[row.key], row)
	}

	correct := map[string]int{}
	wrong := 0
	example := ""
	for k, found := range got {
		if slices.Equal(found, []order{want[k]}) {
			correct[k.Partition]++
		} else {
			wrong++
			example = fmt.Sprintf("got %v, want %v", found, want[k])
		}
	}

	if wrong > 0 {
		return correct, fmt.Errorf("%w for %d of %d keys, for example: %s", violation, wrong, len(got), example)
	}
	return correct, nil
}

// checkWriters checks that each bucket had one writer at a time. Paimon names a file
// data-UUID-N.parquet, where the UUID identifies one instance of a bucket's writer. Within a
// commit, all files of a bucket must come from the same writer. A writer that was replaced must not
// appear again.
func checkWriters(files []file) error {
	type bucket struct {
		partition string
		id        int
	}

	writer := func(f file) string { return f.Name[:strings.LastIndex(f.Name, "-")] }
	last := map[bucket]file{}
	replaced := map[string]bool{}
	for _, f := range files {
		b := bucket{partition: f.Partition, id: f.Bucket}
		if previous, ok := last[b]; ok && writer(previous) != writer(f) {
			if previous.Snapshot == f.Snapshot || replaced[writer(f)] {
				return fmt.Errorf("%w: bucket %d of partition %s has %s in snapshot %d and %s in snapshot %d",
					ErrTwoWriters, f.Bucket, f.Partition, previous.Name, previous.Snapshot, f.Name, f.Snapshot)
			}
			replaced[writer(previous)] = true
		}
		last[b] = f
	}
	return nil
}

// reader is a JVM that reads the table with Paimon's own reader.
type reader struct {
	process *testproc.Process
	in      io.Writer
	pipe    *os.File
	out     *json.Decoder
}

// Compile compiles Java sources against the example and Flink. The first element of the result is
// the directory that contains the new classes.
func (e *Example) Compile(ctx context.Context, source string) (maven.ClassPath, error) {
	return maven.Compile(ctx, append(maven.ClassPath{e.Jar}, e.Flink...), source)
}

func (e *Example) startReader(ctx context.Context) (*reader, error) {
	classPath, err := e.Compile(ctx, checkout.Path("test/interop/internal/flinkjob/java"))
	if err != nil {
		return nil, err
	}

	cmd := e.Java(context.WithoutCancel(ctx), classPath, "LakeReader", e.Warehouse())
	in, err := cmd.StdinPipe()
	if err != nil {
		return nil, err
	}

	pipe, stdout, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	defer stdout.Close() //nolint:errcheck // the child has its own descriptor

	cmd.Stdout = stdout
	p, err := testproc.Start(cmd, e.Log("reader"))
	if err != nil {
		return nil, errors.Join(err, pipe.Close())
	}
	return &reader{process: p, in: in, pipe: pipe, out: json.NewDecoder(pipe)}, nil
}

// read scans the table, and runs a point query for each key.
func (r *reader) read(ctx context.Context, keys []key) (Lake, error) {
	detach := context.AfterFunc(ctx, r.process.Kill)
	defer detach()

	explain := func(err error) error {
		return r.process.Explain(fmt.Errorf("read the Paimon table: %w", errors.Join(err, context.Cause(ctx))))
	}
	if err := json.NewEncoder(r.in).Encode(keys); err != nil {
		return Lake{}, explain(err)
	}

	var lake Lake
	if err := r.out.Decode(&lake); err != nil {
		return Lake{}, explain(err)
	}
	return lake, nil
}

func (r *reader) close() {
	r.process.Kill()
	_ = r.pipe.Close() // read-only
}
