package zookeeper

import (
	"fmt"
	"testing"

	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/fsm"
)

// Every command repeats the connection's identities. If they did not count toward maxBatchBytes, a
// batch of tiny requests would be encoded as more than a gigabyte.
func TestEnqueueWrite_SizeIncludesIdentities(t *testing.T) {
	var ids []znode.Identity
	for i := range znode.MaxIdentities {
		ids = append(ids, znode.Identity{Scheme: znode.SchemeDigest, ID: fmt.Sprintf("%01000d:x", i)})
	}

	c := new(conn)
	c.caller.Store(znode.NewCaller(ids))
	r := &request{op: opDelete, size: 18, writes: []znode.Op{{Type: znode.Delete, Path: "/a"}}}
	if err := c.enqueueWrite(r); err != nil {
		t.Fatal(err)
	}

	cmd := c.writes.commands[0]
	data, err := fsm.AppendCommand(nil, state.Envelope{}, cmd.Command)
	if err != nil || int64(len(data)) > 2*cmd.size {
		t.Errorf("a command of %d bytes counts as %d, error = %v", len(data), cmd.size, err)
	}
}
