package state

import (
	"fmt"
	"reflect"
	"testing"

	"github.com/cespare/xxhash/v2"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/internal/syscmd"
)

// unhashed lists the fields that are excluded from their row's hash, and gives the reason for each.
var unhashed = map[string]string{
	"Client.gen":               "tracks in-memory ownership of the record",
	"Client.results":           "hashed individually, see Result",
	"Result.Rejection.Message": "wording depends on the build",
	"RemoteStorage.Snapshots":  "hashed by bucket",
	"Client.partsHash":         "the cached hash of Parts",
	"Znode.access":             "derived from ACL",
	"Znode.key":                "derived from Path",
	"Znode.dataHash":           "the cached hash of Data",
}

// Changing any field of any row, including list elements, changes the row's hash. A row and its
// copy have the same hash.
func TestHash_EveryField(t *testing.T) {
	h := &hasher{}
	check := func(name string, row any, hash func() uint64) {
		fillValue(reflect.ValueOf(row).Elem(), new(int))
		want := hash()
		if got := hash(); got != want {
			t.Errorf("%s: hash changed from %x to %x for an equal row", name, want, got)
		}

		n := 0
		eachLeaf(reflect.ValueOf(row).Elem(), name, func(path string, leaf reflect.Value) {
			n++
			undo := bump(leaf)
			if hash() == want {
				t.Errorf("changing %s did not change the hash", path)
			}
			undo()
		})

		if hash() != want || n < 3 {
			t.Errorf("%s: visited %d fields, want at least 3 and the original hash afterward", name, n)
		}
	}

	for k := catalog.ObjectCluster; int(k) < len(rowKinds); k++ {
		row := NewObject(k)
		check(reflect.TypeOf(row).Elem().Name(), row, func() uint64 {
			if r, ok := row.(*Znode); ok {
				r.dataHash = xxhash.Sum64(r.Data)
				r.access = znode.NewAccess(r.ACL)
			}
			if r, ok := row.(*Client); ok {
				r.setParts(r.Parts, r.Reserved)
			}
			return h.row(row)
		})
	}

	b := &catalog.Bucket{}
	check("Bucket", b, func() uint64 {
		return h.row(&catalog.Partition{Placement: catalog.NewPlacement([]catalog.Bucket{{}, *b})})
	})

	r := &catalog.Result{}
	if h.result(1, 2, r) == h.result(2, 1, r) || h.result(1, 2, r) == h.result(1, 3, r) {
		t.Error("changing the client or sequence number did not change the result's hash")
	}

	check("Result", r, func() uint64 { return h.result(1, 1, r) })
	s := &catalog.BucketSnapshot{}
	check("BucketSnapshot", s, func() uint64 {
		return h.snapshots(newStoredRow(&catalog.RemoteStorage{Snapshots: [][]catalog.BucketSnapshot{{*s}}}), 0)
	})
}

// During an upgrade, nodes may word a rejection differently. They must still have the same state
// hash, or the upgraded node would be quarantined.
func TestHash_IgnoresMessageWording(t *testing.T) {
	hash := func(message string) uint64 {
		h := newHistory(t)
		id := h.client()
		h.as(id, 1, 0).mustReject(catalog.ErrKeyNotExist, syscmd.CancelWrite{
			Rejection: catalog.Error{Code: catalog.ErrKeyNotExist, Message: message},
		}, message)
		return h.last.Hash()
	}
	if hash("key \"a\" does not exist") != hash("there is no key \"a\"") {
		t.Error("changing the rejection message changed the state hash")
	}
}

// fillValue sets every field to a different value. It gives each list two elements.
func fillValue(v reflect.Value, n *int) {
	*n++
	switch v.Kind() {
	case reflect.Struct:
		for i := range v.NumField() {
			if v.Type().Field(i).IsExported() {
				fillValue(v.Field(i), n)
			}
		}
	case reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		fillValue(v.Elem(), n)
	case reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 2, 2))
		fillValue(v.Index(0), n)
		fillValue(v.Index(1), n)
	case reflect.String:
		v.SetString(fmt.Sprint("s", *n))
	case reflect.Bool:
		v.SetBool(true)
	case reflect.Int32, reflect.Int64:
		v.SetInt(int64(*n))
	case reflect.Uint8, reflect.Uint32, reflect.Uint64:
		v.SetUint(uint64(*n))
	default:
		panic("kind " + v.Kind().String())
	}
}

func eachLeaf(v reflect.Value, path string, f func(string, reflect.Value)) {
	switch v.Kind() {
	case reflect.Struct:
		for i := range v.NumField() {
			field := v.Type().Field(i)
			name := path + "." + field.Name
			if _, ok := unhashed[name]; ok {
				continue
			}
			if field.Type == reflect.TypeFor[hashed]() {
				continue // skip the cached hash
			}
			if !field.IsExported() {
				panic("unexported field " + name + " is neither hashed nor listed in unhashed")
			}
			eachLeaf(v.Field(i), name, f)
		}
	case reflect.Pointer:
		f(path, v) // set to nil; the only pointer is a placement, whose buckets are checked separately
	case reflect.Slice:
		f(path, v) // remove one element
		for i := range v.Len() {
			eachLeaf(v.Index(i), fmt.Sprintf("%s[%d]", path, i), f)
		}
	default:
		f(path, v)
	}
}

// bump changes a value and returns a function that restores it.
func bump(v reflect.Value) (undo func()) {
	old := reflect.New(v.Type()).Elem()
	old.Set(v)
	switch v.Kind() {
	case reflect.Pointer:
		v.SetZero()
	case reflect.Slice:
		v.Set(v.Slice(0, 1))
	case reflect.String:
		v.SetString(v.String() + "'")
	case reflect.Bool:
		v.SetBool(!v.Bool())
	case reflect.Int32, reflect.Int64:
		v.SetInt(v.Int() + 1)
	default:
		v.SetUint(v.Uint() + 1)
	}
	return func() { v.Set(old) }
}

// The envelope's timestamps and client affect the hash. Its other fields do not.
func TestHash_EnvelopeData(t *testing.T) {
	base := New().Begin()
	base.Apply(1, Envelope{}, syscmd.RegisterClient{Name: "c"})
	s := base.Publish()
	hash := func(env Envelope) uint64 {
		tx := s.Begin()
		tx.Apply(2, env, Checksum{})
		return tx.Publish().Hash()
	}

	want := hash(Envelope{Client: 1, Sequence: 2})
	for name, env := range map[string]Envelope{
		"lease":    {Client: 1, Sequence: 2, Lease: 1},
		"wall":     {Client: 1, Sequence: 2, Wall: 1},
		"sequence": {Client: 1, Sequence: 3},
		"ack":      {Client: 1, Sequence: 2, Ack: 1},
		"client":   {},
	} {
		if hash(env) == want {
			t.Errorf("changing %s did not change the hash", name)
		}
	}

	// The actor is recorded in the event, not in the state.
	if hash(Envelope{Client: 1, Sequence: 2, Actor: "me"}) != want {
		t.Error("changing the actor changed the hash")
	}
}
