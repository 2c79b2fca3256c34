package zkmigrate

import (
	"fmt"
	"strings"

	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/internal/zookeeper/zkdata"
)

// Exported returns the znodes and sessions of a state as a ZooKeeper tree.
func Exported(st *state.State) *zkdata.Tree {
	t := zkdata.NewTree()
	t.Zxid = st.Zxid()
	for z := range st.Znodes() {
		if z.Path == "/zookeeper/config" || strings.HasPrefix(z.Path, "/zookeeper/quota/") { // ZooKeeper interprets these
			continue
		}

		n := &zkdata.Node{
			Data: z.Data, ACL: z.ACL, Czxid: z.Czxid, Mzxid: z.Mzxid, Pzxid: z.Pzxid, CreateTime: int64(z.CreateTime),
			UpdateTime: int64(z.UpdateTime), Version: z.Version, ACLVersion: z.ACLVersion, Sequence: z.Sequence,
			Owner: znode.StoredOwner(int64(z.Owner), z.Container, int64(z.TTL)),
		}
		if n.Data == nil && !z.NullData {
			n.Data = []byte{}
		} else if z.NullData {
			n.Data = nil
		}
		if len(n.ACL) == 0 {
			n.ACL = []znode.ACL{{Permissions: znode.PermAll, Identity: znode.Anyone}}
		}
		t.Put(z.Path, n)
	}

	for c := range st.Clients() {
		if c.ZooKeeper() {
			t.PutSession(int64(c.ID), int32(c.TTL))
		}
	}
	return t
}

// DefaultMaxBuffer is the default of ZooKeeper's jute.maxbuffer, which limits a packet and a record, in bytes.
const DefaultMaxBuffer = 1<<20 - 1

// Requirements are the settings without which ZooKeeper cannot serve a tree.
type Requirements struct {
	// MaxBuffer is the jute.maxbuffer with which a client can read every znode and list of children. LargestPath needs it.
	MaxBuffer   int
	LargestPath string
	HasTTLs     bool
}

// RequirementsOf returns the requirements of a tree.
func RequirementsOf(t *zkdata.Tree) Requirements {
	const (
		responseBytes = 16 + 4 + 68 // the header, a length and a Stat
		lengthBytes   = 4
	)

	var r Requirements
	require := func(path string, bytes int) {
		needed := responseBytes + bytes
		isFirstOfEquals := needed == r.MaxBuffer && path < r.LargestPath
		if needed > r.MaxBuffer || isFirstOfEquals {
			r.MaxBuffer = needed
			r.LargestPath = path
		}
	}

	listBytes := map[string]int{}
	for path, n := range t.Nodes() {
		require(path, len(n.Data))
		if parent, ok := znode.Parent(path); ok {
			listBytes[parent] += lengthBytes + len(path) - strings.LastIndexByte(path, '/') - 1
		}
		if _, _, ttl := t.Mode(n); ttl != 0 {
			r.HasTTLs = true
		}
	}
	for path, bytes := range listBytes {
		require(path, bytes)
	}
	return r
}

// JVMOptions returns the options that differ from ZooKeeper's defaults. The result is not nil.
func (r Requirements) JVMOptions() []string {
	options := []string{}
	if r.MaxBuffer > DefaultMaxBuffer {
		options = append(options, fmt.Sprint("-Djute.maxbuffer=", r.MaxBuffer))
	}
	if r.HasTTLs {
		options = append(options, "-Dzookeeper.extendedTypesEnabled=true")
	}
	return options
}
