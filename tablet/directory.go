package tablet

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	bolt "go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/codec"
	"github.com/stavedb/stave/internal/base/configerr"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/protocol/feed"
	"github.com/stavedb/stave/routing"
)

// directoryFile is the name of the package's file in Config.Dir.
const directoryFile = "tablet.db"

// The file's tables. Creations, offsets and assignments are keyed by bucketKey.
var (
	tombstonesTable  = []byte("tombstones") // its keys are the deletions that have started
	identityTable    = []byte("identity")   // one identity with the same key, the history, and the checkpoint number
	creationsTable   = []byte("creations")  // the feed.Activation.Creation that each log belongs to
	offsetsTable     = []byte("offsets")
	assignmentsTable = []byte("assignments")
	// See removals.go for these two, which are keyed by objectKey.
	deletedTable  = []byte("deleted")
	replacedTable = []byte("replaced")
)

// The keys of the clusterHistory in identityTable.
var (
	originKey = []byte("group")
	seenKey   = []byte("seen")
	// formerOriginKey has a formerOrigin in a file that has no originKey yet.
	formerOriginKey = []byte("origin")
)

// formatKey is the key of the file's format number in identityTable. A file without it has format 1. A version that
// writes anything which its predecessor would misread must store a higher number there, in the same transaction.
var formatKey = []byte("format")

// directoryFormat is the highest format that this version reads.
const directoryFormat = 1

// formerOrigin is an origin as release d1234c13 stored it.
type formerOrigin struct {
	Cluster, Group string
	RenewTime      int64
	InheritTime    int64 `since:"1"`
}

// batchDelay is how long a write to the file waits for those of other logs.
const batchDelay = time.Millisecond

// identity tells the cluster whether a directory still has the data that the cluster expects.
type identity struct {
	DirectoryID string
	Server      catalog.ServerID
	// Incarnation is the last incarnation that used the directory. It is 0 if there was none, or if
	// data has disappeared since.
	Incarnation catalog.ServerIncarnation
	// Clean is the clean-shutdown marker. In the file, it is false while a server is running. In
	// memory, it reports whether the data of Incarnation is known to be intact.
	Clean bool
	// Holder is the last incarnation that locked the file, and Lock is the platform.LockID that the file had then.
	Holder catalog.ServerIncarnation `since:"1"`
	Lock   string                    `since:"1"`
}

// offsets is the checkpoint of a log. End is only valid after a clean shutdown. It covers only synced records, because
// a damaged log is closed without a sync.
type offsets struct {
	Committed, End catalog.LogOffset
	HasConflict    bool `since:"1"`
}

// assignment is the latest known replica list of a bucket that has been moved.
type assignment struct {
	Epoch    catalog.BucketEpoch
	Replicas []catalog.ServerID
}

// directory is the package's state in Config.Dir. It is the historyStore for local data.
// A nil directory stores nothing.
type directory struct {
	path string
	db   *bolt.DB // nil until the directory is opened
	disk *diskMonitor
	// The identity and the origin are used by Server.run, and before and after it by its owner.
	identity
	origin origin
	lock   string // the current platform.LockID

	// These fields describe the file when it was opened.
	checkpoint uint64
	seen       catalog.Revision
	tombstones []Deletion
}

// hasOutlived reports whether the process of an incarnation has provably stopped using the directory: it marked its
// shutdown as clean, or held the lock that this process now holds. A copy of the directory has another lock.
func (d *directory) hasOutlived(incarnation catalog.ServerIncarnation) bool {
	if d == nil {
		return false
	}
	wasClosed := d.Clean && d.Incarnation == incarnation
	heldThisLock := d.lock != "" && d.Lock == d.lock && d.Holder == incarnation
	return wasClosed || heldThisLock
}

// newDirectory returns a directory that is not open yet. It has the identity of a new one.
func newDirectory(path string, server catalog.ServerID, disk *diskMonitor) *directory {
	return &directory{path: path, disk: disk, identity: identity{DirectoryID: rand.Text(), Server: server}}
}

// open locks the directory, creating it if necessary. It does not modify an existing directory.
func (d *directory) open() error {
	if err := os.MkdirAll(d.path, 0o700); err != nil {
		return err
	}

	options := &bolt.Options{Timeout: time.Nanosecond, NoSync: platform.SkipsSyncs(), NoGrowSync: platform.SkipsSyncs()}
	db, err := bolt.Open(filepath.Join(d.path, directoryFile), 0o600, options)
	if errors.Is(err, bolterrors.ErrTimeout) {
		inUse := &catalog.Error{Code: catalog.ErrServerIDInUse, Message: "a running tablet server uses this directory"}
		return configerr.Errorf("%w; stop it or change %s", inUse, configerr.Field("Dir"))
	}
	if err != nil {
		return err
	}

	db.MaxBatchDelay = batchDelay
	d.db = db
	d.lock = platform.LockID(db.Path())
	if err := db.View(d.load); err != nil {
		return errors.Join(err, db.Close())
	}
	return nil
}

// load reads the fields of the directory from its file, unless that is new.
func (d *directory) load(tx *bolt.Tx) error {
	if firstTable, _ := tx.Cursor().First(); firstTable == nil {
		return nil
	}
	if err := checkFormat(tx); err != nil {
		return err
	}

	server := d.Server
	d.identity = identity{}
	if err := get(tx, identityTable, identityTable, &d.identity); err != nil {
		return err
	}
	if d.Server != server {
		return configerr.Errorf("it belongs to tablet server %d, but %s is %d; correct that or %s",
			d.Server, configerr.Field("ID"), server, configerr.Field("Dir"))
	}

	d.checkpoint = tx.Bucket(identityTable).Sequence()
	if err := d.readTombstones(tx); err != nil {
		return err
	}
	if err := get(tx, identityTable, seenKey, &d.seen); err != nil {
		return err
	}
	return d.loadOrigin(tx)
}

// checkFormat returns an error unless this version can read a file that is not new.
func checkFormat(tx *bolt.Tx) error {
	if tx.Bucket(identityTable) == nil {
		return fmt.Errorf("%s has no table %q; check whether another program or a newer version of Stave wrote it",
			directoryFile, identityTable)
	}

	var format uint32
	if err := get(tx, identityTable, formatKey, &format); err != nil {
		return fmt.Errorf("read the format of %s: %w", directoryFile, err)
	}
	if format > directoryFormat {
		return fmt.Errorf("%s has format %d, which is newer than this version's format %d; "+
			"the directory is unchanged, so start the newer version again", directoryFile, format, directoryFormat)
	}
	return nil
}

// loadOrigin reads the origin. The next registration stores a former one under originKey, which takes precedence.
func (d *directory) loadOrigin(tx *bolt.Tx) error {
	var former formerOrigin
	if err := get(tx, identityTable, formerOriginKey, &former); err != nil {
		return err
	}

	d.origin = origin{Cluster: former.Cluster, Group: former.Group}
	return get(tx, identityTable, originKey, &d.origin)
}

// markRunning initializes a new directory, and removes the clean-shutdown marker.
func (d *directory) markRunning() error {
	err := d.db.Update(func(tx *bolt.Tx) error {
		tables := [][]byte{
			identityTable, creationsTable, offsetsTable, assignmentsTable, tombstonesTable, deletedTable, replacedTable,
		}
		for _, name := range tables {
			if _, err := tx.CreateBucketIfNotExists(name); err != nil {
				return err
			}
		}
		return d.putIdentity(tx, false)
	})

	// Both the file and its directory may be new.
	path := filepath.Dir(d.db.Path())
	syncErr := syncDirectory(path)
	parentErr := syncDirectory(filepath.Dir(path))
	return errors.Join(err, syncErr, parentErr)
}

// syncDirectory makes the entries of a directory durable. A power failure must not remove the
// directory ID, because the logs would then count as lost.
func syncDirectory(path string) error {
	err := platform.SyncDir(path)
	if errors.Is(err, os.ErrPermission) { // the entry is old, or cannot be synced
		return nil
	}
	return err
}

// get decodes a value, and leaves v unchanged if the key is missing.
func get(tx *bolt.Tx, table, key []byte, v any) error {
	if data := tx.Bucket(table).Get(key); data != nil {
		return codec.Unmarshal(data, v)
	}
	return nil
}

func put(tx *bolt.Tx, table, key []byte, v any) error {
	data, err := codec.Marshal(v)
	if err != nil {
		return err
	}
	return tx.Bucket(table).Put(key, data)
}

func (d *directory) putIdentity(tx *bolt.Tx, clean bool) error {
	id := d.identity
	id.Clean = clean
	return put(tx, identityTable, identityTable, &id)
}

// bucketKey returns a key that starts with the table ID and the partition ID.
func bucketKey(b routing.TableBucket) []byte {
	key := binary.BigEndian.AppendUint64(nil, uint64(b.Table))
	key = binary.BigEndian.AppendUint64(key, uint64(b.Partition))
	return binary.BigEndian.AppendUint32(key, uint32(b.Bucket))
}

// compareKeys orders buckets like their keys. A transaction must add many keys in this order. bbolt only splits a page
// when it commits, so any other order takes quadratic time.
func compareKeys(a, b routing.TableBucket) int {
	return cmp.Or(
		cmp.Compare(uint64(a.Table), uint64(b.Table)),
		cmp.Compare(uint64(a.Partition), uint64(b.Partition)),
		cmp.Compare(uint32(a.Bucket), uint32(b.Bucket)),
	)
}

const (
	tableKeyBytes     = 8
	partitionKeyBytes = 16
	bucketKeyBytes    = 20
)

// offsets returns the checkpoints of all logs.
func (d *directory) offsets() (map[routing.TableBucket]offsets, error) {
	all := map[routing.TableBucket]offsets{}
	err := d.db.View(func(tx *bolt.Tx) error {
		return tx.Bucket(offsetsTable).ForEach(func(key, value []byte) error {
			var o offsets
			if err := codec.Unmarshal(value, &o); err != nil || len(key) != bucketKeyBytes {
				return fmt.Errorf("the checkpoint with key %x is corrupt", key)
			}
			all[routing.TableBucket{
				Table:     catalog.TableID(binary.BigEndian.Uint64(key)),
				Partition: catalog.PartitionID(binary.BigEndian.Uint64(key[tableKeyBytes:])),
				Bucket:    int32(binary.BigEndian.Uint32(key[partitionKeyBytes:])),
			}] = o
			return nil
		})
	})
	return all, err
}

func (d *directory) assignment(b routing.TableBucket) (a assignment, err error) {
	if d != nil {
		err = d.db.View(func(tx *bolt.Tx) error { return get(tx, assignmentsTable, bucketKey(b), &a) })
	}
	return a, err
}

func (d *directory) readOrigin(context.Context, origin) (origin, error) { return d.origin, nil }

// setOrigin leaves the write to checkpointer.setIncarnation, which stores both in one transaction.
func (d *directory) setOrigin(_ context.Context, o origin) error {
	d.origin = o
	return nil
}

func (d *directory) readSeen(context.Context) (map[catalog.ServerID]catalog.Revision, error) {
	return map[catalog.ServerID]catalog.Revision{d.Server: d.seen}, nil
}

// saveSeen stores a revision, the committed reshards, and the replica lists of the buckets that have been moved. After a
// restore, only those lead to a successor, or to a replica that a move has added.
func (d *directory) saveSeen(_ context.Context, seen catalog.Revision, steps []feed.Step) error {
	finish := d.disk.begin(&diskOperation{bucket: directoryBucket, mode: syncAccess})
	defer finish()

	var moved []feed.Activation
	for _, step := range steps {
		for _, a := range step.Activations {
			if a.State.AssignmentEpoch != 0 {
				moved = append(moved, a)
			}
		}
	}
	slices.SortFunc(moved, func(a, b feed.Activation) int {
		return compareKeys(feed.TableBucket(a.Bucket), feed.TableBucket(b.Bucket))
	})

	return d.db.Update(func(tx *bolt.Tx) error {
		if err := putAssignments(tx, moved); err != nil {
			return err
		}
		if err := updateRemovals(tx, steps); err != nil {
			return err
		}
		return put(tx, identityTable, seenKey, &seen)
	})
}

// putAssignments stores the replica lists that are newer than the stored ones.
func putAssignments(tx *bolt.Tx, list []feed.Activation) error {
	for i := range list {
		a := &list[i]
		key := bucketKey(feed.TableBucket(a.Bucket))
		var old assignment
		if err := get(tx, assignmentsTable, key, &old); err == nil && old.Epoch >= a.State.AssignmentEpoch {
			continue
		}

		latest := assignment{Epoch: a.State.AssignmentEpoch, Replicas: a.Replicas}
		if err := put(tx, assignmentsTable, key, &latest); err != nil {
			return err
		}
	}
	return nil
}

// creations returns the feed.Activation.Creation that each log belongs to, or 0 if it has no owner yet.
func (d *directory) creations(logs []routing.TableBucket) ([]uint64, error) {
	owners := make([]uint64, len(logs))
	err := d.db.View(func(tx *bolt.Tx) error {
		for i, id := range logs {
			if err := get(tx, creationsTable, bucketKey(id), &owners[i]); err != nil {
				return err
			}
		}
		return nil
	})
	return owners, err
}

// claim reports whether a log belongs to the table or partition with the given feed.Activation.Creation. A log that is
// empty or has no owner yet gets that one.
func (d *directory) claim(b routing.TableBucket, creation uint64, isEmpty bool) (isOwn bool, err error) {
	key := bucketKey(b)
	var owner uint64
	if err := d.db.View(func(tx *bolt.Tx) error { return get(tx, creationsTable, key, &owner) }); err != nil {
		return false, err
	}

	hasOtherOwner := owner != 0 && owner != creation
	if owner == creation || (hasOtherOwner && !isEmpty) {
		return owner == creation, nil
	}

	err = d.db.Batch(func(tx *bolt.Tx) error {
		if hasOtherOwner {
			if err := tx.Bucket(assignmentsTable).Delete(key); err != nil {
				return err
			}
		}
		return put(tx, creationsTable, key, &creation)
	})
	return err == nil, err
}

// putTombstone records that a deletion has started, and removes the entries that it covers. It keeps the assignment
// of a moved bucket, which leads to the bucket's data if an older snapshot of the cluster is restored.
func (d *directory) putTombstone(del Deletion) error {
	tombstone, err := codec.Marshal(&del)
	if err != nil {
		return err
	}
	prefix := bucketKey(routing.TableBucket{
		Table: del.Table, Partition: del.Partition.Or(routing.NoPartition), Bucket: int32(del.Bucket.V),
	})
	tables := [][]byte{creationsTable, offsetsTable, assignmentsTable}
	switch {
	case del.Moved():
		tables = [][]byte{creationsTable, offsetsTable}
	case del.Partition.Set:
		prefix = prefix[:partitionKeyBytes]
	default:
		prefix = prefix[:tableKeyBytes]
	}

	return d.db.Batch(func(tx *bolt.Tx) error {
		if !del.Moved() {
			if err := recordDeleted(tx, prefix, tables); err != nil {
				return err
			}
		}

		for _, table := range tables {
			// Next can skip a key after a deletion, and a search for the prefix would visit every emptied page again.
			c := tx.Bucket(table).Cursor()
			for key, _ := c.Seek(prefix); bytes.HasPrefix(key, prefix); key, _ = c.Seek(key) {
				if err := c.Delete(); err != nil {
					return err
				}
			}
		}
		return tx.Bucket(tombstonesTable).Put(tombstone, nil)
	})
}

func (d *directory) removeTombstone(del Deletion) error {
	tombstone, err := codec.Marshal(&del)
	if err != nil {
		return err
	}
	return d.db.Batch(func(tx *bolt.Tx) error { return tx.Bucket(tombstonesTable).Delete(tombstone) })
}

func (d *directory) readTombstones(tx *bolt.Tx) error {
	table := tx.Bucket(tombstonesTable)
	if table == nil {
		return nil
	}
	return table.ForEach(func(key, _ []byte) error {
		var del Deletion
		err := codec.Unmarshal(key, &del)
		d.tombstones = append(d.tombstones, del)
		return err
	})
}
