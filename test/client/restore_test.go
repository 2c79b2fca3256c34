package client_test

import (
	"bytes"
	"context"
	"errors"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/raftnode"
)

// backup returns a snapshot of the cluster.
func (c *cluster) backup() []byte {
	c.t.Helper()
	var b bytes.Buffer
	if _, err := c.node("n1").Snapshot(c.t.Context(), raftnode.Linearizable, &b); err != nil {
		c.t.Fatal(err)
	}
	return b.Bytes()
}

// restoreBackup restores a snapshot as soon as there is a leader.
func (c *cluster) restoreBackup(backup []byte) {
	c.t.Helper()
	leader := c.node(c.Leader())
	var opts []raftnode.RestoreOption
	if c.Configs[c.Leader()].AwaitRestore {
		opts = append(opts, raftnode.AsReplacement())
	}
	if _, err := leader.Restore(c.t.Context(), bytes.NewReader(backup), opts...); err != nil {
		c.t.Fatal(err)
	}
}

// restartAll crashes and restarts all nodes. If keepData is false, the nodes lose their data and
// await a restore at the same addresses.
func (c *cluster) restartAll(keepData bool) {
	for i, id := range c.IDs() {
		c.Crash(id)
		if !keepData {
			cfg := c.Configs[id]
			cfg.AwaitRestore = true
			c.Configs[id] = cfg
			if err := os.RemoveAll(c.dirs[i]); err != nil {
				c.t.Fatal(err)
			}
		}
	}
	for _, id := range c.IDs() {
		c.Restart(id)
	}
	c.WaitReady()
}

func registerTablet(t *testing.T, c *client.Client) catalog.Lease {
	t.Helper()
	for {
		r, err := c.Do(t.Context(), syscmd.RegisterServer{ID: 1, DirectoryID: "d", Listeners: []string{"h:1"}, TTL: 10_000})
		if left, ok := catalog.GraceRemaining(err); ok {
			time.Sleep(left)
			continue
		}
		if err != nil {
			t.Fatal(err)
		}
		incarnation := r.ServerIncarnation
		return catalog.Lease{ID: 1, Incarnation: incarnation}
	}
}

// A lock or lease stays exclusive across a restore, even if its holder is not in the snapshot and
// does not learn of the restore.
func TestRestore_WaitsForHolders(t *testing.T) {
	t.Parallel()
	for name, restore := range map[string]func(*cluster, []byte){
		"twice, then restart": func(c *cluster, b []byte) { c.restoreBackup(b); c.restoreBackup(b); c.restartAll(true) },
		"new cluster":         func(c *cluster, b []byte) { c.restartAll(false); c.restoreBackup(b) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				c := newCluster(t)
				old := c.on("old")
				holder := openSession(t, old, 15*time.Second)
				backup := c.backup()
				first := lock(t, holder, "job")
				leaseExpiry := time.Now().Add(10 * time.Second)
				oldLease := registerTablet(t, old)
				c.partitionHost("old", true)
				restore(c, backup)

				cl := c.client()
				s := openSession(t, cl, time.Minute)
				ctx, cancel := context.WithTimeout(t.Context(), time.Second)
				defer cancel()

				if _, err := cl.Election("e").Campaign(ctx, s, nil); !errors.Is(err, catalog.ErrGracePeriod) ||
					!errors.Is(err, context.DeadlineExceeded) {
					t.Errorf("Campaign() with a deadline: error = %v, want both ErrGracePeriod and DeadlineExceeded", err)
				}

				lease := registerTablet(t, cl)
				if left := time.Until(leaseExpiry); left > 0 || lease.Incarnation <= oldLease.Incarnation {
					t.Errorf("lease %v was granted while lease %v is still valid for %s", lease, oldLease, left)
				}

				second := lock(t, s, "job")
				if first.Context().Err() == nil {
					t.Error("the lock was granted while the context of its previous holder was not canceled")
				}
				if left := time.Until(holder.SafeUntil()); left > 0 || second.Token() <= first.Token() {
					t.Errorf("token %d was granted while token %d is still valid for %s", second.Token(), first.Token(), left)
				}
				if l, err := cl.Election("e").Leader(t.Context()); err != nil || l.Token != 0 {
					t.Errorf("after the canceled campaign, Leader() = %+v, %v; want no leader", l, err)
				}
			})
		})
	}
}

// A new cluster rejects the comparisons, sessions and leases of the cluster that it replaced, even if
// both clusters ran the same commands.
func TestFollowRestore_RejectsOldHandles(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		acquire := func(cl *client.Client) (*client.Session, client.Lock, catalog.Lease) {
			time.Sleep(3 * time.Second) // wait until all members have advertised their addresses
			s := openSession(t, cl, time.Hour)
			return s, lock(t, s, "job"), registerTablet(t, cl)
		}

		old := c.client(client.WithFollowRestore())
		empty := c.backup()
		oldSession, oldLock, oldLease := acquire(old)
		c.restartAll(false)
		c.restoreBackup(empty)
		cl := c.client()
		_, newLock, _ := acquire(cl)

		if _, err := old.Do(t.Context(), catalog.Txn{Compares: []catalog.Compare{oldLock.IfHeld()}}); !errors.Is(err,
			catalog.ErrVersionConflict) {
			t.Errorf("write with the old comparison: error = %v, want VERSION_CONFLICT", err)
		}
		if err := c.node("n1").RenewClient(t.Context(), oldSession.ID()); !errors.Is(err, catalog.ErrSessionExpired) {
			t.Errorf("renewing the old session: error = %v, want SESSION_EXPIRED", err)
		}
		if lost, err := c.node("n1").KeepAlive(t.Context(), []catalog.Lease{oldLease}); err != nil || len(lost) != 1 {
			t.Errorf("renewing the old lease: lost = %v, error = %v; want the lease to be lost", lost, err)
		}

		if err := oldLock.Unlock(t.Context()); !errors.Is(err, client.ErrLockLost) {
			t.Errorf("Unlock() of the old lock: error = %v, want ErrLockLost", err)
		}
		if err := oldSession.Close(); err != nil {
			t.Error(err)
		}
		if _, err := cl.Do(t.Context(), catalog.Txn{Compares: []catalog.Compare{newLock.IfHeld()}}); err != nil {
			t.Errorf("write with the new comparison failed after the old session was closed: %v", err)
		}
	})
}
