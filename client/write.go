package client

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/plural"
)

// The write methods in this file are shortcuts for Do, and have the same guarantees and errors.
// Call Do directly to set options such as conditions, or to find out whether a write changed
// anything.

// CreateDatabase creates a database unless it exists.
func (c *Client) CreateDatabase(ctx context.Context, name string) error {
	_, err := c.Do(ctx, catalog.CreateDatabase{Name: name, IfNotExists: true})
	return err
}

// DropDatabase drops a database if it exists. It returns catalog.ErrDatabaseNotEmpty if the database
// has tables.
func (c *Client) DropDatabase(ctx context.Context, name string) error {
	_, err := c.Do(ctx, catalog.DropDatabase{Name: name, IfExists: true})
	return err
}

// TableSpec defines a table for CreateTable. Only Columns is required.
type TableSpec struct {
	// Columns lists the columns in row order. Types are written as in SQL, such as "INT" or
	// "STRING".
	Columns []catalog.NewColumn
	// PrimaryKey lists the columns that identify a row. It must include the partition keys.
	PrimaryKey []string
	// PartitionKeys lists the columns that determine a row's partition. By default, the table is
	// unpartitioned.
	PartitionKeys []string
	// BucketKeys lists the columns that determine a row's bucket. The default is the primary key
	// columns, excluding the partition keys.
	BucketKeys []string
	// Buckets is the bucket count of an unpartitioned table, or of each new partition of a
	// partitioned table. The default is 1.
	Buckets int32
	// ReplicationFactor is the number of replicas of each bucket. The default follows the number of tablet
	// servers that can replicate, up to 3.
	ReplicationFactor int32
	// Properties are the table's settings, such as catalog.PropAutoEnabled. Their keys start with "table.".
	Properties map[string]string
}

// CreateTable creates the table "database.table" unless it exists. An existing table is neither
// changed nor compared with spec, so it is safe to call CreateTable at every startup, even after a
// rescale.
//
// CreateTable returns catalog.ErrDatabaseNotExist if the database is missing. The buckets of an
// unpartitioned table are assigned to tablet servers immediately, so start the servers first. If
// there are too few, CreateTable returns catalog.ErrInvalidReplicationFactor.
func (c *Client) CreateTable(ctx context.Context, table string, spec TableSpec) error {
	cmd := catalog.CreateTable{
		Table: table, Columns: spec.Columns, PrimaryKey: spec.PrimaryKey, PartitionKeys: spec.PartitionKeys,
		BucketKeys: spec.BucketKeys, ReplicationFactor: spec.ReplicationFactor, IfNotExists: true,
	}
	if spec.Buckets != 0 {
		cmd.Buckets = catalog.Some(spec.Buckets)
	}
	for _, key := range slices.Sorted(maps.Keys(spec.Properties)) {
		cmd.Properties = append(cmd.Properties, catalog.Property{Key: key, Value: spec.Properties[key]})
	}
	_, err := c.Do(ctx, cmd)
	return err
}

// DropTable drops a table and all its partitions. It does nothing if the table does not exist.
func (c *Client) DropTable(ctx context.Context, table string) error {
	_, err := c.Do(ctx, catalog.DropTable{Table: table, IfExists: true})
	return err
}

// CreatePartition creates a partition with the table's current bucket count. It does nothing if the
// partition already exists. The partition name consists of the partition values in partition key
// order, joined by "$".
//
// CreatePartition can return catalog.ErrTableNotExist, catalog.ErrTableNotPartitioned or
// catalog.ErrPartitionSpecInvalid. If there are too few tablet servers, it returns
// catalog.ErrInvalidReplicationFactor.
func (c *Client) CreatePartition(ctx context.Context, table, name string) error {
	id, specs, err := c.partitionSpecs(ctx, table, name)
	if err != nil {
		return err
	}
	_, err = c.Do(ctx, catalog.CreatePartitions{Table: table, TableID: catalog.Some(id), Specs: specs, IfNotExists: true})
	return err
}

// DropPartition drops a partition if it exists. The name has the same form as in CreatePartition.
// DropPartition can return catalog.ErrTableNotExist, catalog.ErrTableNotPartitioned or
// catalog.ErrPartitionSpecInvalid.
func (c *Client) DropPartition(ctx context.Context, table, name string) error {
	id, specs, err := c.partitionSpecs(ctx, table, name)
	if err != nil {
		return err
	}
	_, err = c.Do(ctx, catalog.DropPartitions{Table: table, TableID: catalog.Some(id), Specs: specs, IfExists: true})
	return err
}

// partitionSpecs converts a partition name to the partition specs that a command takes. The
// conversion depends on the table's partition keys, so partitionSpecs also returns the ID of the
// table that it read.
func (c *Client) partitionSpecs(
	ctx context.Context, table, name string,
) (catalog.TableID, []catalog.PartitionSpec, error) {
	t, _, err := c.Table(ctx, table)
	if err != nil {
		return 0, nil, err
	}

	// Reject extra values here. Table.Spec would ignore them, and the command would affect another
	// partition.
	if n := strings.Count(name, "$") + 1; t.Partitioned() && n != len(t.PartitionKeys) {
		return 0, nil, &catalog.Error{
			Code: catalog.ErrPartitionSpecInvalid,
			Message: fmt.Sprintf("partition name %q has %s, but table %s has %s", name, plural.Count(n, "value"), table,
				plural.Count(len(t.PartitionKeys), "partition key")),
		}
	}
	return t.ID, []catalog.PartitionSpec{t.Spec(&catalog.Partition{Name: name})}, nil
}

// Get returns a key's value and version. The version can be passed to CompareAndSet. If the key
// does not exist, Get returns version 0 and catalog.ErrKeyNotExist. Use KeyValue to get the key's
// other metadata.
func (c *Client) Get(ctx context.Context, key string, opts ...ReadOption) (value []byte, version uint64, err error) {
	kv, _, err := c.KeyValue(ctx, key, opts...)
	if err != nil {
		return nil, 0, err
	}
	return kv.Value, kv.Version, nil
}

// Put sets a key and returns the revision of the write. The caller must not modify value until Put
// returns.
func (c *Client) Put(ctx context.Context, key string, value []byte) (catalog.Revision, error) {
	res, err := c.Do(ctx, catalog.PutKV{Key: key, Value: value})
	return res.Revision, err
}

// CompareAndSet sets a key if its current version equals the given version, and returns the new
// version. Version 0 means that the key must not exist. On a mismatch, CompareAndSet returns
// catalog.ErrVersionConflict. From feature level 2, that includes a key that was deleted and created again.
// The caller must not modify value until the call returns.
func (c *Client) CompareAndSet(ctx context.Context, key string, version uint64, value []byte) (uint64, error) {
	res, err := c.Do(ctx, catalog.PutKV{Key: key, Value: value, ExpectedVersion: catalog.Some(version)})
	return res.Version, err
}

// Delete deletes a key if it exists.
func (c *Client) Delete(ctx context.Context, key string) error {
	_, err := c.Do(ctx, catalog.DeleteKV{Key: key, IfExists: true})
	return err
}

// AllocateIDs reserves n consecutive IDs from the named counter and returns the first ID. The count
// n must be between 1 and 2^32. The counter is created on first use, and its first ID may be 0. A
// counter never returns an ID twice.
func (c *Client) AllocateIDs(ctx context.Context, counter string, n uint64) (first uint64, err error) {
	res, err := c.Do(ctx, catalog.AllocateIDs{Counter: counter, Count: n})
	return res.FirstID, err
}
