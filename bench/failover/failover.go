// Package failover measures what the failure of a tablet server costs. It runs Stave nodes on loopback, and simulated
// tablet servers that follow their feeds but have no rows. One of them crashes, returns, gets its leaderships back, and
// is drained. With -kafka, it does the same to Apache Kafka's KRaft controllers, where a bucket is a
// partition. With -replog, it runs real servers instead, and measures how long their restarts delay rows.
package failover

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"text/tabwriter"
	"time"

	"github.com/stavedb/stave/bench/cluster"
	"github.com/stavedb/stave/bench/load"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
)

const (
	table    = "bench.t"
	replicas = 3
)

type options struct {
	stave      string
	dir        string
	kafka      string
	profiles   string
	replog     bool
	voters     int
	servers    int
	partitions int
	buckets    int
	ttl        time.Duration
}

// Run implements "bench failover". It exits the process if it cannot parse a flag.
func Run(ctx context.Context, args []string) error {
	var o options
	f := flag.NewFlagSet("bench failover", flag.ExitOnError)
	f.StringVar(&o.stave, "stave", "bin/stave", "path of the stave binary")
	f.StringVar(&o.dir, "dir", os.TempDir(), "directory for the nodes' data")
	f.StringVar(&o.kafka, "kafka", "", "directory with the jars and classes of bench/kafka, to compare with Kafka")
	f.BoolVar(&o.replog, "replog", false, "restart and crash servers of package replog under writes")
	f.IntVar(&o.voters, "voters", 3, "number of Stave nodes")
	f.IntVar(&o.servers, "servers", 6, "number of tablet servers")
	f.IntVar(&o.partitions, "partitions", 100_000, "number of partitions")
	f.IntVar(&o.buckets, "buckets", 4, "number of buckets per partition")
	f.DurationVar(&o.ttl, "ttl", 10*time.Second, "lease TTL")
	f.StringVar(&o.profiles, "profiles", "", "directory for a CPU profile of the leader during each event")
	if err := f.Parse(args); err != nil {
		return err
	}
	if o.servers <= replicas || min(o.voters, o.partitions, o.buckets) <= 0 {
		return fmt.Errorf("-servers must be above %d, and the other numbers must be positive", replicas)
	}
	matchesKafka := o.servers == kafkaBrokers && o.voters == kafkaControllers && !o.replog
	if o.kafka != "" && !matchesKafka {
		return fmt.Errorf("-kafka needs -servers %d and -voters %d, and no -replog", kafkaBrokers, kafkaControllers)
	}

	fmt.Printf("%d partitions of %d buckets, %d tablet servers, %d nodes\n", o.partitions, o.buckets, o.servers, o.voters)
	run := o.runFleet
	if o.replog {
		run = o.runReplog
	}
	stave, err := o.withCluster(ctx, run)
	if err != nil {
		return err
	}

	var kafka []result
	if o.kafka != "" {
		kafka, err = o.runKafka(ctx)
		if err != nil {
			return err
		}
	}
	return printResults(stave, kafka)
}

// result is one measurement of an event, in seconds.
type result struct {
	event, name string
	seconds     float64
}

func printResults(stave, kafka []result) error {
	w := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', 0)
	text := "EVENT\tSECONDS OF\tSTAVE"
	if kafka != nil {
		text += "\tKAFKA\tRATIO"
	}
	for _, r := range stave {
		text += fmt.Sprintf("\n%s\t%s\t%.3f", r.event, r.name, r.seconds)
		for _, peer := range kafka {
			if peer.event == r.event && peer.name == r.name {
				text += fmt.Sprintf("\t%.3f\t%.3f", peer.seconds, r.seconds/peer.seconds)
			}
		}
	}

	if _, err := fmt.Fprintln(w, text); err != nil {
		return err
	}
	return w.Flush()
}

// withCluster starts the nodes, creates the table, and calls run.
func (o *options) withCluster(
	ctx context.Context, run func(context.Context, *cluster.Cluster, *client.Client) ([]result, error),
) (_ []result, err error) {
	binary, err := filepath.Abs(o.stave)
	if err != nil {
		return nil, err
	}
	shape := cluster.Shape{Voters: o.voters}
	nodes, err := cluster.Start(ctx, cluster.Stave, cluster.Programs{Stave: binary}, o.dir, shape)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, nodes.Close()) }()

	c, err := client.New(nodes.Endpoints())
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, c.Close()) }()

	limits := catalog.Limits{Partitions: catalog.MaxLimits().Partitions, Bytes: catalog.MaxLimits().Bytes}
	for _, cmd := range []catalog.Command{
		catalog.SetLimits{Limits: limits}, catalog.CreateDatabase{Name: "bench"}, o.createTable(table, "p"),
	} {
		if _, err := c.Do(ctx, cmd); err != nil {
			return nil, err
		}
	}
	return run(ctx, nodes, c)
}

func (o *options) createTable(path string, partitionKeys ...string) catalog.CreateTable {
	return catalog.CreateTable{
		Table: path, Columns: []catalog.NewColumn{{Name: "id", Type: "INT"}, {Name: "p", Type: "STRING"}},
		PartitionKeys: partitionKeys, BucketKeys: []string{"id"}, Buckets: catalog.Some(int32(o.buckets)),
		ReplicationFactor: replicas,
	}
}

func partitionName(i int) string { return fmt.Sprintf("v%09d", i) }

// createPartitions creates the partitions with random placements. Their IDs are roughly in the order of their names.
func (o *options) createPartitions(ctx context.Context, c *client.Client) error {
	return load.Each(ctx, max(2, 1024/o.buckets), o.partitions, func(ctx context.Context, i int) error {
		cmd := catalog.CreatePartitions{
			Table: table, Specs: []catalog.PartitionSpec{{{Key: "p", Value: partitionName(i)}}},
			Assignment: make([][]catalog.ServerID, o.buckets),
		}
		r := rand.New(rand.NewPCG(1, uint64(i)))
		for b := range cmd.Assignment {
			for _, id := range r.Perm(o.servers)[:replicas] {
				cmd.Assignment[b] = append(cmd.Assignment[b], catalog.ServerID(id))
			}
		}
		_, err := c.Do(ctx, cmd)
		return err
	})
}
