package zookeeper

import (
	"fmt"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/fsm"
)

// Every command repeats the connection's identities. If they did not count toward maxBatchBytes, a
// batch of tiny requests would be encoded as more than a gigabyte.
func TestEnqueueWrite_SizeIncludesIdentities(t *testing.T) {
	var ids []catalog.ZnodeIdentity
	for i := range catalog.MaxZnodeIdentities {
		ids = append(ids, catalog.ZnodeIdentity{Scheme: catalog.SchemeDigest, ID: fmt.Sprintf("%01000d:x", i)})
	}
	c := new(conn)
	c.caller.Store(catalog.NewZnodeCaller(ids))
	r := &request{op: opDelete, size: 18, writes: []catalog.ZnodeOp{{Type: catalog.DeleteZnode, Path: "/a"}}}
	if err := c.enqueueWrite(r); err != nil {
		t.Fatal(err)
	}
	cmd := c.writes.commands[0]
	data, err := fsm.AppendCommand(nil, catalog.Envelope{}, cmd.Command)
	if err != nil || int64(len(data)) > 2*cmd.size {
		t.Errorf("a command of %d bytes counts as %d, error = %v", len(data), cmd.size, err)
	}
}
