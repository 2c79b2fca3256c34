package zkmigrate

import (
	"context"
	"errors"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/zookeeper/cutover"
	"github.com/stavedb/stave/internal/zookeeper/jute"
	"github.com/stavedb/stave/internal/zookeeper/zkdata"
)

func TestCheckHistory(t *testing.T) {
	// Times are equal to zxids here. Later writes have zxids from 100, as after an election.
	type znodes map[string]struct{ created, changed znode.Zxid }
	build := func(list znodes) *zkdata.Tree {
		tree := zkdata.NewTree()
		for _, path := range []string{"/a", "/a/last", "/b"} {
			if n, ok := list[path]; ok {
				tree.Put(path, &zkdata.Node{ACL: openACL, CreateTime: int64(n.created), Pzxid: n.changed})
			}
		}
		return tree
	}
	original := znodes{"/a": {1, 2}, "/a/last": {2, 9}}
	history := historyOf(build(original))

	for name, c := range map[string]struct {
		now    znodes
		isLost bool
	}{
		"unchanged":                  {original, false},
		"the last znode was deleted": {znodes{"/a": {1, 100}}, false},
		"it was created again":       {znodes{"/a": {1, 101}, "/a/last": {101, 101}}, false},
		"emptied":                    {znodes{}, true},
		"emptied and filled again":   {znodes{"/a": {100, 101}, "/a/last": {101, 101}}, true},
		"rolled back and written":    {znodes{"/a": {1, 2}, "/a/last": {2, 2}, "/b": {100, 100}}, true},
		"rolled back further":        {znodes{"/a": {1, 1}, "/b": {100, 100}}, true},
	} {
		if err := checkHistory(build(c.now), history); errors.Is(err, errLostData) != c.isLost {
			t.Errorf("%s: checkHistory = %v, want a loss: %t", name, err, c.isLost)
		}
	}
}

// create adds a persistent znode below the root, whose creation time is its zxid.
func (z *fakeSource) create(path string) int64 {
	z.mu.Lock()
	defer z.mu.Unlock()
	zxid := z.epoch + znode.Zxid(len(z.history)) + 1
	txn := jute.Encode(int64(1), int32(0), zxid, int64(zxid), zkdata.TxnCreate, []byte(path), []byte("x"),
		int32(1), int32(31), []byte("world"), []byte("anyone"))
	txn = append(txn, 0, 0, 0, 0, 1) // it is not ephemeral, and is its parent's first child
	z.history = append(z.history, packet{packetInform, zxid, txn})
	return int64(zxid)
}

// addOldData adds a znode that is older than the cut-over.
func (z *fakeSource) addOldData() {
	t := z.t
	zxid := z.create("/kept")
	r := newReplica(z.to, t.Logf)
	testkit.Must(r.load(t.Context()))(t)
	r.record.History = cutover.History{LastChange: zxid, LastPath: "/kept", LastCreateTime: zxid}
	testkit.Must(0, runSteps(t.Context(), r.claim, r.recordStopping))(t)
}

func TestAbort_LeavesAWayToServeTheOnlyCopy(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		z := newFakeSource(t)
		z.addOldData()
		before := testkit.Must(z.cutOver(map[string]func(){"step 2": z.stopLeader}))(t)

		// ZooKeeper restarts without its data, has a second election, and gets a write.
		z.mu.Lock()
		z.history = nil
		z.epoch = 2 << 32
		z.mu.Unlock()
		z.create("/registered-again")
		stop := z.listen(z.quorum, z.lead)

		o := z.options(nil)
		for _, o.Goal = range []cutover.Goal{cutover.GoalAbort, cutover.GoalCutOver} {
			_, err := Migrate(t.Context(), z.to, o)
			wantError(t, err, catalog.ErrZnodeConflict, "--cut-over --assume-stopped")
		}

		stop()
		o.AssumeStopped = true
		after := testkit.Must(Migrate(t.Context(), z.to, o))(t)
		if !after.Serving || after.Digest != before.Digest {
			t.Errorf("Stave has %+v, want %+v", after, before)
		}
	})
}

func TestImport_RejectsTheFilesOfAnEmptiedSource(t *testing.T) {
	z := newTCPSource(t)
	z.addOldData()
	ctx, kill := context.WithCancel(t.Context())
	if _, err := Migrate(ctx, z.to, z.options(map[string]func(){"step 2": kill})); err == nil {
		t.Fatal("the command was not interrupted")
	}
	z.stopLeader()

	empty := zkdata.NewTree()
	empty.Zxid = 2 << 32 // stopping the servers in turn has caused an election
	_, err := Import(t.Context(), &zkdata.Loaded{Tree: empty}, z.to, ImportOptions{Log: t.Logf})
	wantError(t, err, catalog.ErrZnodeConflict, "has lost transactions")
}
