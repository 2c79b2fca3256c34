package report

import (
	"slices"

	"gonum.org/v1/plot"
)

var displayNames = map[string]string{stave: "Stave", etcd: "etcd", zooKeeper: "ZooKeeper"}

var charted = []string{stave, etcd, zooKeeper}

func (r *Results) charts() []Chart {
	return []Chart{
		r.throughput(),
		r.latency("latency.svg", "Write latency at 1,000 writes/s", Latency, 1000),
		r.latency("snapshot.svg", "Write latency during snapshots of a million partitions", Million, million),
		r.rescale(),
	}
}

// bySize returns a system's medians, ordered by size. It stops at the first rejection.
func (r *Results) bySize(workload, system, metric string) []Point {
	var sizes []int
	for _, s := range r.Series {
		if s.Workload == workload && s.System == system {
			sizes = append(sizes, s.Size)
		}
	}

	slices.Sort(sizes)
	var out []Point
	last := 0.0
	for _, size := range slices.Compact(sizes) {
		s, _ := r.best(workload, size, system, metric)
		if s.Rejected != "" {
			return append(out, Point{X: float64(size), Y: last, Failed: true})
		} else if s.isMeasured() {
			last = s.Median()
			out = append(out, Point{X: float64(size), Y: last})
		}
	}
	return out
}

func (c *Chart) add(name string, points []Point) {
	if len(points) > 0 {
		c.Lines = append(c.Lines, Line{Name: name, Points: points})
	}
}

func (r *Results) throughput() Chart {
	c := Chart{
		file: "throughput.svg", Title: "Durable writes of 200 bytes", XTitle: "concurrent callers", YTitle: "writes/s",
		LogX: true, LogY: true,
	}
	for _, s := range charted {
		c.add(displayNames[s], r.bySize(Write, s, Rate))
		c.add(displayNames[s]+", one RPC each", r.bySize(WriteRPC, s, Rate))
	}
	for _, n := range []int{1, 16, 256, 1024} {
		c.XTicks = append(c.XTicks, plot.Tick{Value: float64(n), Label: Number(n)})
	}
	return c
}

func (r *Results) rescale() Chart {
	c := Chart{
		file: "rescale.svg", Title: "Atomic rescale of a table", XTitle: "partitions", YTitle: "ms", LogX: true, LogY: true,
	}
	for _, s := range charted {
		c.add(displayNames[s], r.bySize(Rescale, s, Millis))
		c.add(displayNames[s]+", limits raised", r.bySize(RescaleRaised, s, Millis))
	}
	return c
}

// latency charts a latency distribution, with the quantiles at equal distances.
func (r *Results) latency(file, title, workload string, size int) Chart {
	c := Chart{file: file, Title: title, XTitle: "percentile", YTitle: "ms", LogY: true}
	for _, system := range charted {
		var points []Point
		for i, q := range Quantiles {
			if s, ok := r.best(workload, size, system, q.Metric); ok {
				points = append(points, Point{X: float64(i), Y: s.Median()})
			}
		}
		c.add(displayNames[system], points)
	}

	for i, q := range Quantiles {
		c.XTicks = append(c.XTicks, plot.Tick{Value: float64(i), Label: q.Metric[len("ms "):]})
	}
	return c
}
