package workload

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/stavedb/stave/bench/report"
	"github.com/stavedb/stave/bench/target"
)

// rescaledBuckets is the bucket count that tables are rescaled to.
const rescaledBuckets = 16

// rescale measures a single rescale on tables of increasing size. Once a system rejects a size,
// larger sizes are skipped.
func rescale(ctx context.Context, r *Run) error {
	ss, err := r.open(ctx, 1)
	if err != nil {
		return err
	}
	s := ss[0]
	var rejection error
	for _, n := range r.Scale.RescaleSizes {
		sample := report.Sample{
			Work: report.Rescale, Point: report.Number(n) + " partitions", X: float64(n), Metric: report.Millis,
		}
		if rejection != nil {
			sample.Refused = "already rejected at a smaller size"
			r.add(sample)
			continue
		}
		table := fmt.Sprintf("r%d", n)
		if err := s.Import(ctx, table, n); err != nil {
			return fmt.Errorf("import of %d partitions: %w", n, err)
		}
		// Read once to open connections and fill caches, like a client that has used the table
		// before.
		if err := s.Partition(ctx, table, target.PartitionName(n-1)); err != nil {
			return err
		}
		begin := time.Now()
		err := s.RescaleImported(ctx, table, rescaledBuckets)
		sample.Value = report.Micros(time.Since(begin)) / 1000
		if errors.Is(err, target.ErrRejected) {
			rejection = err
			sample.Refused = err.Error()
		} else if err != nil {
			return fmt.Errorf("rescale of %d partitions: %w", n, err)
		}
		r.add(sample)
	}
	return nil
}
