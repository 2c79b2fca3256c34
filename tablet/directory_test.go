package tablet

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"testing"

	bolt "go.etcd.io/bbolt"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/codec"
	"github.com/stavedb/stave/internal/protocol/feed"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/routing"
)

func TestDirectory_ProvesThatEarlierProcessHasStopped(t *testing.T) {
	cases := map[string]struct {
		dir  *directory
		want bool
	}{
		"no directory":   {nil, false},
		"closed":         {&directory{identity: identity{Incarnation: 3, Clean: true}}, true},
		"closed earlier": {&directory{identity: identity{Incarnation: 2, Clean: true}}, false},
		"no lock IDs":    {&directory{identity: identity{Incarnation: 3, Holder: 3}}, false},
		"same lock":      {&directory{lock: "a", identity: identity{Holder: 3, Lock: "a"}}, true},
		"lock of a copy": {&directory{lock: "b", identity: identity{Holder: 3, Lock: "a"}}, false},
		"another holder": {&directory{lock: "a", identity: identity{Holder: 2, Lock: "a"}}, false},
	}
	for name, c := range cases {
		wantEqual(t, name, c.dir.hasOutlived(3), c.want)
	}
}

func TestDirectory_TombstoneRemovesOnlyCoveredEntries(t *testing.T) {
	all := []routing.TableBucket{
		{Table: 1, Partition: 1}, {Table: 1, Partition: 1, Bucket: 1}, {Table: 1, Partition: 2}, {Table: 2, Partition: 3},
	}
	cases := map[string]Deletion{
		"table": tableDeletion(all[0]), "partition": partitionDeletion(all[0]), "bucket": bucketDeletion(all[1]),
	}
	isolateEach(t, Config{}, cases, func(t *testing.T, s *isolated, deletion Deletion) {
		for _, id := range all {
			checkpoint := func(tx *bolt.Tx) error { return put(tx, offsetsTable, bucketKey(id), &offsets{}) }
			testkit.NoError(t, s.dir.db.Update(checkpoint))
			for _, epoch := range []catalog.BucketEpoch{4, 3} {
				a := feed.Activation{Bucket: refOf(id), State: catalog.BucketState{AssignmentEpoch: epoch}}
				testkit.NoError(t, s.dir.saveSeen(t.Context(), 1, []feed.Step{{Activations: []feed.Activation{a}}}))
			}
			s.table.replicaOf(id)
		}
		testkit.NoError(t, s.dir.putTombstone(deletion))

		stored := slices.Collect(maps.Keys(testkit.Must(s.dir.offsets())(t)))
		covered := s.replicas.coveredBy(deletion)
		for _, id := range all {
			isCovered := deletion.Covers(id)
			wantEqual(t, "checkpoint is kept", slices.Contains(stored, id), !isCovered)
			wantEqual(t, "log is covered", slices.Contains(covered, s.table.replicaOf(id)), isCovered)
			hasAssignment := testkit.Must(s.dir.assignment(id))(t).Epoch == 4
			wantEqual(t, "assignment is kept", hasAssignment, !isCovered || deletion.Moved())
		}
	})
}

func refOf(id routing.TableBucket) catalog.BucketRef {
	return catalog.BucketRef{Table: id.Table, Partition: catalog.Some(id.Partition), Bucket: catalog.BucketID(id.Bucket)}
}

func TestDirectory_CorruptFilePreventsStart(t *testing.T) {
	type entry struct{ table, key, value []byte }
	garbage := []byte{0xc1}
	valid := testkit.Must(codec.Marshal(&offsets{}))(t)
	cases := map[string]entry{
		"identity":       {identityTable, identityTable, garbage},
		"origin":         {identityTable, originKey, garbage},
		"revision":       {identityTable, seenKey, garbage},
		"tombstone":      {tombstonesTable, garbage, nil},
		"checkpoint":     {offsetsTable, bucketKey(testBucket), garbage},
		"checkpoint key": {offsetsTable, garbage, valid},
	}
	isolateEach(t, Config{}, cases, func(t *testing.T, s *isolated, e entry) {
		testkit.NoError(t, s.dir.db.Update(func(tx *bolt.Tx) error { return tx.Bucket(e.table).Put(e.key, e.value) }))
		s.crash()

		// The second attempt shows that the first one has released the lock.
		for range 2 {
			err := newServer(t.Context(), s.script, s.cfg).openStorage(t.Context())
			if err == nil || errors.Is(err, catalog.ErrServerIDInUse) {
				t.Fatalf("openStorage() = %v, want a decoding error", err)
			}
		}
	})
}

func TestDirectory_UnusablePathPreventsStart(t *testing.T) {
	dir := t.TempDir()
	file := filepath.Join(dir, directoryFile)
	testkit.NoError(t, os.WriteFile(file, []byte("not a database"), 0o600))
	for _, path := range []string{dir, file} {
		if err := newDirectory(path, 1, newDiskMonitor()).open(); err == nil {
			t.Errorf("opening %q succeeded", path)
		}
	}
}

// The permission has no effect on a superuser, for whom the sync succeeds.
func TestDirectory_ParentNeedNotBeReadable(t *testing.T) {
	parent := t.TempDir()
	testkit.NoError(t, os.Chmod(parent, 0o300))
	defer os.Chmod(parent, 0o700)
	testkit.NoError(t, syncDirectory(parent))
	wantError(t, syncDirectory(filepath.Join(parent, "missing")), os.ErrNotExist)
}

// shuffledBuckets returns n buckets of one table, in random order.
func shuffledBuckets(table catalog.TableID, n int) (ids []routing.TableBucket) {
	const perPartition = 16
	for _, i := range rand.Perm(n) {
		partition := catalog.PartitionID(i / perPartition)
		ids = append(ids, routing.TableBucket{Table: table, Partition: partition, Bucket: int32(i % perPartition)})
	}
	return ids
}

func openEmptyDirectory(tb testing.TB) *directory {
	d := newDirectory(tb.TempDir(), 1, newDiskMonitor())
	testkit.NoError(tb, d.open())
	tb.Cleanup(func() { _ = d.db.Close() })
	testkit.NoError(tb, d.markRunning())
	return d
}

// saveFirstCheckpoint stores a checkpoint of logs that have one record each.
func saveFirstCheckpoint(tb testing.TB, d *directory, ids []routing.TableBucket) {
	var logs []*replica
	for _, id := range ids {
		logs = append(logs, &replica{id: id, state: replicaState{committed: 1, bounds: bounds{synced: 1}}})
	}
	testkit.NoError(tb, d.db.Update(func(tx *bolt.Tx) error { return putOffsets(tx, logs) }))
}

func TestCompareKeys_MatchesStoredOrder(t *testing.T) {
	ids := append(shuffledBuckets(1, 40), shuffledBuckets(256, 40)...)
	ids = append(ids, routing.TableBucket{Table: 1, Partition: routing.NoPartition, Bucket: 256})
	for _, a := range ids {
		for _, b := range ids {
			wantEqual(t, fmt.Sprint("order of ", a, " and ", b), compareKeys(a, b), bytes.Compare(bucketKey(a), bucketKey(b)))
		}
	}
}

func TestDirectory_TombstoneCoversManyPages(t *testing.T) {
	const buckets = 2000
	d := openEmptyDirectory(t)
	for table := range catalog.TableID(3) {
		saveFirstCheckpoint(t, d, shuffledBuckets(table, buckets))
	}
	testkit.NoError(t, d.putTombstone(Deletion{Table: 1}))

	kept := map[catalog.TableID]int{}
	for id := range testkit.Must(d.offsets())(t) {
		kept[id.Table]++
	}
	wantEqual(t, "checkpoints by table", kept, map[catalog.TableID]int{0: buckets, 2: buckets})
}

// The time must be proportional to the number of buckets. Each of these transactions blocks the feed.
func BenchmarkDirectory(b *testing.B) {
	for _, n := range []int{10_000, 100_000} {
		ids := shuffledBuckets(1, n)
		b.Run(fmt.Sprint("checkpoint and drop/", n), func(b *testing.B) {
			d := openEmptyDirectory(b)
			for b.Loop() {
				saveFirstCheckpoint(b, d, ids)
				testkit.NoError(b, d.putTombstone(Deletion{Table: 1}))
			}
		})

		var moves feed.Step
		for _, id := range ids {
			moves.Activations = append(moves.Activations,
				feed.Activation{Bucket: refOf(id), State: catalog.BucketState{AssignmentEpoch: 1}})
		}
		b.Run(fmt.Sprint("move and drop/", n), func(b *testing.B) {
			d := openEmptyDirectory(b)
			for b.Loop() {
				testkit.NoError(b, d.saveSeen(b.Context(), 1, []feed.Step{moves}))
				testkit.NoError(b, d.putTombstone(Deletion{Table: 1}))
			}
		})
	}
}
