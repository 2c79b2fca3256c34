package state

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/syscmd"
)

// A key has version 1 when it is created, and each write increments it. Version 0 means that the
// key does not exist.
func TestKV_Versions(t *testing.T) {
	h := newHistory(t)
	put := func(want uint64, expect catalog.Opt[uint64], v string) {
		t.Helper()
		if res := h.must(catalog.PutKV{Key: "k", Value: []byte(v), ExpectedVersion: expect}); res.Version != want {
			t.Errorf("key version = %d, want %d", res.Version, want)
		}
	}

	h.mustReject(catalog.ErrVersionConflict, catalog.PutKV{Key: "k", ExpectedVersion: catalog.Some[uint64](1)},
		`key "k" has version 0, expected 1`)
	put(1, catalog.Some[uint64](0), "a")
	res := h.mustReject(catalog.ErrVersionConflict, catalog.PutKV{Key: "k", ExpectedVersion: catalog.Some[uint64](0)})
	if res.Rejection.Current != 1 {
		t.Errorf("current version in the rejection = %d, want 1", res.Rejection.Current)
	}

	put(2, catalog.Opt[uint64]{}, "a") // writing the same value increments the version
	put(3, catalog.Some[uint64](2), "b")
	v, _ := h.last.KeyValue("k")
	if string(v.Value) != "b" || v.CreateRevision >= v.Revision || v.Revision != h.rev {
		t.Errorf("key = %+v, want value b, updated at the current revision", v)
	}

	h.mustReject(catalog.ErrVersionConflict, catalog.DeleteKV{Key: "k", ExpectedVersion: catalog.Some[uint64](2)})
	h.must(catalog.DeleteKV{Key: "k", ExpectedVersion: catalog.Some[uint64](3)})
	h.mustReject(catalog.ErrKeyNotExist, catalog.DeleteKV{Key: "k"}, `"k"`)
	h.mustNotChange(catalog.DeleteKV{Key: "k", IfExists: true})
}

// Keys, values and transactions have size limits. Each rejection reports the limit that was
// exceeded.
func TestKV_Limits(t *testing.T) {
	h := newHistory(t)
	h.mustReject(catalog.ErrInvalidArgument, catalog.PutKV{}, "key is empty")
	h.mustReject(catalog.ErrInvalidArgument, catalog.PutKV{Key: "\xff"}, "UTF-8")
	h.must(catalog.PutKV{Key: strings.Repeat("k", catalog.MaxKeyBytes), Value: make([]byte, catalog.MaxValueBytes)})
	res := h.mustReject(catalog.ErrTooLarge, catalog.PutKV{Key: "k", Value: make([]byte, catalog.MaxValueBytes+1)},
		"524289", "524288")
	if res.Rejection.Limit != catalog.MaxValueBytes || res.Rejection.Size != catalog.MaxValueBytes+1 {
		t.Errorf("rejection has Limit = %d and Size = %d, want the exceeded limit and that limit + 1",
			res.Rejection.Limit, res.Rejection.Size)
	}
	h.mustReject(catalog.ErrTooLarge, catalog.PutKV{Key: strings.Repeat("k", catalog.MaxKeyBytes+1)}, "1025", "1024")
	h.mustReject(catalog.ErrTooLarge, catalog.Txn{Ops: make([]catalog.Op, catalog.MaxTxnKeys+1)}, "16385 operations")
}

// A transaction has no effect unless all of its comparisons succeed.
func TestTxn(t *testing.T) {
	h := newHistory(t)
	h.must(catalog.PutKV{Key: "a", Value: []byte("1")})
	ops := []catalog.Op{{Key: "b", Value: []byte("2")}, {Key: "a", Delete: true}, {Key: "absent", Delete: true}}
	h.mustReject(
		catalog.ErrVersionConflict,
		catalog.Txn{
			Compares: []catalog.Compare{
				{Key: "a", Version: catalog.Some[uint64](1)},
				{Key: "b", Version: catalog.Some[uint64](1)},
			},
			Ops: ops,
		},
		`"b"`,
	)
	h.mustReject(
		catalog.ErrInvalidArgument,
		catalog.Txn{Ops: append(ops, catalog.Op{Key: "b"})},
		`"b" is written twice`,
	)
	h.must(
		catalog.Txn{
			Compares: []catalog.Compare{
				{Key: "a", Version: catalog.Some[uint64](1)},
				{Key: "b", Version: catalog.Some[uint64](0)},
			},
			Ops: ops,
		},
	)
	var keys []string
	for v := range h.last.KeyValues("") {
		keys = append(keys, v.Key)
	}

	if d := cmp.Diff([]string{"b"}, keys); d != "" {
		t.Error(d)
	}

	h.mustNotChange(catalog.Txn{Compares: []catalog.Compare{{Key: "a", Version: catalog.Some[uint64](0)}}})
	h.mustNotChange(catalog.Txn{Ops: []catalog.Op{{Key: "absent", Delete: true}}})
}

// Consecutive allocations return consecutive ID ranges, which never overlap or wrap around.
func TestAllocateIDs(t *testing.T) {
	h := newHistory(t)
	for _, c := range []struct{ count, first uint64 }{{1, 0}, {10, 1}, {maxAllocate, 11}, {1, 11 + maxAllocate}} {
		res := h.must(catalog.AllocateIDs{Counter: "n", Count: c.count})
		if res.FirstID != c.first {
			t.Errorf("first ID = %d, want %d", res.FirstID, c.first)
		}
	}

	h.mustReject(catalog.ErrInvalidArgument, catalog.AllocateIDs{Counter: "n"}, "count 0")
	h.mustReject(catalog.ErrInvalidArgument, catalog.AllocateIDs{Counter: "n", Count: maxAllocate + 1}, "4294967297",
		"4294967296")
	h.mustReject(catalog.ErrInvalidArgument, catalog.AllocateIDs{Count: 1}, "counter name")
	h.must(
		syscmd.ImportBatch{Import: importID, Last: true, IDCounters: []syscmd.ImportCounter{{Name: "n", Next: 1<<63 - 1}}},
	)
	h.mustReject(catalog.ErrTooLarge, catalog.AllocateIDs{Counter: "n", Count: 1}, "cannot allocate 1 more")
}

func TestKV_DeletesPrefixInSteps(t *testing.T) {
	h := newHistory(t)
	for _, key := range append(numbered(MaxPrefixDeletes+1, func(key string) string { return key }), "m", "o") {
		h.tx.writeKV(nil, key, nil, 0)
	}

	cmd := catalog.DeleteKV{Key: "n", Prefix: true}
	for _, want := range []catalog.Result{{Changed: true, Deleted: MaxPrefixDeletes, More: true}, {Changed: true, Deleted: 1}, {}} {
		got := h.must(cmd)
		want.Revision = h.rev
		wantEqual(t, "result", got, want)
	}
	wantEqual(t, "remaining keys", h.keyNames(), []string{"m", "o"})
}

func TestKV_FullSessionMayReplaceKey(t *testing.T) {
	h := newHistory(t)
	session := h.client()
	ops := numbered(maxSessionKeys, func(key string) catalog.Op { return catalog.Op{Key: key, Session: session} })
	h.must(catalog.Txn{Ops: ops})

	added := catalog.Op{Key: "a", Session: session}
	h.mustReject(catalog.ErrTooLarge, catalog.Txn{Ops: []catalog.Op{added, ops[0]}})
	h.must(catalog.Txn{Ops: []catalog.Op{added, {Key: ops[0].Key, Delete: true}}})
	wantEqual(t, "first key", h.last.SessionKeys(session)[0], "a")
}
