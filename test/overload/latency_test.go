package overload

import (
	"flag"
	"fmt"
	"strings"
	"testing"
)

var latency = flag.Bool("latency", false, "run the latency benchmark")

// TestLatency is the benchmark. It prints a table of the victims' latencies at several rates of attack.
func TestLatency(t *testing.T) {
	skipUnlessRequested(t)
	if !*latency {
		t.Skip("needs -latency")
	}

	table := []string{
		"| Rates | Duration | p50 of put | p99 of put, get | p99 of znode set, get | Failed calls | Elections |",
		"| --- | --- | --- | --- | --- | --- | --- |",
	}
	for _, share := range []float64{0.25, 0.5, 1} {
		rates := share * *scale
		t.Run(fmt.Sprint(rates), func(t *testing.T) {
			r := overload(t, *only, rates, *duration)
			table = append(table, r.latencyRow())
		})
	}
	fmt.Println(strings.Join(table, "\n"))
}

func (r *run) latencyRow() string {
	var calls, failed int
	for _, v := range r.victims {
		succeeded, total := v.totals()
		calls += total
		failed += total - succeeded
	}

	v := r.victims
	return fmt.Sprintf("| %.0f%% | %v | %v | %v, %v | %v, %v | %d of %d | %d |",
		100*r.scale, *duration, v["put"].percentile(50),
		v["put"].percentile(99), v["get"].percentile(99),
		v["zk-set"].percentile(99), v["zk-get"].percentile(99),
		failed, calls, r.elections)
}
