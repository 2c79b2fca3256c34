package client_test

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/certs"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/raftnode"
)

// load writes, reads and watches until the stop function is called. The test fails if any call
// fails.
func (c *cluster) load(cl *client.Client) (stop func()) {
	var wg sync.WaitGroup
	var done atomic.Bool
	w, err := cl.Watch(c.t.Context(), client.WatchOptions{Snapshot: true})
	if err != nil {
		c.t.Fatal(err)
	}

	wg.Go(func() {
		for last := catalog.Revision(0); !done.Load(); {
			b, err := w.Next(c.t.Context())
			if err != nil {
				if !done.Load() {
					c.t.Errorf("watch: %v", err)
				}
				return
			}
			if b.Revision < last {
				c.t.Errorf("watch delivered revision %d after revision %d", b.Revision, last)
			}
			last = b.Revision
		}
	})

	for caller := range 4 {
		wg.Go(func() {
			for i := 0; !done.Load(); i++ {
				key := fmt.Sprintf("%d/%d", caller, i)
				if _, err := cl.Do(c.t.Context(), catalog.PutKV{Key: key, ExpectedVersion: catalog.Some[uint64](0)}); err != nil {
					c.t.Errorf("put: %v", err)
					return
				}
				if _, _, err := cl.KeyValue(c.t.Context(), key); err != nil {
					c.t.Errorf("get: %v", err)
					return
				}
				time.Sleep(250 * time.Millisecond)
			}
		})
	}

	return func() {
		done.Store(true)
		_ = w.Close() // the watch may have stopped already
		wg.Wait()
	}
}

// No call fails if node and client certificates are replaced under load, even while connections
// break.
func TestCluster_CertificatesReplaced(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newSecuredCluster(t)
		stop := c.load(c.client(client.WithCertsDir(filepath.Join(c.ca.Dir, "alice"))))
		for range 2 { // run for longer than the lifetime of the first certificates
			time.Sleep(40 * time.Second)
			c.certify()
			time.Sleep(10 * time.Second) // nodes check for new certificates every five seconds
			for _, id := range c.IDs() {
				c.net.Reset("client", id)
				for _, other := range c.IDs() {
					c.net.Reset(id, other)
				}
			}
		}

		time.Sleep(time.Second)
		stop()
	})
}

// No call fails if the token file is updated under load and the old token then expires.
func TestCluster_TokenReplaced(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newSecuredCluster(t)
		c.ca.ValidFor = time.Hour // only the token must expire
		c.certify()
		time.Sleep(10 * time.Second) // nodes check for new certificates every five seconds

		alice := c.client(client.WithCertsDir(filepath.Join(c.ca.Dir, "alice")))
		file := filepath.Join(t.TempDir(), "token")
		do := func(cmd catalog.Command) {
			t.Helper()
			if _, err := alice.Do(t.Context(), cmd); err != nil {
				t.Fatal(err)
			}
		}

		exchange := func() (hash []byte) {
			text, hash := api.NewToken("etl")
			do(catalog.AddToken{Principal: "etl", Hash: hash, TTL: 60_000})
			if err := os.WriteFile(file, []byte(text+"\n"), 0o600); err != nil {
				t.Fatal(err)
			}
			return hash
		}

		do(catalog.Grant{
			Principal: "alice", Permission: catalog.Permission{Role: catalog.Operator, Database: catalog.AllDatabases},
		})

		do(catalog.Grant{
			Principal: "etl", Permission: catalog.Permission{Role: catalog.Admin, Database: catalog.AllDatabases},
		})

		exchange()
		stop := c.load(c.client(client.WithCertFiles(certs.Files{CA: filepath.Join(c.ca.Dir, certs.CAFile)}),
			client.WithTokenFile(file)))
		time.Sleep(45 * time.Second)
		exchange()
		time.Sleep(time.Minute - time.Second)
		stop()
	})
}

// A cache and a waiting lock depend on the permission for keys, and on no other.
func TestCache_Permissions(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newSecuredCluster(t)
		alice := c.client(client.WithCertsDir(filepath.Join(c.ca.Dir, "alice")))
		do := func(cmd catalog.Command) {
			t.Helper()
			if _, err := alice.Do(t.Context(), cmd); err != nil {
				t.Fatal(err)
			}
		}

		keys := catalog.Permission{Role: catalog.Writer, Database: catalog.AllDatabases}
		shop := catalog.Permission{Role: catalog.Admin, Database: "shop"}
		token, hash := api.NewToken("bob")
		do(catalog.Grant{
			Principal: "alice", Permission: catalog.Permission{Role: catalog.Operator, Database: catalog.AllDatabases},
		})

		do(catalog.CreateDatabase{Name: "shop"})
		do(catalog.Grant{Principal: "bob", Permission: shop})
		do(catalog.AddToken{Principal: "bob", Hash: hash, TTL: 3_600_000})
		bob := c.client(client.WithCertFiles(certs.Files{CA: filepath.Join(c.ca.Dir, certs.CAFile)}), client.WithToken(token))
		for _, prefix := range []string{"", "k"} {
			if _, err := bob.OpenCache(t.Context(), prefix); !errors.Is(err, catalog.ErrAuthorization) {
				t.Errorf("OpenCache(%q) = %v, want AUTHORIZATION", prefix, err)
			}
		}

		do(catalog.Grant{Principal: "bob", Permission: keys})
		caches := []*client.Cache{openCache(t, bob, ""), openCache(t, bob, "k")}
		held := lock(t, openSession(t, alice, 10*time.Second), "a")
		waiter := openSession(t, bob, 10*time.Second)
		acquired := make(chan error, 1)
		go func() { _, err := waiter.Lock(t.Context(), "a"); acquired <- err }()
		time.Sleep(time.Second)
		do(catalog.Revoke{Principal: "bob", Permission: catalog.Some(shop)})
		do(catalog.PutKV{Key: "k", Value: []byte("v")})
		time.Sleep(10 * time.Second)
		for _, cache := range caches {
			if v, err := cache.Get("k"); string(v) != "v" {
				t.Errorf("Get() after an unrelated revocation = %q, %v; want v", v, err)
			}
		}

		if err := errors.Join(held.Unlock(t.Context()), <-acquired); err != nil {
			t.Errorf("handing over the lock after an unrelated revocation: %v", err)
		}

		do(catalog.Grant{Principal: "bob", Permission: shop}) // so that the token stays valid
		do(catalog.Revoke{Principal: "bob", Permission: catalog.Some(keys)})
		time.Sleep(10 * time.Second)
		for _, cache := range caches {
			if _, err := cache.Get("k"); !errors.Is(err, catalog.ErrAuthorization) {
				t.Errorf("Get() after the revocation = %v, want AUTHORIZATION", err)
			}
		}
	})
}

// If the caller's token expires while a command or restore is executing, the error must not imply
// that nothing changed.
func TestCluster_TokenExpiresDuringWrite(t *testing.T) {
	testkit.Slow(t)
	for _, restore := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			c := newSecuredCluster(t)
			alice := c.client(client.WithCertsDir(filepath.Join(c.ca.Dir, "alice")))
			do := func(cmd catalog.Command) {
				t.Helper()
				if _, err := alice.Do(t.Context(), cmd); err != nil {
					t.Fatal(err)
				}
			}

			for _, who := range []string{"alice", "ops"} {
				do(catalog.Grant{
					Principal: who, Permission: catalog.Permission{Role: catalog.Operator, Database: catalog.AllDatabases},
				})
			}

			var snapshot bytes.Buffer
			if _, err := c.node("n1").Snapshot(t.Context(), raftnode.Linearizable, &snapshot); err != nil {
				t.Fatal(err)
			}

			text, hash := api.NewToken("ops")
			do(catalog.AddToken{Principal: "ops", Hash: hash, TTL: 10_000})
			ends := time.Now().Add(10 * time.Second)
			ops := c.client(client.WithCertFiles(certs.Files{CA: filepath.Join(c.ca.Dir, certs.CAFile)}), client.WithToken(text))
			if _, _, err := ops.Databases(t.Context()); err != nil {
				t.Fatal(err)
			}

			for _, a := range c.IDs() {
				for _, b := range c.IDs() {
					if a != b {
						c.net.Delay(a, b, 60*time.Millisecond)
					}
				}
			}

			lead := 200 * time.Millisecond // includes the time to register the client
			if restore {
				lead /= 2
			}

			time.Sleep(time.Until(ends) - lead)
			before := c.node("n1").State().Incarnation()
			var err error
			if restore {
				for leader := false; !leader; leader = !errors.Is(err, catalog.ErrNotLeader) {
					s, e := pb.NewClusterClient(ops).SnapshotRestore(t.Context())
					if e != nil {
						t.Fatal(e)
					}
					_ = s.Send(&pb.SnapshotRestoreRequest{Data: snapshot.Bytes(), Last: true})
					_, err = s.CloseAndRecv()
				}
			} else {
				_, err = ops.Do(t.Context(), catalog.PutKV{Key: "k"})
			}

			time.Sleep(5 * time.Second)
			st := c.node("n1").State()
			_, written := st.KeyValue("k")
			if changed := written ||
				st.Incarnation() != before; changed && err != nil && !errors.Is(err, catalog.ErrOutcomeUnknown) {
				t.Errorf("restore=%v: the call was executed, but returned %v", restore, err)
			}
		})
	}
}
