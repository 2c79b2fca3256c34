package tablet

import (
	"context"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/routing"
)

// Store is the application's storage for data that all servers access. It must embed [SharedStore]. For local
// data, implement [LogStore] instead, also with a replication factor of 1.
//
// A Server calls a Store according to these rules:
//
//   - Calls for one bucket never overlap. Calls for different buckets run concurrently, without a
//     limit, and may start before Start returns.
//   - Server.Check only succeeds after Lead has returned nil. It starts failing again before Follow
//     is called.
//   - After Lead succeeds for a bucket, neither Lead nor Delete is called for that bucket until a
//     Follow call has succeeded.
//   - A call that returns an error is retried with backoff. If the bucket's state changes in the
//     meantime, the next call uses the latest state.
//   - The context is canceled when a newer state supersedes the call, when the server stops, or
//     when the call returns.
//   - A call that blocks delays only its own bucket and Server.Close. It never delays lease
//     enforcement, and it delays the bucket's handover to another server by at most one TTL.
//
// A Store method must not call Server.Close.
type Store interface {
	// Lead prepares the bucket to serve requests in r.LeaderEpoch. If the lease was renewed late,
	// the server may call Follow and then call Lead again with the same epoch.
	Lead(ctx context.Context, r Replica) error

	// Follow stops serving the bucket, which r.Leader now leads. Requests that passed
	// Check earlier may still be running. Follow should wait for them or make them fail.
	//
	// If r.Leader is catalog.NoServer, the store stops all work on the bucket and keeps its data.
	// This happens if the bucket has no leader, the bucket was moved or is about to be deleted, the lease has
	// expired, or the server is closing. After a drop, it happens unless the bucket stays replicated; see Replica.IsKept.
	// Follow is called for every leader change, whether or not
	// Lead was called before.
	Follow(ctx context.Context, r Replica) error

	// Delete removes the data of a table or partition, after all of its buckets on this server have been stopped.
	// It is not called for a bucket that was moved, so release a bucket's resources in Follow. The cluster is notified
	// when Delete returns nil. Delete must be idempotent, and must succeed if there is no such data.
	Delete(ctx context.Context, d Deletion) error
}

// Sealer is a Store whose rows are tiered to a lake. An expired partition of a tiered table is only dropped once the lake's
// position equals the end of each bucket; see catalog.Expiry. If a Store is not a Sealer, such a partition is kept,
// and "stave health" reports it. With Config.Logs, the Server finds the ends itself.
type Sealer interface {
	// Seal returns the end of a bucket's rows: the next offset, and the leader epoch in which the last row was written.
	// It must be the position that a tiering service commits after it has read all rows. It is called after Lead has
	// succeeded, and while Server.Check fails with ErrSealed. It must first wait for the writes that passed Check
	// earlier, or make them fail. It must not reject later writes, because the partition can be unsealed.
	//
	// Seal may be called again, and may overlap the other methods. A call that fails, or exceeds its context of
	// Config.TTL, is retried.
	Seal(ctx context.Context, r Replica) (catalog.LogPosition, error)
}

// SharedStore is a Store that declares that all servers access the same data, for example in a
// shared file system, an object store or a database. Any live server can then lead a bucket, and
// there is no minimum ISR. Its methods do nothing. Use it as is, or embed it, implement [Claimer] and override
// the methods that you need. Never use it for data on local disks.
type SharedStore struct{}

// Lead does nothing.
func (SharedStore) Lead(context.Context, Replica) error { return nil }

// Follow does nothing.
func (SharedStore) Follow(context.Context, Replica) error { return nil }

// Delete does nothing.
func (SharedStore) Delete(context.Context, Deletion) error { return nil }

func (SharedStore) sharedStorage() {}

// Replica is a point-in-time view of one bucket that is assigned to this server. Its slices are
// shared and must not be modified.
type Replica struct {
	Bucket routing.TableBucket
	// Table is the path of the table. Partition is the name of the partition, or empty if the table
	// is not partitioned. Names can be reused, so use the Bucket field to identify data.
	Table, Partition string
	// Count is the bucket count of the partition. It never changes.
	Count int32
	// Leader is the server that leads the bucket, or catalog.NoServer.
	Leader catalog.ServerID
	// LeaderEpoch increases with every leader change. It is the bucket's fencing token.
	LeaderEpoch catalog.LeaderEpoch
	// Replicas lists the servers that store the bucket. ISR lists the replicas that are in sync.
	// Changes to these lists within a leader epoch do not cause a Lead or Follow call. Use
	// Server.Replica to get the latest values.
	Replicas, ISR []catalog.ServerID
	// MinISR is the smallest ISR with which rows can be committed.
	MinISR int32
	// IsKept is set if the bucket was dropped or resharded, and waits for its deletion. Server.Check then fails, but the
	// store must keep replicating it, so that its rows survive the loss or the removal of a server. Like the lists, it
	// can change within a leader epoch.
	IsKept bool
}

// Deletion identifies data that a server no longer needs: a dropped table, a dropped partition, or
// one bucket that was moved to other servers.
type Deletion struct {
	Table catalog.TableID
	// Partition is not set if the whole table was dropped, or if the table is unpartitioned.
	Partition catalog.Opt[catalog.PartitionID]
	// Bucket is set for a bucket that was moved, and for a damaged replica that the Server copies again.
	Bucket catalog.Opt[catalog.BucketID]
}

// Moved reports whether d refers to this server's replica of a bucket that still exists. Only a LogStore gets
// such a deletion.
func (d Deletion) Moved() bool { return d.Bucket.Set }

// Covers reports whether d includes the bucket b.
func (d Deletion) Covers(b routing.TableBucket) bool {
	return d == tableDeletion(b) || d == partitionDeletion(b) || d == bucketDeletion(b)
}

// deletionsCovering lists all deletions that would cover b, possibly with a duplicate.
func deletionsCovering(b routing.TableBucket) [3]Deletion {
	return [...]Deletion{tableDeletion(b), partitionDeletion(b), bucketDeletion(b)}
}

// tableDeletion returns the deletion of b's table.
func tableDeletion(b routing.TableBucket) Deletion { return Deletion{Table: b.Table} }

// partitionDeletion returns the deletion of b's partition, or of its table if that is not partitioned.
func partitionDeletion(b routing.TableBucket) Deletion {
	d := tableDeletion(b)
	if b.Partition != routing.NoPartition {
		d.Partition = catalog.Some(b.Partition)
	}
	return d
}

// bucketDeletion returns the deletion of b alone.
func bucketDeletion(b routing.TableBucket) Deletion {
	d := partitionDeletion(b)
	d.Bucket = catalog.Some(catalog.BucketID(b.Bucket))
	return d
}
