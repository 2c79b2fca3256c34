package machines

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/admin"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/stavetest"
)

// expectProbe checks the status of a probe of n1, and a part of its body.
func (c *cluster) expectProbe(path string, status int, text string) {
	c.t.Helper()
	w := httptest.NewRecorder()
	c.Server("n1").Handler().ServeHTTP(w, httptest.NewRequest(http.MethodGet, "http://127.0.0.1"+path, nil))
	if w.Code != status || !strings.Contains(w.Body.String(), text) {
		c.t.Errorf("%s returned %d %q, want %d %q", path, w.Code, w.Body, status, text)
	}
}

func (c *cluster) awaitNode(id string) *stave.Server {
	c.t.Helper()
	c.eventually(id+" has started", func() bool { return c.Server(id) != nil })
	return c.Server(id)
}

func (c *cluster) awaitStop(m admin.Machine) admin.StopVerdict {
	c.t.Helper()
	verdict, err := admin.New(c.Client()).AwaitStop(c.within(time.Minute), m)
	c.check(err)
	return verdict
}

// expectRefusal checks that a machine may not be stopped for some time.
func (c *cluster) expectRefusal(m admin.Machine, reason string) {
	c.t.Helper()
	_, err := admin.New(c.Client()).AwaitStop(c.within(2*ttl), m)
	expectError(c.t, err, reason)
}

func (c *cluster) createPlainTable(path string, factor int32) {
	c.t.Helper()
	c.check(c.Client().CreateTable(c.t.Context(), path, client.TableSpec{
		Columns: []catalog.NewColumn{{Name: "key", Type: "STRING"}}, Buckets: 3, ReplicationFactor: factor,
	}))
}

// The upgrade runbook waited for /readyz, which passes while all replicas are behind, so the next stop blocked writes.
func TestStop_WaitsForReplicasOfRestartedMachine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startUnpartitioned(t)
		c.restartBehind(128, 500e3)
		c.check(c.awaitNode("n3").Ready(c.within(time.Minute)))

		const reason = "4 buckets would have too few in-sync replicas"
		c.expectRefusal(machine(2), reason)
		c.expectProbe("/readyz", http.StatusOK, "ok")
		c.expectProbe("/stopz", http.StatusServiceUnavailable, "too few in-sync replicas")
		c.expectProbe("/stopz?node_id=n2", http.StatusServiceUnavailable, "without tablet server 2")
		c.expectProbe("/stopz?node_id=n3&server_id=3", http.StatusOK, "ok")

		c.awaitStop(admin.Machine{})
		c.expectProbe("/stopz", http.StatusOK, "ok")
		c.Stop("n2")
		if n := c.counts(); n.GetBelowMinIsrBuckets()+n.GetLeaderlessBuckets() > 0 {
			t.Errorf("after the stop, the counts are %v", n)
		}
		c.check(c.put(c.within(time.Minute), 8))
	})
}

func TestStop_UnknownIDs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3)
		for _, m := range []admin.Machine{{Node: "n7"}, {Node: "n1", Server: machine(7).Server}} {
			if _, err := admin.New(c.Client()).AwaitStop(c.within(time.Minute), m); !errors.Is(err, catalog.ErrInvalidArgument) {
				t.Errorf("AwaitStop(%+v) = %v, want an invalid argument", m, err)
			}
		}
		for _, query := range []string{"node_id=n7", "server=1", "server_id=one", "server_id=1&server_id=2"} {
			c.expectProbe("/stopz?"+query, http.StatusBadRequest, "")
		}
	})
}

// A crashed server stays in the ISRs of idle buckets until its lease expires.
func TestStop_AfterCrash(t *testing.T) {
	testkit.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		c := startUnpartitioned(t)
		c.awaitStop(admin.Machine{})

		const crashed = "n3"
		other := admin.Machine{Server: machine(1).Server}
		c.Crash(crashed)
		c.expectProbe("/stopz", http.StatusServiceUnavailable, "")
		time.Sleep(ttl * 3 / 4)
		c.expectRefusal(other, "too few in-sync replicas")

		c.Restart(crashed)
		c.awaitStop(other)
	})
}

// A node that responds to another follower has not necessarily caught up.
func TestStop_VoterIsBehind(t *testing.T) {
	testkit.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		c := &cluster{t: t, Cluster: stavetest.NewCluster(t, 3)}
		leader := c.Leader()
		cut := c.Followers()[0]
		third := c.Followers()[1]
		c.Cut(leader, cut)
		time.Sleep(10 * time.Second)

		_, err := admin.New(c.Server(third).Client()).AwaitStop(c.within(5*time.Second), admin.Machine{})
		expectError(t, err, cut+" has not caught up")

		c.Heal()
		c.awaitStop(admin.Machine{})
	})
}

func TestStop_BucketsThatNeedEveryReplica(t *testing.T) {
	testkit.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		c := startUnpartitioned(t)
		c.createPlainTable("kv.single", 1)
		c.createPlainTable("kv.pairs", 2)

		for i, id := range c.IDs() {
			warnings := c.awaitStop(machine(i + 1)).Warnings
			if len(warnings) != 1 || !strings.Contains(warnings[0], "3 buckets cannot be written") {
				t.Errorf("the warnings for %s are %q", id, warnings)
			}
			c.Stop(id)
			c.Restart(id)
		}
	})
}

// Nothing replicates the buckets of a dropped table, so their ISRs never grow.
func TestStop_IgnoresDroppedTable(t *testing.T) {
	testkit.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		c := startUnpartitioned(t)
		first := admin.Machine{Server: machine(1).Server}
		c.Stop("n3")
		c.expectRefusal(first, "too few in-sync replicas")

		_, err := c.Client().Do(t.Context(), catalog.DropTable{Table: table})
		c.check(err)
		c.awaitStop(first)
	})
}

// A supervisor starts each machine once the previous one is ready. Readiness must not wait for the replicas.
func TestStop_ColdStartInOrder(t *testing.T) {
	testkit.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		c := startUnpartitioned(t)
		c.check(c.put(c.within(time.Minute), 8))
		for _, id := range c.IDs() {
			c.Crash(id)
		}

		for _, id := range c.IDs() {
			c.Restart(id)
			c.check(c.awaitNode(id).ReadyExceptPeers(c.within(time.Minute)))
			if id != "n3" {
				c.expectProbe("/stopz", http.StatusServiceUnavailable, "")
			}
		}
		c.awaitStop(admin.Machine{})
	})
}
