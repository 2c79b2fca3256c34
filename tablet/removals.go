package tablet

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"slices"

	bolt "go.etcd.io/bbolt"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/codec"
	"github.com/stavedb/stave/internal/protocol/feed"
	"github.com/stavedb/stave/internal/syscmd"
)

// A cluster that is recovered from an older state has tables and partitions whose rows have since been resharded or
// deleted. The directory has a record of each such removal, and the server reports it before anything that depends on
// it: before a log, which could elect an outdated or empty replica, and before a successor could count as an orphan.
//
// A record lasts until the object has a leader again, which takes an operator's decision.

// objectKey returns the common prefix of the bucketKeys of a table or partition.
func objectKey(ref catalog.ObjectRef) []byte {
	return bucketKey(feed.TableBucket(ref.Bucket(0)))[:partitionKeyBytes]
}

// updateRemovals stores the reshards that feed updates commit, and forgets the removals of objects that have a leader.
func updateRemovals(tx *bolt.Tx, steps []feed.Step) error {
	for i := range steps {
		if err := forgetRemovals(tx, steps[i].Activations); err != nil {
			return err
		}
		for _, r := range steps[i].Replacements {
			if err := put(tx, replacedTable, objectKey(r.Source), &r); err != nil {
				return err
			}
		}
	}
	return nil
}

func forgetRemovals(tx *bolt.Tx, list []feed.Activation) error {
	var last catalog.Opt[catalog.ObjectRef]
	for i := range list {
		object := list[i].Bucket.Object()
		if list[i].State.Leader == catalog.NoServer || last == catalog.Some(object) {
			continue
		}

		last = catalog.Some(object)
		for _, table := range [][]byte{deletedTable, replacedTable} {
			if err := tx.Bucket(table).Delete(objectKey(object)); err != nil {
				return err
			}
		}
	}
	return nil
}

// recordDeleted records the deletion of each table or partition that has a key with the prefix in one of the tables.
func recordDeleted(tx *bolt.Tx, prefix []byte, tables [][]byte) error {
	for _, table := range tables {
		var last []byte
		c := tx.Bucket(table).Cursor()
		for key, _ := c.Seek(prefix); bytes.HasPrefix(key, prefix); key, _ = c.Next() {
			if bytes.Equal(key[:partitionKeyBytes], last) {
				continue
			}

			last = bytes.Clone(key[:partitionKeyBytes])
			if err := tx.Bucket(deletedTable).Put(last, []byte{1}); err != nil {
				return err
			}
		}
	}
	return nil
}

// removalsOf returns the records of the given tables and partitions.
func (d *directory) removalsOf(objects []catalog.ObjectRef) (found syscmd.ReportRemovals, err error) {
	if d == nil {
		return found, nil
	}

	err = d.db.View(func(tx *bolt.Tx) error {
		for _, object := range objects {
			key := objectKey(object)
			if tx.Bucket(deletedTable).Get(key) != nil {
				found.Deleted = append(found.Deleted, object)
			}

			var r catalog.Replacement
			if err := get(tx, replacedTable, key, &r); err != nil {
				return fmt.Errorf("read the reshard of %s: %w", object, err)
			}
			if len(r.Replicas) > 0 {
				found.Replaced = append(found.Replaced, r)
			}
		}
		return nil
	})
	return found, err
}

// reshardsInto returns the committed reshards whose successors have the given replicas.
func (d *directory) reshardsInto(replicas []storedReplica) (found syscmd.ReportRemovals, err error) {
	if d == nil || len(replicas) == 0 {
		return found, nil
	}

	isListed := map[catalog.ObjectRef]bool{}
	for _, r := range replicas {
		isListed[r.ref().Object()] = true
	}

	err = d.db.View(func(tx *bolt.Tx) error {
		return tx.Bucket(replacedTable).ForEach(func(key, value []byte) error {
			var r catalog.Replacement
			if err := codec.Unmarshal(value, &r); err != nil {
				return fmt.Errorf("read the reshard with key %x: %w", key, err)
			}
			if isListed[r.Successor] {
				found.Replaced = append(found.Replaced, r)
			}
			return nil
		})
	})
	return found, err
}

// objectsOf returns the tables and partitions of some log reports.
func objectsOf(reports []syscmd.LogReport) []catalog.ObjectRef {
	objects := map[catalog.ObjectRef]bool{}
	for _, r := range reports {
		objects[r.Bucket.Object()] = true
	}
	return slices.SortedFunc(
		maps.Keys(objects),
		func(a, b catalog.ObjectRef) int { return a.Bucket(0).Compare(b.Bucket(0)) },
	)
}

// reportRemovals sends records to the cluster, if there are any. A reshard can be large, so each has its own command.
func reportRemovals(ctx context.Context, c cluster, reg *registration, found syscmd.ReportRemovals) error {
	send := func(cmd syscmd.ReportRemovals) ([]catalog.Code, error) {
		cmd.Server = reg.lease.ID
		cmd.Incarnation = reg.lease.Incarnation
		r, err := c.Do(ctx, cmd)
		return r.Buckets, err
	}

	for _, r := range found.Replaced {
		r.SourceEnds = nil // only ReadSource needs them
		if _, err := send(syscmd.ReportRemovals{Replaced: []catalog.Replacement{r}}); err != nil {
			return fmt.Errorf("report the reshard of %s: %w", r.Source, err)
		}
	}

	for left := found.Deleted; len(left) > 0; {
		batch := left[:min(len(left), catalog.MaxBucketChanges)]
		codes, err := send(syscmd.ReportRemovals{Deleted: batch})
		if err != nil {
			return fmt.Errorf("report deleted tables and partitions: %w", err)
		}

		recorded := len(batch)
		if firstBusy := slices.Index(codes, catalog.ErrBusy); firstBusy >= 0 {
			recorded = firstBusy
		}
		left = left[recorded:]
	}
	return nil
}
