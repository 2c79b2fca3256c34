package zookeeper

import (
	"testing"

	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/fsm"
	zk "github.com/stavedb/stave/internal/testing/testzk"
)

// Decoding a frame never panics. A decoded write can be encoded as a log entry, keeps the state
// consistent, and gets a response. Every other request also gets a response.
func FuzzRequest(f *testing.F) {
	for _, r := range []zk.Request{
		zk.Create("/a/", []byte("x"), zk.EphemeralSequential, zk.ACL{Permissions: 1, Scheme: "ip", ID: "::1/64"}),
		zk.Raw(21, "/t", "", []zk.ACL{zk.Open}, zk.TTL, int64(5)),
		zk.Multi(zk.Create("/b", nil, zk.Container), zk.Check("/b", 0), zk.SetData("/a", nil, 0), zk.Delete("/b", 0)),
		zk.MultiRead(zk.GetData("/a", false), zk.Raw(8, "/", false)),
		zk.SetACL("/a", zk.Any, zk.ACL{Scheme: "auth"}), zk.GetACL("/a"), zk.GetChildren("/", true), zk.Raw(104, "/a"),
		zk.SetWatches(1, zk.Watches{Data: []string{"/a"}}), zk.AddWatch("/", true), zk.Auth("digest", "a:b"),
	} {
		f.Add(append(zk.Encode(int32(1), r.Op), r.Body...))
	}

	tx := state.New().Begin()
	tx.Apply(1, state.Envelope{}, state.AttachSession{PasswordHash: make([]byte, state.SessionHashBytes), TTL: 1000})
	setup := decodeRequest(append(zk.Encode(int32(1), int32(1)), zk.Create("/a", nil, zk.Persistent).Body...))
	tx.Apply(2, state.Envelope{Client: 1, Sequence: 1, Actor: state.ZooKeeperActor}, state.WriteZnodes{
		Ops: setup.writes,
	})

	st := tx.Publish()
	ids := []znode.Identity{{Scheme: znode.SchemeDigest, ID: "a:b"}}

	f.Fuzz(func(t *testing.T, frame []byte) {
		decodeConnect(frame)
		r := decodeRequest(frame)
		if r.rejection != 0 || len(frame) > maxUnsplitBytes {
			return
		}
		if !r.isWrite() {
			c := &conn{}
			c.caller.Store(znode.NewCaller(ids))
			c.encodeRead(newResponse(r.xid, 0, 0), st, r)
			digestIdentity(r.credentials)
			return
		}

		env := state.Envelope{Client: 1, Sequence: 2, Actor: state.ZooKeeperActor}
		write := state.WriteZnodes{
			Identities: ids, Ops: r.writes,
		}
		if _, err := fsm.AppendCommand(nil, env, write); err != nil {
			t.Fatal(err)
		}

		tx := st.Begin()
		res, _ := tx.Apply(3, env, write)
		encodeWrite(r, 3, res)
		if err := tx.Publish().Check(); err != nil {
			t.Fatal(err)
		}
	})
}
