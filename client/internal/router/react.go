package router

import (
	"fmt"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/plural"
	"github.com/stavedb/stave/routing"
)

// Reaction describes how a client should handle the response code for one bucket.
type Reaction struct {
	// If Fail is true, the error is returned to the caller immediately. The rows must be rerouted
	// before they are resent.
	Fail bool
	// If Retry is true, the same request is resent. If Refresh is also true, the request is resent
	// only if checkRefreshed allows it.
	Retry bool
	// If Refresh is true, the partition's layout is reloaded before the retry.
	Refresh bool
	// If DropPartition is true, the partition's cached layout and assigner are discarded. DropTable
	// does the same for the whole table.
	DropPartition, DropTable bool
}

// React returns the reaction to a response code:
//
//	Done                                           none
//	STALE_METADATA, PARTITION_NOT_EXISTS           Fail, DropPartition
//	TABLE_NOT_EXIST                                Fail, DropTable
//	network error, wrong or unavailable leader,    Refresh, Retry
//	unknown table or bucket
//	other transient errors                         Retry
//	all other codes                                Fail
//
// A request with a stale route is never retried, because its rows may belong to different buckets
// under the partition's actual count.
func React(c catalog.Code) Reaction {
	switch c {
	case catalog.Done:
		return Reaction{}
	case catalog.ErrStaleMetadata, catalog.ErrPartitionNotExists:
		return Reaction{Fail: true, DropPartition: true}
	case catalog.ErrTableNotExist:
		return Reaction{Fail: true, DropTable: true}
	case catalog.ErrNetwork, catalog.ErrNotLeaderOrFollower, catalog.ErrUnknownTableOrBucket,
		catalog.ErrLeaderNotAvailable:
		return Reaction{Refresh: true, Retry: true}
	case catalog.ErrCorruptMessage, catalog.ErrSchemaNotExist, catalog.ErrLogStorage, catalog.ErrKVStorage,
		catalog.ErrCorruptRecord, catalog.ErrRequestTimeOut, catalog.ErrStorage,
		catalog.ErrNotEnoughReplicasAfterAppend, catalog.ErrNotEnoughReplicas, catalog.ErrDiskWriteLocked,
		catalog.ErrStorageBackpressure, catalog.ErrHistoricalPartitionThrottled:
		return Reaction{Retry: true}
	default:
		return Reaction{Fail: true}
	}
}

// checkRefreshed decides whether a request may be retried on its original route after the layout has
// been refreshed, and returns nil if it may. The attempt parameter is the number of attempts so
// far, starting at 1. The limit parameter is the maximum number of attempts, and must be at least
// 1.
//
// If a route was computed with a bucket count that is too large, it can refer to a nonexistent
// bucket. Servers cannot distinguish this from a bucket that has not been created yet, so the
// client must compare counts after every refresh. checkRefreshed returns:
//
//   - catalog.ErrTableNotExist if the table was replaced.
//   - catalog.ErrPartitionNotExists if the partition was dropped.
//   - catalog.ErrStaleMetadata if the partition's bucket count is unknown.
//   - A *StaleError if the partition's count differs from the route's count.
//   - ErrAttempts if the attempt limit was reached.
func checkRefreshed(pinned routing.Route, fresh *routing.Layout, attempt, limit int) error {
	b := pinned.TableBucket()
	if fresh.Incarnation() != pinned.Incarnation || fresh.Table().ID != pinned.Table {
		return &catalog.Error{
			Code: catalog.ErrTableNotExist, Message: b.String() + " no longer belongs to table " + fresh.Table().Path,
		}
	}

	p, ok := fresh.PartitionByID(pinned.Partition)
	switch {
	case !ok:
		return &catalog.Error{
			Code: catalog.ErrPartitionNotExists, Message: b.String() + " no longer belongs to table " + fresh.Table().Path,
		}
	case p.Err != nil:
		return p.Err
	case p.Count != pinned.Count:
		return &routing.StaleError{
			Incarnation: fresh.Incarnation(), Revision: p.Revision, Bucket: b, Table: fresh.Table().Path, Partition: p.Name,
			Sent: pinned.Count, Count: p.Count, Epoch: fresh.Table().Epoch,
		}
	case attempt >= limit:
		return fmt.Errorf("%w: %s after %s", routing.ErrAttempts, b, plural.Count(attempt, "attempt"))
	}
	return nil
}

// checkReroute returns ErrSameRoute if the next route has the same partition and bucket count as
// the stale route. Such a route yields the same bucket and would be rejected again.
func checkReroute(stale, next routing.Route) error {
	if hasSameBuckets(stale, next) {
		return fmt.Errorf("%w: %s with %s", routing.ErrSameRoute, next.TableBucket(), plural.Count(next.Count, "bucket"))
	}
	return nil
}

// hasSameBuckets reports whether two routes have the same partition and bucket count.
func hasSameBuckets(a, b routing.Route) bool {
	return a.Incarnation == b.Incarnation && a.Table == b.Table && a.Partition == b.Partition && a.Count == b.Count
}
