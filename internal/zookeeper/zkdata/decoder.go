package zkdata

import (
	"io"
	"strings"

	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/internal/zookeeper/jute"
)

// decoder adds the values of ZooKeeper's files to a Jute reader.
type decoder struct{ jute.Reader }

func newDecoder(r io.Reader) *decoder { return &decoder{Reader: jute.NewReader(r)} }

func (d *decoder) readZxid() znode.Zxid { return znode.Zxid(d.ReadInt64()) }

func (d *decoder) readPath() string {
	path := d.ReadString()
	d.checkPath(path)
	return path
}

// checkPath requires only what the tree relies on. Whether Stave accepts a name is up to the caller.
func (d *decoder) checkPath(path string) {
	hasEmptyName := strings.HasSuffix(path, "/") || strings.Contains(path, "//")
	isBelowRoot := strings.HasPrefix(path, "/") && !hasEmptyName
	if path != "/" && !isBelowRoot {
		d.Failf("invalid path %.100q", path)
	}
}
