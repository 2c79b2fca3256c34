package demo

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/datatype"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/routing"
)

const (
	// The steady writer overwrites the first IDs of each partition, and the stale writer those that follow.
	steadyRows = 200
	staleRows  = 50

	steadyInterval = 20 * time.Millisecond
	staleInterval  = 100 * time.Millisecond
	checkInterval  = time.Second
	// callTimeout covers the failover of a tablet server.
	callTimeout = 3 * leaseTTL
)

// errReplaced means that a partition's name has come to stand for other rows since it was listed.
var errReplaced = &catalog.Error{
	Code:    catalog.ErrInvalidArgument,
	Message: "the partition was dropped and created again",
}

// errOtherPlacement means that a user has replaced a sample table with one that the demo cannot check.
var errOtherPlacement = errors.New("the demo needs a table without a lake format, " +
	"whose first column is a BIGINT and the only bucket key")

// partition is a partition, or a table without partitions, as the reader has listed it.
type partition struct {
	lineage
	table catalog.TableID
	id    catalog.PartitionID
}

// owns reports whether a route leads to the partition, or to a successor that has its rows.
func (p partition) owns(route routing.Route) bool {
	if origin := route.In.Origin; origin != nil {
		return origin.FirstRevision == p.created
	}
	return route.Table == p.table && route.Partition == p.id
}

// listPartitions returns the latest partitions of a table, oldest first.
func listPartitions(ctx context.Context, c *client.Client, table string) ([]partition, error) {
	listed, _, err := c.Partitions(ctx, table)
	if err != nil {
		return nil, err
	}
	if !placesRowsByID(listed.Table) {
		return nil, errOtherPlacement
	}
	if t := listed.Table; !t.Partitioned() {
		of := lineage{created: firstRevision(t.CreateRevision, t.Origin)}
		return []partition{{lineage: of, table: t.ID, id: routing.NoPartition}}, nil
	}

	var partitions []partition
	for _, p := range listed.Partitions {
		of := lineage{partition: p.Name, created: firstRevision(p.CreateRevision, p.Origin)}
		partitions = append(partitions, partition{lineage: of, table: p.Table, id: p.ID})
	}
	slices.SortFunc(partitions, func(a, b partition) int {
		return cmp.Or(cmp.Compare(a.created, b.created), cmp.Compare(a.partition, b.partition))
	})
	return partitions[max(len(partitions)-retainedDays, 0):], nil
}

// placesRowsByID reports whether a table derives a row's bucket from its ID as the sample tables do. Otherwise, the
// writers and the reader would choose different buckets, and rows would seem to be missing.
func placesRowsByID(t *catalog.Table) bool {
	id := t.Schemas[0].Columns[0]
	isKeyedByID := id.Type.Root() == datatype.BigInt && slices.Equal(t.BucketKeys, []string{id.Name})
	return isKeyedByID && t.LakeFormat() == ""
}

func firstRevision(created catalog.Revision, origin *catalog.Origin) catalog.Revision {
	if origin != nil {
		return origin.FirstRevision
	}
	return created
}

// load writes and reads the rows of one table.
type load struct {
	table   string
	client  *client.Client
	router  *client.Router // closed with the client
	servers *servers
	ledger  *ledger
	report  func(line string)

	explainOnce sync.Once

	mu         sync.Mutex
	partitions []partition // as the reader has last listed them
	writeErr   error       // of the steady writer's latest call
}

func (d *Demo) newLoad(ctx context.Context, table string, report func(line string)) (*load, error) {
	router, err := d.client.OpenRouter(ctx, table)
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", table, err)
	}
	return &load{table: table, client: d.client, router: router, servers: d.servers, ledger: d.ledger, report: report}, nil
}

// startLoad starts the steady writer and the reader of a table.
func (d *Demo) startLoad(ctx context.Context, table string, report func(line string)) (*load, error) {
	l, err := d.newLoad(ctx, table, report)
	if err != nil {
		return nil, err
	}

	first := l.checkTable(ctx)
	d.tasks.Go(func() { l.keepReading(ctx, first) })
	d.tasks.Go(func() { l.keepWriting(ctx) })
	return l, nil
}

func (l *load) current() (partitions []partition, writeErr error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.partitions, l.writeErr
}

// checkRoute returns errReplaced unless a route leads to the partition. Either of them can be outdated. The reader lists
// the partitions again anyway, but the router keeps its layout until a failure is reported to it.
func (l *load) checkRoute(ctx context.Context, p partition, route routing.Route) error {
	if p.owns(route) {
		return nil
	}

	_, _ = l.router.Retry(ctx, route, 1, catalog.ErrTableNotExist) // evicts the cached layout, and returns the cause
	return errReplaced
}

func isPartitionGone(err error) bool {
	return errors.Is(err, catalog.ErrPartitionNotExists) || errors.Is(err, errReplaced)
}
