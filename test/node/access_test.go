package node

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/admin"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/certs"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/testing/memnet"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/raftnode"
)

// securedNode is a one-node cluster with TLS that a test restarts with other configurations.
type securedNode struct {
	*stave.Server
	t        *testing.T
	network  *memnet.Network
	cfg      stave.Config
	ann, eve *certs.Credentials
}

func newSecuredNode(t *testing.T) *securedNode {
	node, user := newCA(t)
	return &securedNode{
		t: t, network: memnet.New(), ann: user("ann"), eve: user("eve"),
		cfg: stave.Config{Dir: t.TempDir(), APIAddr: "n1:1", TLS: node("n1")},
	}
}

func (n *securedNode) restart(operators ...string) {
	if n.Server != nil {
		testkit.NoError(n.t, n.Close())
	}
	n.cfg.InitialOperators = operators
	n.Server = startIn(onHost(n.t, n.network, "n1"), n.t, n.cfg)
}

func (n *securedNode) connect(caller *certs.Credentials) *client.Client {
	return testkit.Must(client.New([]string{n.APIAddr()},
		client.WithDialer(n.network.Host("client").Dial), client.WithCertFiles(caller.Files())))(n.t)
}

func (n *securedNode) doAs(caller *certs.Credentials, cmd catalog.Command) error {
	c := n.connect(caller)
	defer c.Close()

	_, err := c.Do(n.t.Context(), cmd)
	return err
}

func makeOperator(name string) catalog.Grant {
	operator := catalog.Permission{Role: catalog.Operator, Database: catalog.AllDatabases}
	return catalog.Grant{Principal: name, Permission: operator}
}

func wantIssue(t *testing.T, s *stave.Server, code string, want bool) {
	t.Helper()
	issues := s.Node().Status().Health
	got := slices.ContainsFunc(issues, func(i raftnode.HealthIssue) bool { return i.Code == code })
	if got != want {
		t.Errorf("health issues = %v, want %s: %t", issues, code, want)
	}
}

func TestInitialOperators_StaleSettingGrantsNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newSecuredNode(t)
		n.restart("ann", "eve")
		testkit.NoError(t, n.doAs(n.ann, catalog.Revoke{Principal: "eve"}))

		n.restart("ann", "eve")
		wantError(t, n.doAs(n.eve, makeOperator("eve")), "permission denied")
		wantIssue(t, n.Server, "CONFIG", false)
	})
}

func TestInitialOperators_ClusterWithoutAnyIsClosed(t *testing.T) {
	for name, createdWithTLS := range map[string]bool{"forgotten": true, "TLS enabled later": false} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := newSecuredNode(t)
				nodeCert := n.cfg.TLS
				if !createdWithTLS {
					n.cfg.TLS = nil
				}
				n.restart()

				n.cfg.TLS = nodeCert
				n.restart("ann")
				wantError(t, n.doAs(n.eve, makeOperator("eve")), "no operator", "node's certificate")
				wantIssue(t, n.Server, "CONFIG", true)

				testkit.NoError(t, n.doAs(nodeCert, makeOperator("ann")))
				testkit.NoError(t, n.doAs(n.ann, catalog.CreateDatabase{Name: "shop"}))
				wantIssue(t, n.Server, "CONFIG", false)
			})
		})
	}
}

func TestInitialOperators_AreValidated(t *testing.T) {
	err := stave.Config{Dir: "data", InitialOperators: []string{""}}.Validate()
	wantError(t, err, "set Config.TLS", "principal is empty")
}

func TestStart_SecuredDirectoryRequiresTLS(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newSecuredNode(t)
		wantRejected := func() {
			t.Helper()
			testkit.NoError(t, n.Close())
			_, err := stave.Start(t.Context(), stave.Config{Dir: n.cfg.Dir, Insecure: true})
			wantError(t, err, "set Config.TLS", "tls-required")
		}

		n.restart("ann")
		wantRejected()

		testkit.NoError(t, os.Remove(filepath.Join(n.cfg.Dir, "tls-required")))
		plain := start(t, stave.Config{Dir: n.cfg.Dir})
		testkit.NoError(t, plain.Close())

		n.restart()
		testkit.NoError(t, n.doAs(n.ann, catalog.CreateDatabase{Name: "shop"}))
		time.Sleep(time.Second)
		wantRejected()
	})
}

func wantProposal(t *testing.T, err error, grant string) {
	t.Helper()
	if !errors.Is(err, catalog.ErrAuthorization) || !strings.Contains(err.Error(), "'stave access grant "+grant+"'") {
		t.Errorf("error = %v, want a denial that proposes to grant %s", err, grant)
	}
}

// Locks, elections and caches need only the prefixes of their keys, and stop when those are revoked.
func TestKeyGrants_Recipes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const ttl = 10 * time.Second
		ctx := t.Context()
		n := newSecuredNode(t)
		n.restart("ann")
		eve := n.connect(n.eve)
		defer eve.Close()

		_, err := eve.Put(ctx, "config/a", nil)
		wantProposal(t, err, "eve writer --prefix config/a")

		lockKeys := catalog.KeyPermission(catalog.Writer, "lock/x/")
		configKeys := catalog.KeyPermission(catalog.Reader, "config/")
		for _, r := range []catalog.Permission{lockKeys, configKeys, catalog.KeyPermission(catalog.Writer, "election/e/")} {
			testkit.NoError(t, n.doAs(n.ann, catalog.Grant{Principal: "eve", Permission: r}))
		}

		cache := testkit.Must(eve.OpenCache(ctx, "config/"))(t)
		testkit.NoError(t, cache.Wait(ctx, testkit.Must(n.Client().Put(ctx, "config/a", nil))(t)))
		_, err = eve.OpenCache(ctx, "config")
		wantProposal(t, err, "eve reader --prefix config")

		candidate := testkit.Must(eve.OpenSession(ctx, ttl))(t)
		leadership := testkit.Must(eve.Election("e").Campaign(ctx, candidate, nil))(t)
		testkit.Must(eve.Election("e").Leader(ctx))(t)

		// Eve waits for the lock, and so has to watch its holder.
		other := testkit.Must(n.Client().OpenSession(ctx, ttl))(t)
		first := testkit.Must(other.Lock(ctx, "x"))(t)
		time.AfterFunc(time.Second, func() { testkit.NoError(t, first.Unlock(ctx)) })
		lock := testkit.Must(testkit.Must(eve.OpenSession(ctx, ttl))(t).Lock(ctx, "x"))(t)

		for _, r := range []catalog.Permission{lockKeys, configKeys} {
			testkit.NoError(t, n.doAs(n.ann, catalog.Revoke{Principal: "eve", Permission: catalog.Some(r)}))
		}
		waiting, cancel := context.WithTimeout(ctx, 2*ttl)
		defer cancel()
		testkit.Must(other.Lock(waiting, "x"))(t)

		_, cacheErr := cache.Get("config/a")
		for _, err := range []error{context.Cause(lock.Context()), cacheErr} {
			if !errors.Is(err, catalog.ErrAuthorization) {
				t.Errorf("the error after the revocation is %v, want ErrAuthorization", err)
			}
		}
		testkit.NoError(t, leadership.Resign(ctx))
	})
}

func TestKeyGrants_SurviveRestore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		source := newSecuredNode(t)
		source.restart("ann")
		want := []catalog.Permission{catalog.KeyPermission(catalog.Reader, ""), catalog.KeyPermission(catalog.Writer, "a/")}
		for _, r := range want {
			testkit.NoError(t, source.doAs(source.ann, catalog.Grant{Principal: "eve", Permission: r}))
		}
		var snapshot bytes.Buffer
		testkit.Must(admin.New(source.Client()).Backup(ctx, &snapshot, admin.BackupOptions{}))(t)

		target := newSecuredNode(t)
		target.restart("ann")
		asCopy := admin.RestoreOptions{AsCopy: true}
		testkit.Must(admin.New(target.Client()).Restore(ctx, bytes.NewReader(snapshot.Bytes()), asCopy))(t)
		target.restart()

		if p, _ := target.Node().State().Principal("eve"); p == nil || !slices.Equal(p.Permissions, want) {
			t.Errorf("the restored principal is %v, want the permissions %v", p, want)
		}
	})
}
