package znode

import "strings"

// Znodes store the data that the ZooKeeper listener serves. They form a tree that is independent of
// all other rows. Their behavior follows the ZooKeeper Programmer's Guide and ZooKeeper 3.8.

// Limits of the znode tree.
const (
	MaxPathBytes = 16 << 10
	MaxDataBytes = 8 << 20
	// MaxOps is the maximum number of operations in one WriteZnodes command.
	MaxOps = 65_536
	// MaxTTL is the longest TTL that ZooKeeper can represent, about 35 years.
	MaxTTL = 1<<40 - 1
)

// Zxid is a ZooKeeper transaction ID. It is the revision of a command plus Cluster.ZxidOffset.
type Zxid int64

// Stat is the metadata of a znode as ZooKeeper reports it.
type Stat struct {
	Czxid, Mzxid, Pzxid    Zxid
	CreateTime, UpdateTime int64 // Unix times in milliseconds
	// ChildVersion counts the creations and deletions of children.
	Version, ChildVersion, ACLVersion int32
	DataLength, Children              int32
	Owner                             uint64 // the session of an ephemeral znode, or 0
}

// Parent returns the path of a znode's parent. It returns false if the path is the root or
// contains no slash.
func Parent(path string) (string, bool) {
	i := strings.LastIndexByte(path, '/')
	if i < 0 || path == "/" {
		return "", false
	}
	return path[:max(i, 1)], true
}

// ValidPath reports whether a znode can have the given path. A path is absolute, has no empty,
// "." or ".." element, and consists of the characters that ZooKeeper allows.
func ValidPath(path string) bool {
	rest, absolute := strings.CutPrefix(path, "/")
	if !absolute || len(path) > MaxPathBytes {
		return false
	}
	if rest == "" {
		return true
	}

	for name := range strings.SplitSeq(rest, "/") {
		if name == "" || name == "." || name == ".." {
			return false
		}
	}

	return !strings.ContainsFunc(rest, isForbiddenInPath)
}

// isForbiddenInPath reports whether ZooKeeper rejects a character in a path.
func isForbiddenInPath(r rune) bool {
	if r < 0x7f {
		return r < 0x20
	}
	control := r <= 0x9f
	surrogateOrPrivate := r >= 0xd800 && r <= 0xf8ff
	return control || surrogateOrPrivate || r >= 0xfff0
}

// IsSystem reports whether path is the root or one of ZooKeeper's own znodes under /zookeeper.
func IsSystem(path string) bool {
	return path == "/" || path == "/zookeeper" || path == "/zookeeper/config" || path == "/zookeeper/quota"
}

// EventType is the type of a Event. The positive values are ZooKeeper's watch event types.
type EventType int8

// Znode event types.
const (
	Created EventType = 1 + iota
	Deleted
	DataChanged
	ChildrenChanged
	// SessionDetached reports that a ZooKeeper session was closed, expired, or was resumed on a new
	// connection. Its previous connection must be closed.
	SessionDetached EventType = -1
)

// Event is a change that the ZooKeeper listener must act on.
type Event struct {
	Type EventType
	// Path and Access are the affected znode's path and ACL. They are not set for SessionDetached.
	Path   string
	Access *Access
	// Zxid is the zxid of the command that caused the event. It is not set for SessionDetached.
	Zxid Zxid
	// Session is only set for SessionDetached.
	Session uint64
}

// IsZooKeeperPath reports whether path is /zookeeper or is below it. That subtree contains the
// server's own metadata, so it is never imported.
func IsZooKeeperPath(path string) bool {
	return path == "/zookeeper" || strings.HasPrefix(path, "/zookeeper/")
}
