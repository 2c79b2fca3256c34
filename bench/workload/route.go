package workload

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/stavedb/stave/bench/cluster"
	"github.com/stavedb/stave/bench/report"
	"github.com/stavedb/stave/bench/target"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/tablet"
)

const (
	routedTable   = "bench.rows"
	routedBuckets = 16
	// Each call of a routing workload routes routedRows rows to the livePartitions newest partitions.
	routedRows     = 10_000
	livePartitions = 8
)

// startTable starts a cluster with tablet servers, and creates routedTable. It returns a client and
// the addresses of the tablet servers.
func (t *trial) startTable(ctx context.Context) (c *client.Client, tablets []string, err error) {
	if err := t.start(ctx, cluster.Tuning{}); err != nil {
		return nil, nil, err
	}

	for id := range catalog.ServerID(target.Replicas) {
		addr, err := t.startTablet(ctx, id)
		if err != nil {
			return nil, nil, err
		}
		tablets = append(tablets, addr)
	}

	c, err = t.newClient()
	if err != nil {
		return nil, nil, err
	}
	if err := c.CreateDatabase(ctx, "bench"); err != nil {
		return nil, nil, err
	}

	err = c.CreateTable(ctx, routedTable, client.TableSpec{
		Columns:       []catalog.NewColumn{{Name: "id", Type: "BIGINT"}, {Name: "day", Type: "STRING"}},
		PartitionKeys: []string{"day"}, BucketKeys: []string{"id"},
		Buckets: routedBuckets, ReplicationFactor: target.Replicas,
	})
	return c, tablets, err
}

func (t *trial) newClient() (*client.Client, error) {
	c, err := client.New(t.cluster.Endpoints())
	if err != nil {
		return nil, err
	}

	t.cleanups = append(t.cleanups, c.Close)
	return c, nil
}

// startTablet starts a tablet server that checks requests, but stores nothing.
func (t *trial) startTablet(ctx context.Context, id catalog.ServerID) (addr string, err error) {
	c, err := t.newClient()
	if err != nil {
		return "", err
	}

	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return "", err
	}

	s, err := tablet.Start(ctx, c, tablet.Config{ID: id, Addr: l.Addr().String(), Store: tablet.SharedStore{}})
	if err != nil {
		return "", errors.Join(err, l.Close())
	}

	var group sync.WaitGroup
	group.Go(func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				return // closed by the cleanup
			}
			group.Go(func() { serveChecks(s, conn) })
		}
	})

	t.cleanups = append(t.cleanups, func() error {
		defer group.Wait()
		return errors.Join(l.Close(), s.Close())
	})
	return l.Addr().String(), nil
}

// serveChecks reads one request per line, and responds with an error or an empty line.
func serveChecks(s *tablet.Server, conn net.Conn) {
	defer conn.Close() //nolint:errcheck // the client has disconnected
	for in := bufio.NewScanner(conn); in.Scan(); {
		response := ""
		if err := checkRequest(s, in.Text()); err != nil {
			response = routing.FormatError(err)
		}
		fmt.Fprintln(conn, response)
	}
}

func checkRequest(s *tablet.Server, line string) error {
	req, err := routing.ParseRequest(line)
	if err != nil {
		return err
	}
	return s.Check(req)
}

// routeFunc routes routedRows rows with consecutive keys to the given partitions in turn. It creates
// the partitions if necessary.
type routeFunc func(ctx context.Context, r *client.Router, days *[livePartitions]routing.Value, firstKey int) error

// rowByRow returns a routeFunc that makes one call per row.
func rowByRow(call func(context.Context, *client.Router, []routing.Value) error) routeFunc {
	return func(ctx context.Context, r *client.Router, days *[livePartitions]routing.Value, firstKey int) error {
		var rows [livePartitions][2]routing.Value
		for i := range rows {
			rows[i][1] = days[i]
		}
		for i := range routedRows {
			row := rows[i%livePartitions][:]
			row[0] = routing.BigInt(int64(firstKey + i))
			if err := call(ctx, r, row); err != nil {
				return err
			}
		}
		return nil
	}
}

var viaRoute = rowByRow(func(ctx context.Context, r *client.Router, row []routing.Value) error {
	_, err := r.Route(ctx, row, client.CreatePartition())
	return err
})

var viaDo = rowByRow(func(ctx context.Context, r *client.Router, row []routing.Value) error {
	return r.Do(ctx, row, func(context.Context, routing.Route) error { return nil }, client.CreatePartition())
})

// viaDoAll returns a routeFunc that makes one call for all rows. It is not safe for concurrent use.
func viaDoAll() routeFunc {
	rows := slices.Collect(slices.Chunk(make([]routing.Value, 2*routedRows), 2))
	send := func(context.Context, client.RowBatch) error { return nil }
	return func(ctx context.Context, r *client.Router, days *[livePartitions]routing.Value, firstKey int) error {
		for i, row := range rows {
			row[0] = routing.BigInt(int64(firstKey + i))
			row[1] = days[i%livePartitions]
		}
		return errors.Join(r.DoAll(ctx, rows, send, client.CreatePartition())...)
	}
}

// route returns a workload in which one goroutine routes rows. A rescale only affects new
// partitions, so each rescale also replaces one of the live partitions.
func route(via routeFunc, rescales bool) func(context.Context, *trial) error {
	return func(ctx context.Context, t *trial) (err error) {
		admin, _, err := t.startTable(ctx)
		if err != nil {
			return err
		}

		c, err := t.newClient()
		if err != nil {
			return err
		}

		r, err := c.OpenRouter(ctx, routedTable)
		if err != nil {
			return err
		}

		var oldest atomic.Int32
		if rescales {
			t.keepRescaling(ctx, func(buckets int32) error {
				defer oldest.Add(1)
				_, err := admin.Do(ctx, catalog.RescaleTable{Table: routedTable, Buckets: buckets})
				return err
			})
		}

		op := func(ctx context.Context, _, n int) error {
			var days [livePartitions]routing.Value
			for i := range days {
				days[i] = routing.String(target.PartitionName(int(oldest.Load()) + i))
			}
			return via(ctx, r, &days, n*routedRows)
		}

		for range t.Reps {
			err = errors.Join(err, t.measure(ctx, 1, routedRows, op))
		}

		for _, s := range t.results {
			if s.Metric == report.ClientCPU {
				t.add(report.PerCore, 1e6/s.Median())
			}
		}
		return err
	}
}
