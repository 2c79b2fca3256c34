package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/admin"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/routing"
)

func TestPartitionsAndCrashes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t)
		rows := c.startRows(5 * testTTL)

		c.Isolate(c.Leader())
		time.Sleep(4 * testTTL)
		c.Heal()
		c.awaitHealthy()

		c.Partition([]string{"n1"}, []string{"n2"}) // both still reach n3
		time.Sleep(4 * testTTL)
		c.Heal()
		c.awaitHealthy()

		c.Crash("n3")
		time.Sleep(4 * testTTL)
		c.Restart("n3")
		c.awaitHealthy()

		rows.Check()
	})
}

// A deployment tool stops each process as soon as it agrees.
func TestRollingRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t)
		rows := c.startRows(2 * testTTL)
		settings := c.credentials("admin").Client()
		canStop := func(id string) bool {
			status, _ := c.call(settings, http.MethodGet, id, "/can-stop", "")
			return status == http.StatusNoContent
		}

		ids := c.IDs()
		for i, id := range ids {
			for ctx := c.context(); !canStop(id); time.Sleep(time.Second) {
				c.check(ctx.Err())
			}
			c.Stop(id)
			if next := ids[(i+1)%len(ids)]; canStop(next) {
				t.Errorf("%s may be stopped while %s is down", next, id)
			}
			time.Sleep(testTTL)
			c.Restart(id)
		}
		rows.Check()
	})
}

func machineOf(number int) admin.Machine {
	id := fmt.Sprint("n", number)
	return admin.Machine{Node: id, RaftAddr: id + ":7601", Server: catalog.Some(catalog.ServerID(number))}
}

// replaceDisk gives a machine an empty disk. Its node only starts again once the old one has been removed.
func (c *cluster) replaceDisk(number int) {
	m := machineOf(number)
	c.Wipe(m.Node)

	ctx := c.context()
	a := admin.New(c.operator())
	replaced := make(chan error, 1)
	go func() { replaced <- a.ReplaceMachine(ctx, m, m) }()

	for len(must(a.Members(ctx))) == len(c.IDs()) {
		time.Sleep(time.Second)
	}
	c.Restart(m.Node)
	c.check(<-replaced)
}

func TestReplaceMachine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t)
		rows := c.startRows(5 * testTTL)
		a := admin.New(c.operator())
		time.Sleep(5 * time.Second)

		c.replaceDisk(2)

		c.Wipe("n3")
		c.AddHost("n4", c.program)
		c.check(a.ReplaceMachine(c.context(), machineOf(3), machineOf(4)))
		c.awaitHealthy()

		c.Wipe("n1") // the last machine that had the first rows
		time.Sleep(2 * testTTL)
		rows.Check()
	})
}

func TestRecoverFromTwoLostMachines(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t)
		rows := c.startRows(0)
		time.Sleep(5 * time.Second)

		c.Wipe("n2")
		c.Wipe("n3")
		c.Stop("n1")

		var snapshot bytes.Buffer
		nodeDir := filepath.Join(c.Dir("n1"), "node")
		c.check(stave.BackupDirectory(c.context(), nodeDir, &snapshot))
		saved := must(admin.ReadSource("n1", bytes.NewReader(snapshot.Bytes())))
		c.check(os.Rename(nodeDir, nodeDir+".old"))

		c.lostGroup.Store(&saved.GroupID)
		for _, id := range c.IDs() {
			c.Restart(id)
		}
		asNode := c.Client(client.WithCertsDir(filepath.Join(c.certsDir, "n1")))
		result, err := admin.New(asNode).Recover(c.context(), admin.Recovery{
			Sources: []admin.Source{saved}, Lost: []catalog.ServerID{2, 3}, AccessConfirmed: true,
		})
		c.check(err)
		if result.Elected == 0 || result.Emptied > 0 {
			t.Errorf("the result is %+v, want only elected buckets", result)
		}

		c.awaitHealthy()
		rows.Check()
	})
}

// A flipped bit costs one replica, which is rebuilt, whether the server is running or not.
func TestFlippedBit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t)
		admin := c.credentials("admin").Client()
		value := func(i int) string { return fmt.Sprintf("the value of row %03d", i) }
		const count = 100
		for i := range count {
			if status, text := c.call(admin, "PUT", "n1", fmt.Sprint("/rows/p/", i), value(i)); status != http.StatusOK {
				t.Fatalf("PUT returned %d %s", status, text)
			}
		}
		time.Sleep(2 * trimInterval)

		flip := func(host string) {
			for _, path := range must(filepath.Glob(filepath.Join(c.Dir(host), "tablet", "bucket_*"))) {
				data := bytes.ReplaceAll(must(os.ReadFile(path)), []byte("of row 00"), []byte("nf row 00"))
				file := must(os.OpenFile(path, os.O_WRONLY, 0))
				must(file.Write(data))
				c.check(file.Close())
			}
		}
		readAll := func() {
			for i := range count {
				if status, text := c.call(admin, "GET", "n3", fmt.Sprint("/rows/p/", i), ""); text != value(i) {
					t.Fatalf("GET of row %d returned %d %s", i, status, text)
				}
			}
			c.awaitHealthy()
		}

		flip("n1")
		readAll()
		c.Stop("n2")
		flip("n2")
		c.Restart("n2")
		readAll()

		c.replaceDisk(3)
		readAll()
	})
}

func TestAuthentication(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t)
		admin := c.credentials("admin").Client()
		if status, text := c.call(admin, "GET", "n1", "/metrics", ""); status != http.StatusOK ||
			!strings.Contains(text, "kvstore_led_buckets") || !strings.Contains(text, "stave_raft_term") {
			t.Errorf("the metrics are %d %s", status, text)
		}

		c.awaitHealthy()
		for name, maySee := range map[string]bool{"admin": true, "n4": false} {
			_, text := c.call(c.credentials(name).Client(), "GET", "n1", "/metrics", "")
			if !strings.Contains(text, "kvstore_led_buckets") || strings.Contains(text, `database="kv"`) != maySee {
				t.Errorf("the metrics for %s are %s; want the database: %t", name, text, maySee)
			}
		}

		anonymous := admin.Clone()
		anonymous.Certificates = nil
		anonymous.GetClientCertificate = nil
		if status, _ := c.call(anonymous, "PUT", "n1", "/rows/p/k", "v"); status != 0 {
			t.Errorf("a caller without a certificate got status %d", status)
		}

		for _, name := range []string{"admin", "n4"} { // n4 is not a member
			for _, path := range []string{"/peer/put", "/peer/get", "/peer/rows", "/peer/fetch"} {
				if status, text := c.call(c.credentials(name).Client(), "POST", "n1", path, "{}"); status != http.StatusForbidden {
					t.Errorf("%s as %s returned %d %s", path, name, status, text)
				}
			}
		}
	})
}

// A certificate whose permissions were revoked could still read, write and delete rows.
func TestAuthorization(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t)
		c.awaitHealthy()
		want := func(name string, read, write int) {
			t.Helper()
			for _, host := range c.IDs() {
				for _, r := range []struct {
					method, path, body string
					status             int
				}{
					{"GET", "/rows/p/kept", "", read},
					{"PUT", "/rows/p/k", "v", write},
					{"POST", "/rows", `[{"partition": "p", "key": "k"}]`, write},
					{"DELETE", "/rows/p/k", "", write},
				} {
					if status, text := c.call(c.credentials(name).Client(), r.method, host, r.path, r.body); status != r.status {
						t.Errorf("%s %s as %s on %s returned %d %s, want %d", r.method, r.path, name, host, status, text, r.status)
					}
				}
			}
		}
		grant := func(role catalog.Role, database string) {
			permission := catalog.Permission{Role: role, Database: database}
			must(c.operator().Do(c.context(), catalog.Grant{Principal: "app", Permission: permission}))
		}

		c.call(c.credentials("admin").Client(), "PUT", "n1", "/rows/p/kept", "v")
		want("n4", http.StatusForbidden, http.StatusForbidden) // not a member
		grant(catalog.Admin, "other")
		want("app", http.StatusForbidden, http.StatusForbidden)
		grant(catalog.Reader, database)
		want("app", http.StatusOK, http.StatusForbidden)
		grant(catalog.Writer, database)
		want("app", http.StatusOK, http.StatusOK)

		must(c.operator().Do(c.context(), catalog.Revoke{Principal: "app"}))
		want("app", http.StatusForbidden, http.StatusForbidden)
	})
}

// A batch spans several partitions and leaders, one of which has crashed. An invalid row fails alone.
func TestPutMany(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t)
		c.awaitHealthy()
		settings := c.credentials("admin").Client()

		for _, version := range []string{"before the crash", "after the crash"} {
			writes := []write{{Partition: "not a name", Key: "k"}}
			for i := range 40 {
				w := write{Partition: fmt.Sprint("day", i%2), Key: fmt.Sprint("k", i)}
				writes = append(writes, w, write{Partition: w.Partition, Key: w.Key, Value: []byte(version)})
			}

			_, body := c.call(settings, http.MethodPost, "n1", "/rows", string(must(json.Marshal(writes))))
			var outcomes []string
			if err := json.Unmarshal([]byte(body), &outcomes); err != nil || len(outcomes) != len(writes) {
				t.Fatalf("%s: response = %q, want one outcome per row", version, body)
			}
			if outcomes[0] == "" {
				t.Errorf("%s: the invalid row was accepted", version)
			}

			for i, w := range writes[1:] {
				_, value := c.call(settings, http.MethodGet, "n2", "/rows/"+w.Partition+"/"+w.Key, "")
				if outcome := outcomes[1+i]; outcome != "" || value != version {
					t.Fatalf("row %s has the outcome %q and the value %q, want %q", w.Key, outcome, value, version)
				}
			}
			c.Crash("n3")
			time.Sleep(time.Second)
		}
	})
}

// A client with the right bucket count and another hash passes the route check. No other client would find its rows.
func TestWrongHash(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t)
		c.awaitHealthy()
		settings := c.credentials("admin").Client()
		if status, text := c.call(settings, http.MethodPut, "n1", "/rows/p/first", "v"); status != http.StatusOK {
			t.Fatalf("PUT returned %d %s", status, text)
		}

		router := must(c.operator().OpenRouter(c.context(), table))
		peers := c.transport("n1")
		defer peers.Close()

		// send calls the leader of the bucket that another key leads to, as a wrong hash would.
		send := func(hashedKey string, call func(context.Context, routing.Route) error) error {
			attempts := 0
			err := router.Do(c.context(), columnsOf("p", hashedKey), func(ctx context.Context, route routing.Route) error {
				attempts++
				return call(ctx, route)
			})
			if attempts != 1 {
				t.Errorf("the router made %d attempts, want 1", attempts)
			}
			return err
		}

		rejected := 0
		for i := range 40 {
			key := fmt.Sprint("k", i)
			putErr := send("salt"+key, func(ctx context.Context, route routing.Route) error {
				request := []bucketWrite{{Route: route.Request(), Rows: [][]byte{write{Key: key, Value: []byte("v")}.encode()}}}
				outcomes := must(putCall.Do(ctx, peers, route.Addr(), request))
				if outcomes[0] != "" {
					return routing.ParseError(outcomes[0])
				}
				return nil
			})
			getErr := send("salt"+key, func(ctx context.Context, route routing.Route) error {
				request := getRequest{Route: route.Request(), Key: []byte(key)}
				_, err := getCall.Do(ctx, peers, route.Addr(), request)
				return err
			})

			status, _ := c.call(settings, http.MethodGet, "n2", "/rows/p/"+key, "")
			if status == http.StatusOK {
				c.check(errors.Join(putErr, getErr))
				continue
			}

			rejected++
			for _, err := range []error{putErr, getErr} {
				if !errors.Is(err, catalog.ErrInvalidArgument) || !strings.Contains(err.Error(), "another hash") {
					t.Fatalf("other clients do not find row %s, and its call returned %v", key, err)
				}
			}
		}
		if rejected == 0 {
			t.Error("no row was misrouted")
		}

		// The rejected rows would have blocked this.
		cmd := catalog.ReshardTable{Table: table, Partition: catalog.PartitionSpec{{Key: "part", Value: "p"}}, Buckets: 3}
		c.check(c.operator().Reshard(c.context(), cmd, nil))
	})
}
