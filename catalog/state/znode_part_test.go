package state

import (
	"reflect"
	"testing"

	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/internal/base/codec"
)

func packedSample() WriteZnodes {
	a := []znode.ACL{
		{Permissions: znode.PermAll, Identity: znode.Anyone},
	}
	b := []znode.ACL{
		{Permissions: znode.PermRead, Identity: znode.Identity{Scheme: znode.SchemeIP, ID: "::1"}},
	}

	return WriteZnodes{Identities: []znode.Identity{{Scheme: znode.SchemeDigest, ID: "u:x"}}, Ops: []znode.Op{
		{Type: znode.Create, Path: "/é", Data: []byte{0xff}, ACL: a, Mode: znode.ModeTTL, TTL: 1 << 40},
		{Type: znode.Delete, Path: "/é", Version: znode.AnyVersion},
		{Type: znode.Create, NullData: true, ACL: a},
		{Type: znode.SetACL, NullData: true, ACL: b, Version: 7},
		{Type: znode.Create, ACL: a, Mode: -1},
	}}
}

func TestWriteZnodes_PackKeepsEveryField(t *testing.T) {
	if n := reflect.TypeFor[znode.Op]().NumField(); n != 8 {
		t.Errorf("ZnodeOp has %d fields, but pack knows 8", n)
	}

	want := packedSample()
	data, err := want.pack()
	var got WriteZnodes
	if err != nil || !got.unpack(data) || !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v and the error %v, want %+v", got, err, want)
	}

	for n := range data {
		if new(WriteZnodes).unpack(data[:n]) {
			t.Errorf("the first %d of %d bytes are valid", n, len(data))
		}
	}

	if _, err := (WriteZnodes{Ops: []znode.Op{{Path: "/\xff"}}}).Split(); err == nil {
		t.Error("a path that is not UTF-8 was packed")
	}
}

// A command that cannot be encoded would create rows that no snapshot can hold.
func FuzzWriteZnodes_Unpack(f *testing.F) {
	data, _ := new(packedSample()).pack()
	f.Add(data)
	f.Fuzz(func(t *testing.T, data []byte) {
		if c := new(WriteZnodes); c.unpack(data) {
			if _, err := codec.Marshal(c); err != nil {
				t.Error(err)
			}
		}
	})
}
