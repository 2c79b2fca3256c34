package state

import (
	"reflect"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/tree"
	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/internal/base/codec"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// expectRecoverable checks that CheckRows rejects s if a Loader does, and that the rows of s can be
// repaired and restored. It returns the repaired state.
func expectRecoverable(t *testing.T, s *State) *State {
	t.Helper()
	loader := NewLoader()
	for o := range s.Rows() {
		row := NewObject(o.Object())
		testkit.NoError(t, codec.Unmarshal(testkit.Must(codec.Marshal(o))(t), row))
		loader.Add(row)
	}
	if _, err := loader.Finish(s.revision); err != nil && s.CheckRows() == nil {
		t.Errorf("CheckRows accepts rows that cannot be loaded: %v", err)
	}

	repaired, _, err := loader.FinishUnverified(s.revision).Repair()
	testkit.NoError(t, err)
	testkit.NoError(t, New().PrepareRestore(repaired, catalog.Incarnation{Number: 10}).Check())
	return repaired
}

func TestRepair_KeepsRows(t *testing.T) {
	for name, spoil := range map[string]func(tx *Txn){
		"missing database": func(tx *Txn) {
			d, _ := tx.state.Database("shop")
			tx.deleteDatabase(d)
		},
		"missing znodes": func(tx *Txn) {
			for _, path := range []string{"/a", "/a/b"} {
				z, _ := tx.state.Znode(path)
				tx.putZnode(z, nil)
			}
		},
		"missing session": func(tx *Txn) { tx.putKeyValue(nil, &catalog.KeyValue{Key: "lock", Session: 99}) },
		"low counter":     func(tx *Txn) { tx.state.cluster.NextPartition = 0 },
		"invalid leader":  func(tx *Txn) { editBucket(tx, func(b *catalog.Bucket) { b.Leader = 77 }) },
		"stray offsets":   func(tx *Txn) { tx.loadStored(&catalog.RemoteStorage{Table: 99}) },
		"stray drop record": func(tx *Txn) {
			tx.putDropped(nil, &catalog.DroppedObject{Table: 0, Path: "shop.orders"})
		},
	} {
		t.Run(name, func(t *testing.T) {
			s, tx := corruptibleState(t)
			h := &history{t: t, tx: tx, rev: s.revision, last: s, env: Envelope{Wall: s.cluster.Wall}}
			h.attach(0).must(createOp("/a", znode.ModePersistent), createOp("/a/b", znode.ModePersistent),
				createOp("/a/b/c", znode.ModePersistent), createOp("/e", znode.ModeEphemeral))
			want := h.last.Restorable().Counts()

			spoil(tx)
			if tx.Publish().Check() == nil {
				t.Fatal("the state is still valid")
			}
			got := expectRecoverable(t, tx.Publish()).Counts()
			got.Unhealthy = want.Unhealthy
			if !reflect.DeepEqual(got, want) {
				t.Errorf("counts = %+v, want %+v", got, want)
			}
		})
	}
}

func TestRepair_KeepsAccessControlEnabled(t *testing.T) {
	reader := catalog.Permission{Role: catalog.Reader, Database: catalog.AllDatabases}
	operator := catalog.Permission{Role: catalog.Operator, Database: catalog.AllDatabases}
	for name, permissions := range map[string][]catalog.Permission{
		"no operator":      {reader},
		"invalid operator": {operator, operator},
	} {
		t.Run(name, func(t *testing.T) {
			_, tx := corruptibleState(t)
			tx.putPrincipal(&catalog.Principal{Name: "alice", Permissions: permissions})
			if repaired := expectRecoverable(t, tx.Publish()); !repaired.HasPrincipals() {
				t.Error("the repair has disabled access control")
			}
		})
	}
}

func TestCheckChanges_FindsOrphans(t *testing.T) {
	for name, spoil := range map[string]func(tx *Txn){
		"tables": func(tx *Txn) {
			d, _ := tx.state.Database("shop")
			tx.deleteDatabase(d)
		},
		"partitions": func(tx *Txn) {
			table, _ := tree.Get(&tx.state.tableIDs, 0)
			remove(tx, &tx.state.tableIDs, 0, table)
		},
		"new partition": func(tx *Txn) { tx.putPartition(nil, &catalog.Partition{ID: 9, Table: 4, Buckets: 1}) },
	} {
		t.Run(name, func(t *testing.T) {
			_, tx := corruptibleState(t)
			spoil(tx)
			expectOnly(t, "I7", tx.Publish().CheckChanges([]*catalog.Event{{Changes: tx.changes}}))
		})
	}
}
