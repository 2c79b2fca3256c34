package main

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/stavedb/stave/tablet/replog"
)

// tabletCollector exports the metrics of a tablet server. The node adds its own to the same registry.
type tabletCollector struct {
	server *replog.Server
}

// Describe implements prometheus.Collector.
func (c tabletCollector) Describe(out chan<- *prometheus.Desc) { prometheus.DescribeByCollect(c, out) }

// Collect implements prometheus.Collector.
func (c tabletCollector) Collect(out chan<- prometheus.Metric) {
	send := func(kind prometheus.ValueType, name, help string, value float64) {
		out <- prometheus.MustNewConstMetric(prometheus.NewDesc("kvstore_"+name, help, nil, nil), kind, value)
	}
	const gauge, counter = prometheus.GaugeValue, prometheus.CounterValue

	m := c.server.Metrics()
	disk := c.server.Disk()
	send(gauge, "lease_remaining_seconds", "Time that the server may serve without a renewal.", m.LeaseRemaining.Seconds())
	send(gauge, "replicas", "Buckets that are assigned to the server.", float64(m.Replicas))
	send(gauge, "offline_replicas", "Replicas that are damaged or copying rows.", float64(m.OfflineReplicas))
	send(gauge, "led_buckets", "Buckets that the server leads.", float64(m.Leaders))
	send(gauge, "under_replicated_buckets", "Led buckets with a replica out of sync.", float64(m.UnderReplicated))
	send(gauge, "follower_lag_seconds", "Largest lag of a follower of a led bucket.", m.MaxLagTime.Seconds())
	send(gauge, "disk_free_bytes", "Free space on the volume of the rows.", float64(disk.Free))
	send(gauge, "disk_reserve_bytes", "Free space at which rows are rejected.", float64(disk.Reserve))
	send(counter, "replica_failures_total", "Errors that took a replica offline.", float64(m.ReplicaFailures))
	send(counter, "rejected_routes_total", "Requests that were sent with an outdated route.", float64(m.RejectedRoutes))
}
