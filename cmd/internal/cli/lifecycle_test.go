package cli

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stavedb/stave/internal/testing/testkit"
)

func TestRetention_NeedsConfirmation(t *testing.T) {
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
	t.Parallel()
	r, _ := newDev(t, 1)
	r.must(t, "database", "create", "shop")
	r.must(t, "table", "create", "shop.t", "--column", "year STRING", "--partition-key", "year",
		"--property", "table.auto-partition.enabled=true", "--property", "table.auto-partition.time-unit=year")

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
