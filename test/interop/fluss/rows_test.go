package fluss

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stavedb/stave/test/interop/internal/flusscluster"
)

const (
	partitions    = 50
	rowsPerSecond = 100
)

// rowWorkload writes rows with consecutive IDs through a sequence of bounded Flink SQL jobs. A row
// is acknowledged when its job has finished.
type rowWorkload struct {
	sql        *flusscluster.Client
	rowsPerJob int
	// acknowledged records, for each ID that was passed to a job, whether that job succeeded.
	acknowledged []bool
	// jobs are the jobs of the run method.
	jobs []call
}

func (w *rowWorkload) createTable(ctx context.Context) error {
	statements := []string{`CREATE TABLE events (id BIGINT, region STRING) PARTITIONED BY (region)
		WITH ('bucket.num' = '1', 'table.replication.factor' = '3')`}
	for i := range partitions {
		statements = append(statements, fmt.Sprintf("ALTER TABLE events ADD PARTITION (region = '%s')", region(i)))
	}
	return w.sql.Exec(ctx, statements...)
}

func region(id int) string { return fmt.Sprint("r", id%partitions) }

// write runs a job that writes the given number of new rows.
func (w *rowWorkload) write(ctx context.Context, count int) error {
	first := len(w.acknowledged)
	err := w.sql.Exec(ctx,
		"DROP TEMPORARY TABLE IF EXISTS ids",
		fmt.Sprintf(`CREATE TEMPORARY TABLE ids (id BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '%d',
			'fields.id.kind' = 'sequence', 'fields.id.start' = '%d', 'fields.id.end' = '%d')`,
			rowsPerSecond, first, first+count-1),
		fmt.Sprintf("INSERT INTO events SELECT id, 'r' || CAST(MOD(id, %d) AS STRING) FROM ids", partitions))
	for range count {
		w.acknowledged = append(w.acknowledged, err == nil)
	}
	return err
}

// run writes rows until the stop channel is closed.
func (w *rowWorkload) run(ctx context.Context, stop <-chan struct{}) error {
	for {
		start := time.Now()
		jobCtx, cancel := context.WithTimeout(ctx, 3*time.Minute)
		err := w.write(jobCtx, w.rowsPerJob)
		cancel()
		if errors.Is(err, flusscluster.ErrClientExited) {
			return err
		}
		w.jobs = append(w.jobs, call{start: start, end: time.Now(), err: err})

		select {
		case <-stop:
			return nil
		default:
		}
	}
}

// checkJobs returns an error if failed jobs took most of the run, which would leave few rows to
// verify. It also rejects a job that hung, unless one of the given restarts of Fluss servers explains it.
func checkJobs(jobs, restarts []call) error {
	var succeeding, failing time.Duration
	for _, job := range jobs {
		if job.err == nil {
			succeeding += job.end.Sub(job.start)
			continue
		}
		failing += job.end.Sub(job.start)

		// Only StuckWriterDetector.java cancels an INSERT job.
		hasHung := strings.Contains(job.err.Error(), "JobCancellationException")
		if hasHung && !slices.ContainsFunc(restarts, job.overlaps) {
			return fmt.Errorf("a job hung while no Fluss server was restarting: %w", job.err)
		}
	}

	if succeeding <= failing {
		return fmt.Errorf("successful jobs ran for %v, and failed jobs for %v: %v", succeeding, failing, failures(jobs))
	}
	return nil
}

// verify reads the table until it has seen every acknowledged row, and returns the number of
// acknowledged rows.
func (w *rowWorkload) verify(t *testing.T) int {
	t.Helper()
	missing := map[int]bool{}
	for id, acknowledged := range w.acknowledged {
		if acknowledged {
			missing[id] = true
		}
	}

	total := len(missing)
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()

	if listed, err := w.sql.List(ctx, "SHOW PARTITIONS events"); err != nil || len(listed) != partitions {
		t.Fatalf("SHOW PARTITIONS returned %d partitions, %v; want %d", len(listed), err, partitions)
	}

	err := w.sql.Scan(ctx, "SELECT id, region FROM events", func(row []string) bool {
		id, err := strconv.Atoi(row[0])
		if err != nil || id < 0 || id >= len(w.acknowledged) || row[1] != region(id) {
			t.Errorf("read row %q, which was never written", row)
		}
		delete(missing, id)
		return len(missing) > 0
	})
	if err != nil || len(missing) > 0 {
		t.Fatalf("%d of %d acknowledged rows were not read back: %v", len(missing), total, err)
	}
	return total
}

func TestCheckJobs(t *testing.T) {
	during := func(start, end int64, err error) call {
		return call{start: time.Unix(start, 0), end: time.Unix(end, 0), err: err}
	}
	refused := errors.New("ConnectException: Connection refused")
	canceled := errors.New("JobCancellationException")
	success := during(0, 10, nil)
	restarts := []call{during(20, 25, nil)}

	tests := []struct {
		name    string
		jobs    []call
		wantErr bool
	}{
		{"no jobs", nil, true},
		{"a short failure", []call{success, during(10, 12, refused)}, false},
		{"mostly failures", []call{success, during(10, 16, refused), during(16, 22, refused)}, true},
		{"a hang before the restart", []call{success, during(17, 19, canceled)}, true},
		{"a hang during the restart", []call{success, during(19, 21, canceled)}, false},
		{"a hang after the restart", []call{success, during(26, 28, canceled)}, true},
	}
	for _, test := range tests {
		err := checkJobs(test.jobs, restarts)
		if (err != nil) != test.wantErr {
			t.Errorf("%s: checkJobs() = %v, want an error: %t", test.name, err, test.wantErr)
		}
	}
}
