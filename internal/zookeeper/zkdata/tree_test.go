package zkdata

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"maps"
	"math"
	"math/rand/v2"
	"path"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/zookeeper/jute"
)

func childrenOf(nodes map[string]*Node, parent string) (children []string) {
	for p := range nodes {
		if p != "/" && path.Dir(p) == parent {
			children = append(children, p)
		}
	}
	slices.Sort(children)
	return children
}

// The test takes a snapshot as ZooKeeper does, depth first, and lets transactions run between any two znodes.
func TestApply_RepairsEveryFuzzySnapshot(t *testing.T) {
	testkit.Slow(t)
	for seed := range uint64(300) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			r := rand.New(rand.NewPCG(seed, 0))
			live := NewTree()
			var log []*Txn
			write := func(count int) {
				for range count {
					c := change{data: fmt.Append(nil, r.Int()), acl: []znode.ACL{{Permissions: znode.Permissions(r.IntN(32))}}}
					for range 1 + r.IntN(3) {
						c.path += fmt.Sprint("/", r.IntN(2))
					}

					n := live.Node(c.path)
					parent := live.Node(path.Dir(c.path))
					switch {
					case parent == nil:
						continue
					case n == nil:
						c.kind = TxnCreate
						c.version = parent.Sequence + 1
					case childrenOf(live.nodes, c.path) == nil:
						c.kind = TxnDelete
					case r.IntN(2) == 0:
						c.kind = TxnSetData
						c.version = n.Version + 1
					default:
						c.kind = TxnSetACL
						c.version = n.ACLVersion + 1
					}

					log = append(log, &Txn{Zxid: live.Zxid + 1, Time: r.Int64(), Type: c.kind, changes: []change{c}})
					live.Apply(log[len(log)-1])
				}
			}

			write(50)
			log = nil
			fuzzy := emptyTree()
			var visit func(string)
			visit = func(p string) {
				write(r.IntN(30))
				if live.Node(p) != nil {
					fuzzy.Put(p, live.Node(p))
					for _, child := range childrenOf(live.nodes, p) {
						visit(child)
					}
				}
			}

			visit("/")
			for _, x := range log {
				fuzzy.Apply(x)
			}
			wantSameTree(t, fuzzy, live)
		})
	}
}

func TestApply_ReportsEveryChange(t *testing.T) {
	for _, name := range recorded {
		tree := NewTree()
		f := readFiles(name)
		nodes := maps.Collect(tree.Nodes())
		sessions := map[int64]int32{}
		tree.OnZnode = func(p string) {
			nodes[p] = tree.Node(p)
			if nodes[p] == nil {
				delete(nodes, p)
			}
		}

		tree.OnSession = func(id int64) {
			sessions[id], _ = tree.Session(id)
			if sessions[id] == 0 {
				delete(sessions, id)
			}
		}

		first, _ := records(f["log.1"])
		second, _ := records(f["log.7"])
		for _, b := range append(first, second...) {
			x := must(DecodeTxn(b))
			tree.Apply(x)
			if !maps.Equal(nodes, tree.nodes) || !maps.Equal(sessions, tree.sessions) {
				t.Fatalf("%s: a change of transaction %+v was not reported", name, x)
			}
			wrongDigest := x.HasDigest && !tree.MatchesDigest(x.Digest)
			if x.HasDigest != (x.Type != TxnError) || wrongDigest {
				t.Fatalf("%s: transaction %+v does not have digest %#x", name, x, tree.Digest())
			}
		}
	}
}

func TestDecodeTxn_TellsAPathListFromADigest(t *testing.T) {
	header := slices.Clip(jute.Record{}.Int64(1).Int32(0).Int64(2, 3).Int32(TxnCloseSession))
	for _, c := range []struct {
		b      jute.Record
		paths  int
		digest bool
	}{
		{header, 0, false},
		{header.Int32(0), 0, false},
		{header.Int32(1).String("/abc"), 1, false},
		{header.Int32(digestVersion).Int64(9), 0, true},
		{header.Int32(digestVersion + 1).Int64(9), 0, false},
		{header.Int32(2).String("/a").String("/b").Int32(digestVersion).Int64(9), 2, true},
	} {
		if x, err := DecodeTxn(c.b); err != nil || len(x.changes) != c.paths || x.HasDigest != c.digest {
			t.Errorf("DecodeTxn(%x) = %+v, %v; want %d paths and digest: %v", c.b, x, err, c.paths, c.digest)
		}
	}
}

func TestMode_PrefersAKnownSession(t *testing.T) {
	tree := NewTree()
	n := &Node{Owner: znode.StoredOwner(0, false, 5)}
	if session, _, ttl := tree.Mode(n); session != 0 || ttl != 5 {
		t.Errorf("Mode() has session %#x and TTL %d, want a TTL of 5", session, ttl)
	}
	tree.PutSession(n.Owner, 1000)
	if session, _, ttl := tree.Mode(n); session != n.Owner || ttl != 0 {
		t.Errorf("Mode() has session %#x and TTL %d, want session %#x", session, ttl, n.Owner)
	}
}

func TestWriteSnapshot_RejectsAnInconsistentTree(t *testing.T) {
	for want, nodes := range map[string]map[string]*Node{
		"no parent":        {"/a/b": {}},
		"ephemeral parent": {"/a": {Owner: 7}, "/a/b": {}},
		"ACL":              {"/a": {ACL: missingACL}},
	} {
		tree := NewTree()
		for p, n := range nodes {
			tree.Put(p, n)
		}
		if err := WriteSnapshot(io.Discard, tree); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("WriteSnapshot() = %v, want an error with %q", err, want)
		}
	}
}

func TestReadSnapshot_ConsumesOnlyTheBody(t *testing.T) {
	r := bufio.NewReader(bytes.NewReader(readFiles("3.9")["snapshot.0"][16:]))
	wantSameTree(t, must(ReadSnapshot(r)), NewTree())
	if rest, want := len(must(io.ReadAll(r))), 20+8+3*sealBytes; rest != want {
		t.Fatalf("%d bytes remain, want %d", rest, want)
	}
}

func TestDecoders_DoNotTrustLengths(t *testing.T) {
	header := func(kind int32) jute.Record { return jute.Record{}.Int64(1).Int32(0).Int64(2, 3).Int32(kind) }
	snappyHeader := jute.Record(snappyMagic).Int32(1, 1)
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	for _, b := range []jute.Record{
		header(TxnDelete).Int32(math.MaxInt32), header(TxnMulti).Int32(math.MaxInt32),
		header(TxnSetACL).String("/").Int32(math.MaxInt32),
		jute.Record{}.Int32(snapshotMagic, formatVersion, 0, 0, math.MaxInt32),
		slices.Clip(snappyHeader).Int32(math.MaxInt32), slices.Clip(snappyHeader).String("\xff\xff\xff\xff\x07"),
	} {
		_, txnErr := DecodeTxn(b)
		if _, err := decodeSnapshotFile(bytes.NewReader(b)); err == nil || txnErr == nil {
			t.Errorf("%x was accepted", b)
		}
	}

	runtime.ReadMemStats(&after)
	if after.TotalAlloc-before.TotalAlloc > 4<<20 {
		t.Errorf("decoding allocated %d bytes, want at most 4 MiB", after.TotalAlloc-before.TotalAlloc)
	}
}

func FuzzDecodeTxn(f *testing.F) {
	for _, name := range recorded {
		for _, log := range []string{"log.1", "log.7"} {
			txns, _ := records(readFiles(name)[log])
			for _, b := range txns {
				f.Add(b)
			}
		}
	}

	start := must(Load([]string{"testdata/3.9/snapshot.6"})).Tree
	f.Fuzz(func(t *testing.T, b []byte) {
		x, err := DecodeTxn(b)
		if err != nil {
			return
		}

		tree := emptyTree()
		rebuilt := emptyTree()
		for p, n := range start.Nodes() {
			tree.Put(p, n)
		}

		tree.Apply(x)
		for p, n := range tree.Nodes() {
			rebuilt.Put(p, n)
		}

		rebuilt.sessions = tree.sessions
		wantSameTree(t, tree, rebuilt)
	})
}

func FuzzDecodeFiles(f *testing.F) {
	for _, name := range recorded {
		for _, b := range readFiles(name) {
			f.Add(b[:min(len(b), 1024)])
		}
	}

	f.Add(readFiles("3.9")["snapshot.6"][16:])
	f.Fuzz(func(t *testing.T, b []byte) {
		_, _ = decodeLog(bytes.NewReader(b), func(*Txn) error { return nil })
		_, _ = decodeSnapshotFile(bytes.NewReader(b))
		if tree, err := ReadSnapshot(bufio.NewReader(bytes.NewReader(b))); err == nil && tree.Check() == nil {
			wantSameTree(t, must(decodeSnapshotFile(bytes.NewReader(snapshotOf(tree)))).tree, tree)
		}
	})
}
