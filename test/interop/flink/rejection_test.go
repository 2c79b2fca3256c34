package flink

import (
	"context"
	"net/http"
	"os"
	"strings"
	"testing"

	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testproc"
	"github.com/stavedb/stave/test/interop/internal/flinkjob"
	"github.com/stavedb/stave/test/interop/internal/summary"
)

// These tests run the job on a MiniCluster. Each subtask has its own cache of partitions, and the
// test cannot choose the subtask that reads a file, so the parallelism is 1.

func TestStaveUnreachable_OnlyKnownPartitionsContinue(t *testing.T) {
	ctx, example := start(t)
	summary.Verdict(t, "Flink job on Paimon: only known partitions continue without Stave")
	job := runLocal(ctx, t, example, "known")
	testkit.NoError(t, example.Await(ctx, job))

	for i := range flinkjob.Nodes {
		example.Stave.Kill(i)
	}

	testkit.NoError(t, example.Orders.Write("known"))
	testkit.NoError(t, example.Await(ctx, job))

	testkit.NoError(t, example.Orders.Write("unknown"))
	wantFailure(ctx, t, example, job, 2*flinkjob.Keys, ":routePartition failed after 12 attempts")
}

func TestRecreatedInStave_JobFails(t *testing.T) {
	ctx, example := start(t)
	summary.Verdict(t, "Flink job on Paimon: rejects a recreated partition or table")
	job := runLocal(ctx, t, example, "old")
	testkit.NoError(t, example.Await(ctx, job))
	job.Kill()

	// The job recreates the partition with 6 buckets, but the partition's existing files use 4.
	testkit.NoError(t, example.Exec(ctx, "rescale", "--buckets", "6"))
	testkit.NoError(
		t,
		example.Call(ctx, http.MethodPost, table+"/partitions:drop", `{"partitions": [{"dt": "old"}]}`, nil),
	)
	wantFailure(ctx, t, example, runLocal(ctx, t, example, "old"), flinkjob.Keys,
		"partition {dt=old} has 6 buckets in Stave, but was written to Paimon with 4")

	// The Paimon table still exists, and still records the ID of the dropped Stave table.
	testkit.NoError(t, example.Call(ctx, http.MethodDelete, table, "", nil))
	testkit.NoError(t, example.Exec(ctx, "create", "--buckets", "4"))
	wantFailure(ctx, t, example, runLocal(ctx, t, example, "old"), flinkjob.Keys, "TABLE_NOT_EXIST")
}

// runLocal starts a new job whose input is one row for each key of the partition.
func runLocal(ctx context.Context, t *testing.T, example *flinkjob.Example, partition string) *testproc.Process {
	t.Helper()
	testkit.NoError(t, example.Orders.Clear())
	testkit.NoError(t, example.Orders.Write(partition))
	testkit.NoError(t, os.RemoveAll(example.Log("run")))
	job, err := example.RunLocal(ctx, 1)
	testkit.NoError(t, err)
	t.Cleanup(job.Kill)
	return job
}

// wantFailure checks that the job exits and logs the given message. It also checks that the table
// has only the given number of input rows.
func wantFailure(
	ctx context.Context, t *testing.T, example *flinkjob.Example, job *testproc.Process, rows int, message string,
) {
	t.Helper()
	if example.Await(ctx, job) == nil {
		t.Fatal("the job committed all rows")
	}

	log, err := os.ReadFile(example.Log("run"))
	testkit.NoError(t, err)
	if !strings.Contains(string(log), message) {
		t.Errorf("the job's log does not contain %q", message)
	}

	lake, err := example.Read(ctx)
	testkit.NoError(t, err)
	if lake.Rows() != rows {
		t.Errorf("%d input rows are committed, want %d", lake.Rows(), rows)
	}
}
