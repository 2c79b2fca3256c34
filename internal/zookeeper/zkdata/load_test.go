package zkdata

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/adler32"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/zookeeper/jute"
)

// The directories in testdata were written by ZooKeeper: see TestZKData_UpdateTestdata in test/interop.
// Each has snapshot.0, log.1, snapshot.6 and log.7, and the last zxid is 14.
var recorded = []string{"3.9", "3.9-snappy", "3.8-gz-ascii-nolist"}

const lastRecordedZxid = 14

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// files is the content of a directory.
type files map[string][]byte

func readFiles(name string) files {
	f := files{}
	for _, path := range must(filepath.Glob(filepath.Join("testdata", name, "*"))) {
		f[filepath.Base(path)] = must(os.ReadFile(path))
	}
	return f
}

func (f files) write(t testing.TB) string {
	dir := t.TempDir()
	for name, content := range f {
		path := filepath.Join(dir, name)
		must(0, os.MkdirAll(filepath.Dir(path), 0o755))
		must(0, os.WriteFile(path, content, 0o644))
	}
	return dir
}

// records returns the transactions in a log, and the offset at which its padding starts.
func records(log []byte) (txns [][]byte, end int) {
	for end = 16; ; {
		n := int(binary.BigEndian.Uint32(log[end+8:]))
		if n == 0 {
			return txns, end
		}
		txns = append(txns, log[end+recordHeaderBytes:][:n:n])
		end += recordHeaderBytes + n + 1
	}
}

// editLog rewrites a log with valid checksums.
func (f files) editLog(name string, edit func(txns [][]byte) [][]byte) {
	txns, _ := records(f[name])
	e := jute.Record(slices.Clone(f[name][:16]))
	for _, b := range edit(txns) {
		e = append(e.Int64(int64(adler32.Checksum(b))).Buffer(b), recordEnd)
	}
	f[name] = append(e, make([]byte, 100)...)
}

// moveToEpoch renumbers log.7 as the first log of an epoch.
func (f files) moveToEpoch(epoch, first uint64) {
	f.editLog("log.7", func(txns [][]byte) [][]byte {
		binary.BigEndian.PutUint64(txns[0][12:], epoch<<32|first)
		return txns[:1]
	})
	f[fmt.Sprintf("log.%x", epoch<<32|first)] = f["log.7"]
	delete(f, "log.7")
}

func snapshotOf(t *Tree) []byte {
	var b bytes.Buffer
	must(0, WriteSnapshot(&b, t))
	return b.Bytes()
}

func wantSameTree(t *testing.T, got, want *Tree) {
	t.Helper()
	content := func(t *Tree) []any { return []any{t.nodes, t.sessions, t.owned, t.digest, t.asciiDigest} }
	if diff := cmp.Diff(content(want), content(got)); diff != "" {
		t.Fatalf("the trees differ (-want +got):\n%s", diff)
	}
}

func TestLoad_ReadsZooKeepersFiles(t *testing.T) {
	for _, name := range recorded {
		t.Run(name, func(t *testing.T) {
			f := readFiles(name)
			l := must(Load([]string{f.write(t)}))
			tree := l.Tree
			if !l.DigestVerified || l.Transactions != 8 || tree.Zxid != lastRecordedZxid || l.Warnings != nil {
				t.Errorf("Load() = %+v at zxid %d, want 8 verified transactions and no warnings", l, tree.Zxid)
			}

			var got []string
			for _, path := range slices.Sorted(maps.Keys(tree.nodes)) {
				n := tree.Node(path)
				session, container, ttl := tree.Mode(n)
				_, ephemeral := tree.Session(session)
				got = append(got, fmt.Sprint(path, " ", n.Data == nil, n.Sequence, len(n.ACL), ephemeral, container, ttl))
			}

			want := []string{ // null, sequence, ACL entries, ephemeral, container, TTL
				"/ false 5 1 false false 0", "/c true 0 1 false true 0", "/e true 0 1 true false 0",
				"/p false 2 2 false false 0", "/p/é false 0 1 false false 0", "/t true 0 1 false false 3600000",
				"/zookeeper false 0 1 false false 0", "/zookeeper/config false 0 1 false false 0",
				"/zookeeper/quota false 0 1 false false 0",
			}

			if diff := cmp.Diff(want, got); diff != "" || len(tree.sessions) != 1 {
				t.Errorf("%d sessions, want 1; znodes (-want +got):\n%s", len(tree.sessions), diff)
			}

			delete(f, filepath.Base(l.Snapshot))
			wantSameTree(t, must(Load([]string{f.write(t)})).Tree, tree)
			first := filepath.Join("testdata", name, strings.Replace(filepath.Base(l.Snapshot), "6", "0", 1))
			wantSameTree(t, must(Load([]string{first})).Tree, NewTree())

			backup := must(Load([]string{filepath.Join(files{"backup": snapshotOf(tree)}.write(t), "backup")}))
			wantSameTree(t, backup.Tree, tree)
			if backup.Tree.Zxid != tree.Zxid || !backup.DigestVerified {
				t.Errorf("Load(backup) = %+v at zxid %d, want a verified tree at %d", backup, backup.Tree.Zxid, tree.Zxid)
			}
		})
	}
}

func TestLoad_TellsCrashesFromDamage(t *testing.T) {
	final := must(Load([]string{"testdata/3.9"})).Tree
	_, end := records(readFiles("3.9")["log.7"])
	for _, c := range []struct {
		name          string
		edit          func(files)
		zxid          znode.Zxid
		warning, fail string
	}{
		{"torn record", func(f files) { clear(f["log.7"][end-5:]) }, 13, "partly written", ""},
		{"no padding", func(f files) { f["log.7"] = f["log.7"][:end] }, 14, "without the usual padding", ""},
		{"empty log", func(f files) { f["log.f"] = nil }, 14, "log.f is empty", ""},
		{"empty snapshot", func(f files) { f["snapshot.e"] = nil }, 14, "snapshot.e is incomplete", ""},
		{"half a snapshot", func(f files) { f["snapshot.6"] = f["snapshot.6"][:400] }, 14, "offset 400", ""},
		{"purged files", func(f files) { delete(f, "log.1"); delete(f, "snapshot.0") }, 14, "", ""},
		{"new epoch", func(f files) { f.moveToEpoch(3, 1) }, 3<<32 | 1, "", ""},
		{"repeated transactions", func(f files) {
			f.editLog("log.7", func(x [][]byte) [][]byte { return slices.Concat(x[:4], x[1:]) })
		}, 14, "", ""},
		{"wrong prediction", func(f files) {
			f.editLog("log.7", func(x [][]byte) [][]byte { x[1][len(x[1])-1]++; return x })
		}, 14, "matched again", ""},

		{"wrong last digest", func(f files) {
			f.editLog("log.7", func(x [][]byte) [][]byte { x[7][len(x[7])-1]++; return x })
		}, 0, "", "digest mismatch from zxid 0xe"},
		{"changed data", func(f files) {
			f.editLog("log.7", func(x [][]byte) [][]byte { x[5][bytes.Index(x[5], []byte("data"))]++; return x })
		}, 0, "", "digest mismatch from zxid 0xc"},
		{"truncated log", func(f files) { f["log.7"] = f["log.7"][:end-5] }, 0, "", "log.7: offset"},
		{"zeros in a log", func(f files) { clear(f["log.7"][16:100]) }, 0, "", "log.7: offset 16: the record is damaged"},
		{"gap", func(f files) {
			f.editLog("log.7", func(x [][]byte) [][]byte { return slices.Delete(x, 3, 4) })
		}, 0, "", "between zxids 0x9 and 0xb"},
		{"gap in a new epoch", func(f files) { f.moveToEpoch(3, 2) }, 0, "", "between zxids 0x6 and 0x300000002"},
		{"missing log", func(f files) { delete(f, "log.1"); f["snapshot.6"] = nil }, 0, "", "between zxids 0x0 and 0x7"},
		{"incomplete snapshot after the logs", func(f files) { f["snapshot.f"] = nil }, 0, "", "changes up to 0xf"},
		{"fuzzy snapshot after the logs", func(f files) {
			f["snapshot.6"] = snapshotOf(final)
			delete(f, "log.7")
		}, 0, "", "changes up to 0xe"},
		{"damaged snapshot", func(f files) { f["snapshot.6"][25]++ }, 0, "", "stored checksum"},
		{"only snapshot is incomplete", func(f files) {
			f["snapshot.6"] = f["snapshot.6"][:400]
			delete(f, "snapshot.0")
		}, 0, "", "snapshot.6: offset 400"},
		{"no logs", func(f files) { delete(f, "log.1"); delete(f, "log.7") }, 0, "", "DATADIR,DATALOGDIR"},
		{"no snapshots", func(f files) { delete(f, "snapshot.0"); delete(f, "snapshot.6") }, 0, "", "no ZooKeeper snapshot"},
		{"damaged epoch", func(f files) { f["currentEpoch"] = nil }, 0, "", "currentEpoch"},
	} {
		t.Run(c.name, func(t *testing.T) {
			f := readFiles("3.9")
			c.edit(f)
			l, err := Load([]string{f.write(t)})
			if err != nil || c.fail != "" {
				if err == nil || c.fail == "" || !strings.Contains(err.Error(), c.fail) {
					t.Fatalf("Load() returned error %v, want %q", err, c.fail)
				}
				return
			}

			warnings := strings.Join(l.Warnings, "\n")
			if l.Tree.Zxid != c.zxid || !l.DigestVerified || !strings.Contains(warnings, c.warning) ||
				(warnings == "") != (c.warning == "") {
				t.Fatalf("Load() = %+v at zxid %#x, want a verified tree at %#x and warning %q", l, l.Tree.Zxid, c.zxid, c.warning)
			}
		})
	}
}

func TestDecodeLog_AcceptsEveryTornWriteAndNoFlippedBit(t *testing.T) {
	testkit.Slow(t)
	log := readFiles("3.9")["log.7"]
	txns, end := records(log)
	count := func(b []byte) (n int, err error) {
		_, err = decodeLog(bytes.NewReader(b), func(*Txn) error { n++; return nil })
		return n, err
	}

	complete, next := 0, 16
	for i := 16; i < end; i++ {
		if i == next+recordHeaderBytes+len(txns[complete])+1 {
			complete++
			next = i
		}
		if n, err := count(append(log[:i:i], make([]byte, len(log)-i)...)); err != nil || n != complete {
			t.Fatalf("a write that stopped at offset %d: %d transactions, %v; want %d", i, n, err, complete)
		}

		// A record starts with four zeros.
		warning, err := decodeLog(bytes.NewReader(log[:i]), func(*Txn) error { return nil })
		if err == nil && (warning == "" || i > next+4) {
			t.Fatalf("a file that is cut at offset %d, in the record at %d: warning %q and no error", i, next, warning)
		}

		for bit := range 8 {
			log[i] ^= 1 << bit
			if n, err := count(log); err == nil {
				t.Fatalf("bit %d at offset %d is flipped: %d transactions and no error", bit, i, n)
			}
			log[i] ^= 1 << bit
		}
	}
}

func TestDecodeSnapshotFile_NeverReturnsAnotherTree(t *testing.T) {
	for _, path := range must(filepath.Glob("testdata/*/snapshot.6*")) {
		b := must(os.ReadFile(path))
		want := must(decodeSnapshotFile(bytes.NewReader(b))).tree
		for i := range b {
			if s, err := decodeSnapshotFile(bytes.NewReader(b[:i])); err == nil {
				wantSameTree(t, s.tree, want) // only optional parts are missing
			} else if !errors.Is(err, io.ErrUnexpectedEOF) {
				t.Fatalf("%s is cut at offset %d: %v, want io.ErrUnexpectedEOF", path, i, err)
			}
			b[i] ^= 4
			if s, err := decodeSnapshotFile(bytes.NewReader(b)); err == nil {
				wantSameTree(t, s.tree, want) // the byte is unused by the compression format
			}
			b[i] ^= 4
		}
	}
}

func TestLoad_RejectsAFuzzyBackup(t *testing.T) {
	tree := must(Load([]string{"testdata/3.9"})).Tree
	tree.digest++
	_, err := Load([]string{filepath.Join(files{"backup": snapshotOf(tree)}.write(t), "backup")})
	if err == nil || !strings.Contains(err.Error(), "needs its logs") {
		t.Fatalf("Load() returned error %v, want a digest mismatch", err)
	}
}

func TestLoad_ContinuesInTheCurrentEpoch(t *testing.T) {
	f := readFiles("3.9")
	f["currentEpoch"] = []byte("2")
	if got := must(Load([]string{f.write(t)})).Tree.Zxid; got != 2<<32 {
		t.Errorf("the zxid is %#x, want 0x200000000, which the leader's clients have seen", got)
	}
}

func TestLoad_ChoosesLikeAnElection(t *testing.T) {
	server := func(epoch string, transactions int) string {
		f := readFiles("3.9")
		f.editLog("log.7", func(x [][]byte) [][]byte { return x[:transactions] })
		f["currentEpoch"] = []byte(epoch)
		snapshots := files{}
		logs := files{}
		for name, content := range f {
			if strings.HasPrefix(name, "log.") {
				logs["version-2/"+name] = content
			} else {
				snapshots["version-2/"+name] = content
			}
		}
		return snapshots.write(t) + "," + logs.write(t)
	}

	short := server("1", 2)
	long := server("1", 8)
	later := server("2", 3)
	killed := server("1", 7)
	dataDir, _, _ := strings.Cut(killed, ",")
	must(0, os.WriteFile(filepath.Join(dataDir, "version-2", "snapshot.e"), nil, 0o644))
	for _, c := range []struct {
		dirs []string
		want string
	}{
		{[]string{short, long}, long},
		{[]string{long, short}, long},
		{[]string{killed, long}, long},
		{[]string{long, later, short}, later},
	} {
		if l := must(Load(c.dirs)); l.Dir != c.want || l.Warnings != nil {
			t.Errorf("Load(%q) chose %s with warnings %q, want %s", c.dirs, l.Dir, l.Warnings, c.want)
		}
	}

	for want, dirs := range map[string][]string{
		"different ensembles": {short, "testdata/3.9-snappy"},
		"the same server":     {"testdata/3.9", "testdata/3.9/"},
		"no ZooKeeper data":   nil,
	} {
		if _, err := Load(dirs); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("Load(%q) returned error %v, want %q", dirs, err, want)
		}
	}
}

func TestLoad_ReportsAMinorityAndOrphans(t *testing.T) {
	tree := must(Load([]string{"testdata/3.9"})).Tree
	tree.update(configPath, func(n *Node) { n.Data = bytes.Repeat([]byte("server.1=a:1:2:participant\n"), 3) })
	clear(tree.sessions)
	f := readFiles("3.9")
	f["snapshot.e"] = snapshotOf(tree)
	l := must(Load([]string{f.write(t)}))
	if !strings.Contains(l.Minority, "only 1 of 3 servers") || !strings.Contains(l.Warnings[0], "1 ephemeral znode ") {
		t.Fatalf("the findings are %q and %q, want one about the majority and one about /e", l.Minority, l.Warnings)
	}
}

func TestServer_NoticesWrites(t *testing.T) {
	for name, write := range map[string]func(dir string) error{
		"new log": func(dir string) error { return os.WriteFile(filepath.Join(dir, "log.f"), nil, 0o644) },
		"purge":   func(dir string) error { return os.Remove(filepath.Join(dir, "snapshot.0")) },
		"write into the padding": func(dir string) error {
			return os.Chtimes(filepath.Join(dir, "log.7"), time.Time{}, time.Now().Add(time.Hour))
		},
	} {
		s := must(listServer(readFiles("3.9").write(t)))
		must(0, write(s.name))
		if !s.hasChanged() {
			t.Errorf("%s is not noticed", name)
		}
	}
}

func BenchmarkLoad_MillionZnodes(b *testing.B) {
	tree := NewTree()
	for i := range 1_000_000 {
		path := fmt.Sprint("/", i/1000)
		if i%1000 > 0 {
			path += fmt.Sprint("/child-", i)
		}
		tree.Put(path, &Node{Data: make([]byte, 100), ACL: openACL})
	}

	tree.Zxid = 1
	start := time.Now()
	content := snapshotOf(tree)
	b.Logf("WriteSnapshot took %v", time.Since(start))
	path := filepath.Join(files{"backup": content}.write(b), "backup")
	for b.Loop() {
		must(Load([]string{path}))
	}
}
