package client_test

import (
	"errors"
	"fmt"
	"testing"
	"testing/synctest"

	"github.com/stavedb/stave/catalog"
)

// Ten thousand conditions and writes take effect at the same revision as a rescale.
func TestTxn_LargeWithRescale(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		cl := newCluster(t).client()
		asOrders(t, cl)
		txn := catalog.Txn{RescaleTable: catalog.Some(catalog.RescaleTable{Table: "shop.orders", Buckets: 16})}
		for i := range 10_000 {
			key := fmt.Sprint("owners/", i)
			txn.Compares = append(txn.Compares, catalog.Compare{Key: key, Exists: catalog.Some(false)})
			txn.Ops = append(txn.Ops, catalog.Op{Key: key, Value: []byte("server-1")})
		}

		res, err := cl.Do(t.Context(), txn)
		if err != nil || res.BucketCount != 16 {
			t.Fatalf("Txn() = %+v, %v", res, err)
		}

		rows, _, err := cl.KeyValues(t.Context(), "owners/")
		if err != nil || len(rows) != 10_000 || rows[9999].Revision != res.Revision {
			t.Fatalf("read %d keys: %v", len(rows), err)
		}

		_, err = cl.Do(t.Context(), txn)
		if e, ok := errors.AsType[*catalog.Error](err); !ok || e.Code != catalog.ErrVersionConflict || e.Row != 1 {
			t.Errorf("repeating the transaction returned %v, want a conflict in the first comparison", err)
		}

		res, err = cl.Do(t.Context(), catalog.Txn{Ops: []catalog.Op{{Key: "owners/", DeletePrefix: true}}})
		if err != nil || res.Deleted != 10_000 {
			t.Errorf("deleted %d keys: %v", res.Deleted, err)
		}
	})
}
