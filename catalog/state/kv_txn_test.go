package state

import (
	"fmt"
	"slices"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testkit"
)

func (h *history) keyNames() (keys []string) {
	for row := range h.last.KeyValues("") {
		keys = append(keys, row.Key)
	}
	return keys
}

func TestTxn_Comparisons(t *testing.T) {
	h := newHistory(t)
	first := h.must(catalog.PutKV{Key: "k", Value: []byte("v")}).Revision
	h.must(catalog.DeleteKV{Key: "k"})
	second := h.must(catalog.PutKV{Key: "k", Value: []byte("v")}).Revision
	h.must(catalog.PutKV{Key: "empty"})
	yes := catalog.Some(true)
	no := catalog.Some(false)
	none := catalog.Some[[]byte](nil)
	holds := []catalog.Compare{
		{Key: "k", Revision: catalog.Some(second), Version: catalog.Some[uint64](1), Value: catalog.Some([]byte("v"))},
		{Key: "k", Exists: yes},
		{Key: "empty", Value: none},
		{Key: "absent", Exists: no, Revision: catalog.Some[catalog.Revision](0)},
	}

	h.mustNotChange(catalog.Txn{Compares: holds})
	for _, c := range []catalog.Compare{
		{Key: "k", Revision: catalog.Some(first), Version: catalog.Some[uint64](1)},
		{Key: "k", Revision: catalog.Some(second), Version: catalog.Some[uint64](2)},
		{Key: "k", Revision: catalog.Some[catalog.Revision](0)},
		{Key: "k", Value: catalog.Some([]byte("w"))},
		{Key: "k", Value: none},
		{Key: "k", Exists: no},
		{Key: "absent", Exists: yes},
		{Key: "absent", Value: none},
	} {
		txn := catalog.Txn{Compares: append(slices.Clone(holds), c), Ops: []catalog.Op{{Key: "new"}}}
		if r := h.mustReject(catalog.ErrVersionConflict, txn, c.Key); r.Rejection.Row != 5 {
			t.Errorf("%+v: the failed comparison is number %d, want 5", c, r.Rejection.Row)
		} else if c.Key == "k" && r.Rejection.Current != map[bool]uint64{true: 1, false: uint64(second)}[c.Version.Set] {
			t.Errorf("%+v: Current = %d, want the version if it was compared, or the revision", c, r.Rejection.Current)
		}
	}
	h.mustReject(catalog.ErrInvalidArgument, catalog.Txn{Compares: []catalog.Compare{{Key: "k"}}}, "is empty")
}

func TestTxn_DeletePrefix(t *testing.T) {
	h := newHistory(t)
	h.must(catalog.Txn{Ops: []catalog.Op{{Key: "a"}, {Key: "a/1"}, {Key: "a/2"}, {Key: "a/b/1"}, {Key: "b"}}})
	r := h.must(catalog.Txn{Ops: []catalog.Op{
		{Key: "a/2"},
		{Key: "a/b", DeletePrefix: true},
		{Key: "a/", DeletePrefix: true},
		{Key: "a/", DeletePrefix: true},
		{Key: "a/1", Delete: true},
		{Key: "a/3"},
	}})

	if got, want := h.keyNames(), []string{"a", "a/2", "a/3", "b"}; !slices.Equal(got, want) || r.Deleted != 2 {
		t.Errorf("keys are %v after %d deletions, want %v after 2", got, r.Deleted, want)
	}

	h.mustReject(catalog.ErrInvalidArgument, catalog.Txn{Ops: []catalog.Op{{DeletePrefix: true}}}, "key is empty")
	h.mustReject(catalog.ErrInvalidArgument,
		catalog.Txn{Ops: []catalog.Op{{Key: "a", Delete: true, Value: []byte("v")}}}, "has a value")
	h.mustReject(catalog.ErrInvalidArgument,
		catalog.Txn{Ops: []catalog.Op{{Key: "a", DeletePrefix: true, Session: 7}}}, "has session 7")
}

// A prefix with too many keys is rejected as a whole.
func TestTxn_LargestTransaction(t *testing.T) {
	h := newHistory(t)
	var txn catalog.Txn
	for i := range catalog.MaxTxnKeys {
		txn.Ops = append(txn.Ops, catalog.Op{Key: fmt.Sprint("p/", i)})
	}
	h.must(txn)
	all := catalog.Txn{Ops: []catalog.Op{{Key: "p/", DeletePrefix: true}}}
	h.mustReject(catalog.ErrTooLarge, all, "16384", `"p/"`)
	h.must(catalog.DeleteKV{Key: "p/0"})
	if r := h.must(all); r.Deleted != catalog.MaxTxnKeys-1 {
		t.Errorf("deleted %d keys, want %d", r.Deleted, catalog.MaxTxnKeys-1)
	}
}

// Whichever part of a transaction fails, the other parts have no effect. The harness checks that a
// rejected command leaves the state as it was.
func TestTxn_TableCommandIsAtomicWithKeys(t *testing.T) {
	h := newHistory(t)
	h.must(catalog.CreateDatabase{Name: "shop"})
	h.must(catalog.SetLimits{Limits: catalog.Limits{Bytes: 1 << 20}})
	h.must(catalog.PutKV{Key: "filler", Value: make([]byte, catalog.MaxValueBytes)})
	const table = "shop.orders"
	for i, txn := range []catalog.Txn{
		{CreateTable: catalog.Some(catalog.CreateTable{
			Table: table, PartitionKeys: []string{"dt"}, Buckets: catalog.Some[int32](2),
			Columns: []catalog.NewColumn{{Name: "id", Type: "INT"}, {Name: "dt", Type: "STRING"}},
		})},
		{AlterTable: catalog.Some(catalog.AlterTable{Table: table, Comment: catalog.Some("c")})},
		{RescaleTable: catalog.Some(catalog.RescaleTable{Table: table, Buckets: 4})},
		{CreatePartitions: catalog.Some(catalog.CreatePartitions{Table: table, Specs: dt("1")})},
		{CommitLakeSnapshot: catalog.Some(catalog.CommitLakeSnapshot{Table: table, ID: 1})},
		{DropPartitions: catalog.Some(catalog.DropPartitions{Table: table, Specs: dt("1")})},
		{DropTable: catalog.Some(catalog.DropTable{Table: table})},
	} {
		key := fmt.Sprint("step", i)
		failing := txn
		failing.Compares = []catalog.Compare{{Key: key, Exists: catalog.Some(true)}}
		h.mustReject(catalog.ErrVersionConflict, failing)
		failing.Compares = nil
		failing.Ops = []catalog.Op{{Key: key, Session: 99}}
		h.mustReject(catalog.ErrSessionExpired, failing)
		failing.Ops = []catalog.Op{{Key: key, Value: make([]byte, catalog.MaxValueBytes)}}
		h.mustReject(catalog.ErrNoSpace, failing)

		txn.Ops = []catalog.Op{{Key: key}}
		r := h.must(txn)
		if row, ok := h.last.KeyValue(key); !ok || row.Revision != r.Revision || r.Version != 1 {
			t.Errorf("%s: the key is %+v after %+v", txn.Commands()[0].Kind(), row, r)
		}
		wrongPartition := r.BucketCount != 4 || r.LayoutEpoch != 1 || len(r.Partitions) != 1
		if txn.CreatePartitions.Set && wrongPartition {
			t.Errorf("result = %+v, want one partition with 4 buckets at epoch 1", r)
		}
	}

	rescale := catalog.Txn{
		Ops: []catalog.Op{{Key: "late"}}, RescaleTable: catalog.Some(catalog.RescaleTable{Table: table, Buckets: 8}),
	}
	h.mustReject(catalog.ErrTableNotExist, rescale)
	rescale.DropTable.Set = true
	h.mustReject(catalog.ErrInvalidArgument, rescale, "RescaleTable and DropTable")
}

func TestTxn_SharesWorkWithTableCommand(t *testing.T) {
	testkit.Slow(t)
	h := newHistory(t)
	h.must(catalog.CreateDatabase{Name: "shop"})
	h.must(catalog.CreateTable{
		Table: "shop.t", PartitionKeys: []string{"dt"}, Buckets: catalog.Some[int32](1),
		Columns: []catalog.NewColumn{{Name: "id", Type: "INT"}, {Name: "dt", Type: "STRING"}},
	})

	txn := func(name string, partitions, keys int) catalog.Txn {
		txn := catalog.Txn{CreatePartitions: catalog.Some(catalog.CreatePartitions{Table: "shop.t"})}
		for i := range partitions {
			txn.CreatePartitions.V.Specs = append(txn.CreatePartitions.V.Specs, dt(fmt.Sprint(name, i))...)
		}
		for i := range keys {
			txn.Ops = append(txn.Ops, catalog.Op{Key: fmt.Sprint(name, i)})
		}
		return txn
	}

	h.mustReject(catalog.ErrTooLarge, txn("a", 16_384, catalog.MaxTxnKeys), "split the work")
	h.must(txn("b", 16_384, 1000))
	h.must(txn("c", 1000, catalog.MaxTxnKeys))
}
