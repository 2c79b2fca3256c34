package stavetest

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"strconv"
	"strings"
	"time"

	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/testing/rowcheck"
)

// RowOptions says how to write and read the rows of your server. Table is required, and either Port or both Put
// and Get.
type RowOptions struct {
	// Table is the table that the server creates, as "database.table". Only a partitioned table is rescaled.
	// Partition names and keys are decimal numbers.
	Table string
	// Client rescales and reshards the table. The default is a new one from Cluster.Client, which has no certificates.
	Client *client.Client

	// Port is where each host serves the HTTP protocol of docs/reference/row-protocol.md. TLS, if set, is
	// used for those connections.
	Port int
	TLS  *tls.Config

	// Put and Get use another protocol. They are called concurrently, connect with Cluster.Dial, and return the
	// bucket that the server has used, or -1 if that is unknown. Put creates the partition if necessary, and must
	// not retry a write that may have been executed. Get returns "" for a row or a partition that does not exist.
	Put func(ctx context.Context, host, partition, key, value string) (bucket int32, err error)
	Get func(ctx context.Context, host, partition, key string) (value string, bucket int32, err error)
	// Delete is an optional addition to them. Like Put, it must not retry.
	Delete func(ctx context.Context, host, partition, key string) (bucket int32, err error)

	// Interval is the time between two writes through each host. The default is 200 ms.
	Interval time.Duration
	// MaxStall limits how long all writes to a bucket may fail. Set it if a majority stays connected throughout.
	// By default, the rows only have to be available within a minute of the call of Check.
	MaxStall time.Duration
	Seed     uint64
}

// Rows is a load of writes, reads, rescales and reshards.
type Rows struct {
	cluster  *Cluster
	load     *rowcheck.Load
	maxStall time.Duration
	// earlierRestarts counts the restarts before the load.
	earlierRestarts int
}

// StartRows waits until every running host accepts a row. It then writes and reads rows through all of them, and
// rescales the table every few seconds, until Check is called. A host that is isolated still receives these requests,
// so its responses are checked too.
//
// Reshards come in phases: six in the first seconds, and six more after each pause of at least 30 s. Inject faults for
// a minute to test both buckets that live long and buckets that are being replaced.
func (c *Cluster) StartRows(opts RowOptions) *Rows {
	c.t.Helper()
	usesFunctions := opts.Put != nil && opts.Get != nil
	switch {
	case opts.Table == "":
		c.t.Fatal("stavetest: RowOptions.Table is empty, want database.table")
	case usesFunctions == (opts.Port != 0):
		c.t.Fatal("stavetest: set either RowOptions.Port, or both Put and Get")
	case opts.Interval < 0:
		c.t.Fatalf("stavetest: RowOptions.Interval is %s, want 0 or more", opts.Interval)
	case len(c.core.RunningHosts()) == 0:
		c.t.Fatal("stavetest: no host is running a program; see AddHost and NewEmbeddedCluster")
	}

	var store rowcheck.Store = rowFunctions{options: opts}
	if !usesFunctions {
		addrOf := func(host string) string { return net.JoinHostPort(host, strconv.Itoa(opts.Port)) }
		web := rowcheck.NewHTTPStore(c.Dial, addrOf, opts.TLS)
		c.t.Cleanup(web.Close)
		store = web
	}
	if opts.Client == nil {
		opts.Client = c.Client(client.WithFollowRestore())
	}

	load, err := rowcheck.Start(context.Background(), rowcheck.Config{
		Client: opts.Client, Table: opts.Table, Store: store, Hosts: c.core.RunningHosts,
		Interval: cmp.Or(opts.Interval, 200*time.Millisecond), Origin: time.Now(), Seed: opts.Seed,
	})
	if err != nil {
		c.t.Fatalf("stavetest: %v", err)
	}
	c.t.Cleanup(func() { load.Stop() })
	return &Rows{cluster: c, load: load, maxStall: opts.MaxStall, earlierRestarts: c.core.Restarts()}
}

// Check stops the load, heals the network, reads every row back, and writes through every running host. Restart the
// hosts that have rows first. It logs what was checked and what was not.
//
// It fails the test for lost or revived rows, stale reads, keys in two buckets, a reshard that cannot finish and a
// lack of progress, each with the calls that show it. No stale read is excused, so the test must not force a leader
// change with catalog.ElectReplica.
func (r *Rows) Check() {
	r.cluster.t.Helper()
	if err := r.Violations(); err != nil {
		r.cluster.t.Fatalf("stavetest: %v", err)
	}
}

// Violations is like Check, but returns the problems instead of failing the test. Use it to show that a test
// detects a deliberate bug.
func (r *Rows) Violations() error {
	r.cluster.t.Helper()
	r.cluster.Heal()
	history := r.load.Finish(context.Background())
	if !history.IsFinished {
		return errors.New("no host is running, so the rows cannot be read back")
	}

	var problems []error
	for _, host := range r.cluster.core.ExitedHosts() {
		problems = append(problems, fmt.Errorf("progress: the program on %s has exited by itself; "+
			"call Cluster.AwaitExit if that is expected", host))
	}

	var summary strings.Builder
	verdicts := rowcheck.Check(history, rowcheck.Limits{MaxStall: r.maxStall})
	restarts := rowcheck.DescribeRestarts(r.cluster.core.Restarts() - r.earlierRestarts)
	for _, v := range append(verdicts, restarts) {
		status := "checked"
		if v.IsSkipped {
			status = "not checked"
		}
		fmt.Fprintf(&summary, "\n%s %s: %s", status, v.Checker, v.Summary)
		for _, problem := range v.Problems {
			problems = append(problems, fmt.Errorf("%s: %s", v.Checker, problem))
		}
	}

	r.cluster.t.Log("rows:" + summary.String())
	return errors.Join(problems...)
}

// rowFunctions implements rowcheck.Store.
type rowFunctions struct{ options RowOptions }

func (f rowFunctions) Put(ctx context.Context, host string, row rowcheck.Row, value string) (int32, error) {
	return f.options.Put(ctx, host, row.Partition, row.Key, value)
}

func (f rowFunctions) Get(ctx context.Context, host string, row rowcheck.Row) (string, int32, error) {
	return f.options.Get(ctx, host, row.Partition, row.Key)
}

func (f rowFunctions) Delete(ctx context.Context, host string, row rowcheck.Row) (int32, error) {
	if f.options.Delete == nil {
		return rowcheck.UnknownBucket, fmt.Errorf("%w: RowOptions.Delete is nil", rowcheck.ErrNoDelete)
	}
	return f.options.Delete(ctx, host, row.Partition, row.Key)
}
