package node

import (
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave"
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

func (n *securedNode) doAs(caller *certs.Credentials, cmd catalog.Command) error {
	c := testkit.Must(client.New([]string{n.APIAddr()},
		client.WithDialer(n.network.Host("client").Dial), client.WithCertFiles(caller.Files())))(n.t)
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
