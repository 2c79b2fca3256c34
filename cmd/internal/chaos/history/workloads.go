package history

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
)

// opsPerObject is the number of calls on an object before a workload moves on to a new one. Longer
// histories make Porcupine too slow.
const opsPerObject = 220

const watchPrefix = "r/"

// keyOf returns the key for the next call. Neighboring callers share the key.
func (c *caller) keyOf(of string) string {
	number := c.seq * callersPerClient / opsPerObject
	if c.load.cluster != nil && !c.load.cluster.Archived() { // Porcupine must then try each write with an unknown outcome
		number += int(c.load.History.now() / registerLife)
	}
	return fmt.Sprintf("%s%d/%d", of, c.id/callersPerClient, number)
}

// uniqueValue returns a value that no other call of the run writes.
func (c *caller) uniqueValue() string { return fmt.Sprintf("%d.%d", c.id, c.seq) }

func (c *caller) runKV(ctx context.Context) { c.useKeys(ctx, c.readKey, c.write) }

// useKeys writes, deletes and reads a sequence of keys.
func (c *caller) useKeys(
	ctx context.Context, read func(key string) (Seen, bool), write func(object string, cmd catalog.Command) Op,
) {
	version := uint64(0)
	for c.next(ctx) {
		key := c.keyOf(c.load.key(watchPrefix))
		c.key.Store(&key)
		value := []byte(c.uniqueValue())
		switch n := c.rand.IntN(20); {
		case n < 8:
			write("kv "+key, catalog.PutKV{Key: key, Value: value})
		case n < 10:
			write("kv "+key, catalog.PutKV{Key: key, Value: value, ExpectedVersion: catalog.Some(version)})
		case n < 11:
			write("kv "+key, catalog.DeleteKV{Key: key, IfExists: c.seq%2 == 0})
		default:
			if seen, ok := read(key); ok {
				version = seen.Version
			}
		}
	}
}

func (c *caller) readKey(key string) (Seen, bool) {
	return c.read("kv "+key, func(ctx context.Context) (Seen, client.Meta, error) {
		row, meta, err := c.client.KeyValue(ctx, key)
		if errors.Is(err, catalog.ErrKeyNotExist) {
			// A not-found error does not include a revision, so read the key again with a list
			// request.
			rows, meta, err := c.client.KeyValues(ctx, key)
			if err != nil || len(rows) == 0 || rows[0].Key != key {
				return Seen{}, meta, err
			}
			return Seen{Version: rows[0].Version, Value: string(rows[0].Value)}, meta, nil
		}
		if err != nil {
			return Seen{}, meta, err
		}
		return Seen{Version: row.Version, Value: string(row.Value)}, meta, nil
	})
}

func newTable(path string, buckets int32) catalog.CreateTable {
	return catalog.CreateTable{
		Table: path, Columns: []catalog.NewColumn{{Name: "a", Type: "INT NOT NULL"}, {Name: "dt", Type: "STRING NOT NULL"}},
		PrimaryKey: []string{"a", "dt"}, PartitionKeys: []string{"dt"}, BucketKeys: []string{"a"},
		Buckets: catalog.Some(buckets),
	}
}

// runLayout rescales tables and reads their layout.
func (c *caller) runLayout(ctx context.Context) {
	database := cmp.Or(c.load.scope, "layout")
	if !c.setUpOnce(ctx, "layout", catalog.CreateDatabase{Name: database, IfNotExists: true}) {
		return
	}

	for epoch := uint64(0); c.next(ctx); {
		path := strings.ReplaceAll(c.keyOf(database+".t"), "/", "_")
		if !c.setUpOnce(ctx, path, newTable(path, 1)) {
			return
		}

		object := "layout " + path
		switch n := c.rand.IntN(10); {
		case n < 4:
			c.write(object, catalog.RescaleTable{Table: path, Buckets: 1 + c.rand.Int32N(64)})
		case n < 6:
			c.write(object, catalog.RescaleTable{
				Table: path, Buckets: 1 + c.rand.Int32N(64), ExpectedEpoch: catalog.Some(catalog.Epoch(epoch)),
			})
		default:
			seen, ok := c.read(object, func(ctx context.Context) (Seen, client.Meta, error) {
				t, meta, err := c.client.Table(ctx, path)
				if err != nil {
					return Seen{}, meta, err
				}
				return Seen{Version: uint64(t.Epoch), Value: strconv.Itoa(int(t.Buckets))}, meta, nil
			})
			if ok {
				epoch = seen.Version
			}
		}
	}
}

// runIDs allocates IDs from shared counters.
func (c *caller) runIDs(ctx context.Context) {
	for c.next(ctx) {
		c.write("", catalog.AllocateIDs{Counter: fmt.Sprintf("c%d", c.id%3), Count: 1 + uint64(c.rand.IntN(3))})
	}
}

func partitionSpec(i int) catalog.PartitionSpec {
	return catalog.PartitionSpec{{Key: "dt", Value: fmt.Sprintf("d%03d", i)}}
}

// runPartitions creates and drops partitions while their tables are concurrently rescaled, dropped and
// recreated.
func (c *caller) runPartitions(ctx context.Context) {
	if !c.setUpOnce(ctx, "life", catalog.CreateDatabase{Name: "life", IfNotExists: true}, newTable("life.p0", 2),
		newTable("life.p1", 3)) {
		return
	}

	for c.next(ctx) {
		path := fmt.Sprintf("life.p%d", c.rand.IntN(2))
		switch n := c.rand.IntN(100); {
		case n < 45:
			cmd := catalog.CreatePartitions{Table: path, IfNotExists: c.seq%2 == 0}
			for i := range 1 + c.rand.IntN(3) {
				cmd.Specs = append(cmd.Specs, partitionSpec(10*i+c.rand.IntN(10)))
			}
			c.write("", cmd)
		case n < 70:
			c.write("", catalog.DropPartitions{
				Table: path, Specs: []catalog.PartitionSpec{partitionSpec(c.rand.IntN(30))}, IfExists: c.seq%2 == 0,
			})
		case n < 80:
			c.write("", catalog.RescaleTable{Table: path, Buckets: 1 + c.rand.Int32N(64)})
		case n < 82:
			c.write("", catalog.DropTable{Table: path, IfExists: true})
			c.write("", newTable(path, 1+c.rand.Int32N(8)))
		default:
			c.readPartitions(path)
		}
	}
}

// partitionSum adds a partition's ID, bucket count and epoch to a checksum.
func partitionSum(sum uint64, p *catalog.Partition) uint64 {
	return (sum^uint64(p.ID)*0x9e3779b97f4a7c15)*31 + uint64(p.Buckets)*7 + uint64(p.Epoch)
}

func (c *caller) readPartitions(path string) {
	c.read("", func(ctx context.Context) (Seen, client.Meta, error) {
		all, meta, err := c.client.Partitions(ctx, path)
		if errors.Is(err, catalog.ErrTableNotExist) {
			database, _, _ := strings.Cut(path, ".")
			tables, meta, err := c.client.Tables(ctx, database)
			for _, t := range tables {
				if t.Path == path {
					return Seen{}, meta, errors.New("table was recreated concurrently")
				}
			}
			return Seen{Value: path}, meta, err
		}
		if err != nil {
			return Seen{}, meta, err
		}

		sum := uint64(all.Table.Epoch)
		for _, p := range all.Partitions {
			sum = partitionSum(sum, p)
		}
		return Seen{Value: path, Version: uint64(all.Table.ID) + 1, Sum: sum}, meta, nil
	})
}

const (
	accounts = 6
	deposit  = 100 // the initial balance of each account
)

func account(i int) string { return fmt.Sprintf("bank/%d", i) }

// runBank transfers money between accounts in transactions. The total must never change.
func (c *caller) runBank(ctx context.Context) {
	var open catalog.Txn
	for i := range accounts {
		open.Ops = append(open.Ops, catalog.Op{Key: c.load.key(account(i)), Value: []byte(strconv.Itoa(deposit))})
	}

	if !c.setUpOnce(ctx, "bank", open) {
		return
	}

	for c.next(ctx) {
		var rows []*catalog.KeyValue
		_, ok := c.read("", func(ctx context.Context) (Seen, client.Meta, error) {
			var meta client.Meta
			var err error
			rows, meta, err = c.client.KeyValues(ctx, c.load.key("bank/"))
			sum := 0
			for _, r := range rows {
				n, _ := strconv.Atoi(string(r.Value)) // counted as 0, which is detected below
				sum += n
			}
			return Seen{Value: "bank/", Sum: uint64(sum)}, meta, err
		})
		if !ok || len(rows) != accounts {
			continue
		}

		from := rows[c.rand.IntN(accounts)]
		to := rows[c.rand.IntN(accounts)]
		have, _ := strconv.Atoi(string(from.Value)) // as above
		other, _ := strconv.Atoi(string(to.Value))  // as above
		if from == to || have == 0 {
			continue
		}

		n := 1 + c.rand.IntN(have)
		cluster.Sleep(ctx, time.Duration(c.rand.IntN(40))*time.Millisecond) // let other callers write in between
		c.write("", catalog.Txn{
			Compares: []catalog.Compare{
				{Key: from.Key, Version: catalog.Some(from.Version)},
				{Key: to.Key, Version: catalog.Some(to.Version)},
			},
			Ops: []catalog.Op{
				{Key: from.Key, Value: []byte(strconv.Itoa(have - n))}, {Key: to.Key, Value: []byte(strconv.Itoa(other + n))},
			},
		})
	}
}

// roundsPerPurge is how often runBig frees what it and runPartitions have dropped. That counts toward the quota, which a
// long run would otherwise reach.
const roundsPerPurge = 16

// purge stops at the first failure, because the next purge frees the rest.
func (c *caller) purge(database string) {
	for hasMore := true; hasMore; {
		hasMore = c.write("", catalog.Purge{Database: database}).Result.More
	}
}

// runBig creates and drops the largest objects that fit in one command: 1,000 partitions, and a table
// with 4,096 buckets.
func (c *caller) runBig(ctx context.Context) {
	if !c.setUpOnce(ctx, "big", catalog.CreateDatabase{Name: "big", IfNotExists: true}) {
		return
	}

	all := catalog.CreatePartitions{Table: fmt.Sprintf("big.t%d", c.id)}
	for i := range 1000 {
		all.Specs = append(all.Specs, partitionSpec(i))
	}

	wide := catalog.CreateTable{
		Table: fmt.Sprintf("big.wide%d", c.id), Columns: []catalog.NewColumn{{Name: "a", Type: "INT"}},
		Buckets: catalog.Some[int32](4096),
	}
	for round := 1; c.next(ctx); round++ {
		if round%roundsPerPurge == 0 {
			c.purge("big")
			c.purge("life")
		}

		c.write("", newTable(all.Table, 1))
		c.write("", all)
		c.readPartitions(all.Table)
		c.write("", catalog.DropTable{Table: all.Table, IfExists: true})
		c.write("", wide)
		c.write("", catalog.DropTable{Table: wide.Table, IfExists: true})
		cluster.Sleep(ctx, 2*time.Second)
	}
}
