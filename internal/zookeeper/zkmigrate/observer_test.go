package zkmigrate

import (
	"errors"
	"io"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-zookeeper/zk"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/zookeeper/jute"
)

const openACLKey = -1

// encodeSnapshot returns a leader's snapshot that has the root and one more znode, and an empty table of ACLs.
func encodeSnapshot(path string, aclKey int64) []byte {
	node := func(path string, aclKey int64) []byte {
		return jute.Record{}.String(path).Buffer(nil).Int64(aclKey, 0, 0, 0, 0).Int32(0, 0, 0).Int64(0, 0)
	}
	end := jute.Record{}.String("/").String("BenWasHere")
	return slices.Concat(jute.Record{}.Int32(0, 0), node("", openACLKey), node(path, aclKey), end)
}

// sendSnapshots makes the leader send a snapshot and then the packets to each observer, and counts the snapshots. It
// closes the connection after a second.
func (z *fakeSource) sendSnapshots(snapshot []byte, then ...packet) *atomic.Int32 {
	var count atomic.Int32
	z.mu.Lock()
	defer z.mu.Unlock()
	z.onSync = func(l *link) {
		count.Add(1)
		_ = l.send(packet{kind: packetSnap, zxid: z.epoch})
		_, _ = l.conn.Write(snapshot)
		for _, p := range then {
			_ = l.send(p)
		}
		_ = l.conn.SetReadDeadline(time.Now().Add(time.Second))
		_, _ = io.Copy(io.Discard, l.conn)
	}
	return &count
}

func TestMigrate_DoesNotRetryPermanentErrors(t *testing.T) {
	valid := encodeSnapshot("/a", openACLKey)
	newLeader := packet{kind: packetNewLeader}
	unknownTxn := packet{kind: packetInform, data: jute.Encode(int64(1), int32(0), int64(1<<32+1), int64(0), int32(99))}
	for name, c := range map[string]struct {
		snapshot []byte
		next     packet
		want     string
	}{
		"missing ACL":           {encodeSnapshot("/a", 7), newLeader, `the ACL of znode "/a" is missing`},
		"missing parent":        {encodeSnapshot("/a/b", openACLKey), newLeader, `znode "/a/b" has no parent`},
		"invalid path":          {encodeSnapshot("/a//b", openACLKey), newLeader, `invalid path "/a//b"`},
		"unknown transaction":   {valid, unknownTxn, "unknown type 99"},
		"truncated transaction": {valid, packet{kind: packetInform, data: []byte{1}}, "decode transaction"},
		"invalid configuration": {valid, packet{kind: packetNewLeader, data: []byte("server.1=x")}, "server.1=x"},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				z := newFakeSource(t)
				snapshots := z.sendSnapshots(c.snapshot, c.next)
				_, err := z.cutOver(nil)
				wantError(t, err, catalog.ErrZnodeConflict, c.want)
				if n := snapshots.Load(); n != 1 {
					t.Errorf("the leader has sent %d snapshots, want 1", n)
				}
				z.wantClosed()
			})
		})
	}
}

func TestMigrate_LimitsSnapshots(t *testing.T) {
	valid := encodeSnapshot("/a", openACLKey)
	for name, c := range map[string]struct {
		snapshot []byte
		then     []packet
	}{
		"lost during the snapshot": {snapshot: valid[:20]},
		"lost when up to date":     {valid, []packet{{kind: packetNewLeader}, {kind: packetUpToDate}}},
		"diverged":                 {valid, []packet{{kind: packetTrunc}}},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				z := newFakeSource(t)
				snapshots := z.sendSnapshots(c.snapshot, c.then...)
				start := time.Now()
				_, err := z.cutOver(nil)
				wantError(t, err, catalog.ErrUnavailable, "each of 4 snapshots")
				if n, took := snapshots.Load(), time.Since(start); n != maxSnapshots || took < 3*reportInterval {
					t.Errorf("the leader has sent %d snapshots in %s, want %d with pauses", n, took, maxSnapshots)
				}
			})
		})
	}
}

func TestMigrate_RetriesAnInterruptedSnapshot(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		z := newFakeSource(t)
		z.sendSnapshots(encodeSnapshot("/a", openACLKey)[:20])
		repair := func() {
			z.mu.Lock()
			defer z.mu.Unlock()
			z.onSync = nil
		}
		testkit.Must(z.cutOver(map[string]func(){"receiving a snapshot": repair, "step 2": z.stopLeader}))(t)
	})
}

func TestIsTransient_OnlyKnownErrors(t *testing.T) {
	for err, want := range map[error]bool{
		errors.New("unforeseen"): false, io.ErrUnexpectedEOF: false, errProtocol: false, errNoLeader: false,
		errTakenOver: false, errLostData: false, errDiverged: true, errReconfigured: true, catalog.ErrBusy: true,
		explain("read", "/a", zk.ErrConnectionClosed):                        true,
		explain("read", "/a", errors.New("unknown error: -5")):               false,
		explain("reconfigure", configPath, errors.New("unknown error: -14")): true,
		explain("reconfigure", configPath, zk.ErrBadArguments):               false,
	} {
		if got := isTransient(err); got != want {
			t.Errorf("isTransient(%v) = %t, want %t", err, got, want)
		}
	}
}
