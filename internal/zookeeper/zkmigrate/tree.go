package zkmigrate

import (
	"bytes"
	"sync"

	"github.com/stavedb/stave/catalog/znode"
)

// record is a znode in the source or the target.
type record struct {
	path string
	// data is nil if the znode's data is null, which ZooKeeper distinguishes from empty data.
	data []byte
	acl  []znode.ACL
	stat znode.Stat
	// expires is true for a container or TTL znode. Only Stave reports these modes.
	expires bool
}

// sequence returns the znode's sequence counter, which is the number of children that were ever
// created. ChildVersion counts creations and deletions, so ChildVersion+Children is twice that
// number. The sum is treated as unsigned because it can overflow int32.
func (z *record) sequence() int32 { return int32(uint32(z.stat.ChildVersion+z.stat.Children) / 2) }

func (z *record) lastZxid() znode.Zxid { return max(z.stat.Czxid, z.stat.Mzxid, z.stat.Pzxid) }

func (z *record) sameData(other *record) bool {
	return bytes.Equal(z.data, other.data) && (z.data == nil) == (other.data == nil)
}

// tree is an in-memory subtree. It never contains /zookeeper or its descendants.
type tree struct {
	// list contains the znodes in order of increasing depth.
	list   []*record
	byPath map[string]*record
	// skipped lists the omitted znodes under /zookeeper, except for the system znodes that every
	// server has.
	skipped []string
}

func newTree() *tree { return &tree{byPath: map[string]*record{}} }

func (t *tree) add(z *record) {
	switch {
	case !znode.IsZooKeeperPath(z.path):
		t.list = append(t.list, z)
		t.byPath[z.path] = z
	case !znode.IsSystem(z.path):
		t.skipped = append(t.skipped, z.path)
	}
}

// progress counts the znodes that one step of the copy has processed. It is safe for concurrent
// use.
type progress struct {
	report func(step string, done, total int)
	step   string

	mu    sync.Mutex
	done  int
	total int
}

// add adds its arguments to the finished count and the total count, and then reports progress.
func (p *progress) add(finished, discovered int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.done += finished
	p.total += discovered
	p.report(p.step, p.done, p.total)
}

// read counts one znode as processed and adds its children to the total. It does not count
// /zookeeper.
func (p *progress) read(path string, children int) {
	if path == "/" {
		children--
	}
	if !znode.IsZooKeeperPath(path) {
		p.add(1, children)
	}
}
