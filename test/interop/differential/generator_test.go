package differential

import (
	"math/rand/v2"

	zk "github.com/stavedb/stave/internal/testing/testzk"
)

// generator generates random requests within a small subtree, so that the requests often conflict.
type generator struct {
	*rand.Rand
	root string
}

func pick[T any](g generator, values ...T) T { return values[g.IntN(len(values))] }

func (g generator) validPath() string {
	path := g.root
	for range pick(g, 1, 1, 1, 2, 2, 3) {
		path += pick(g, "/a", "/a", "/b", "/é", "/a0000000001")
	}
	return path
}

func (g generator) path() string {
	switch g.IntN(50) {
	case 0:
		return g.validPath() + pick(g, "/", "/.", "/..", "//a", "\x00", "\x1f", "\U0001F600")
	case 1:
		return "relative"
	}
	return g.validPath()
}

func (g generator) data() []byte { return pick(g, nil, []byte{}, []byte("x"), []byte("\xff\x00data")) }

func (g generator) version() int32 { return pick(g, zk.Any, zk.Any, zk.Any, 0, 0, 1, 2) }

func (g generator) acl() (acl []zk.ACL) {
	if g.IntN(6) > 0 {
		return []zk.ACL{zk.Open}
	}
	for range g.IntN(4) {
		id := pick(g, [2]string{"world", "anyone"}, [2]string{"world", "anyone"}, [2]string{"auth", ""},
			[2]string{"ip", "127.0.0.0/8"}, [2]string{"ip", "127.0.0.1"}, [2]string{"ip", "10.0.0.1"},
			[2]string{"digest", "ann:wrong"}, pick(g, [2]string{"digest", "ann"}, [2]string{"world", "all"},
				[2]string{"ip", "host"}, [2]string{"other", "x"}))
		acl = append(acl, zk.ACL{Permissions: pick(g, 31, g.Int32N(32)), Scheme: id[0], ID: id[1]})
	}
	return acl
}

func (g generator) write(inMulti bool) zk.Request {
	switch g.IntN(12) {
	case 0, 1, 2:
		mode := pick(g, zk.Persistent, zk.Persistent, zk.Persistent, zk.Ephemeral, zk.Sequential, zk.EphemeralSequential)
		return zk.Raw(pick[int32](g, 1, 15), g.path(), g.data(), g.acl(), mode)
	case 3:
		return zk.Raw(19, g.path(), g.data(), g.acl(), zk.Container)
	case 4:
		return zk.Raw(21, g.path(), g.data(), g.acl(), pick(g, zk.TTL, zk.SequentialTTL), int64(86_400_000))
	case 5, 6, 7:
		return zk.Delete(g.path(), g.version())
	case 8:
		if inMulti {
			return zk.Check(g.path(), g.version())
		}
		return zk.SetACL(g.path(), g.version(), g.acl()...)
	}
	return zk.SetData(g.path(), g.data(), g.version())
}

func (g generator) request() zk.Request {
	watch := g.IntN(2) == 0
	path := pick(g, g.path(), g.path(), g.path(), g.root)
	var parts []zk.Request
	switch g.IntN(22) {
	case 0, 1:
		for range g.IntN(4) {
			parts = append(parts, g.write(true))
		}
		return zk.Multi(parts...)
	case 2:
		for range 1 + g.IntN(3) {
			parts = append(parts, zk.Raw(pick[int32](g, 4, 8), g.path(), false))
		}
		return zk.MultiRead(parts...)
	case 3, 4, 5, 6, 7, 8:
		return zk.Raw(pick[int32](g, 3, 4, 8, 12), path, watch)
	case 9:
		return zk.Raw(pick[int32](g, 6, 9, 103, 104), path)
	case 10:
		return zk.AddWatch(path, g.IntN(2) == 0)
	case 11, 12: // checkWatches or removeWatches, with any watcher type
		return zk.Raw(pick[int32](g, 17, 18), path, 1+g.Int32N(5))
	}
	return g.write(false)
}

func (g generator) watches() zk.Watches {
	paths := func() []string { return []string{g.validPath(), g.validPath()} }
	return zk.Watches{Data: paths(), Exists: paths(), Children: paths(), Persistent: paths(), Recursive: paths()}
}
