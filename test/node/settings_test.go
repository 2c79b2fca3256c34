package node

import (
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/stavedb/stave"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/certs"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/testing/testcluster"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// configFindings returns the CONFIG conditions that a client sees, as "NODE: MESSAGE".
func configFindings(t *testing.T, c *client.Client) (findings []string) {
	status := testkit.Must(pb.NewClusterClient(c).Status(t.Context(), &pb.StatusRequest{QueryMembers: true}))(t)
	for _, m := range status.GetMembers() {
		id := m.GetMember().GetNodeId()
		conditions := m.GetConditions()
		if id == status.GetNodeId() {
			conditions = status.GetConditions()
		}
		for _, condition := range conditions {
			if condition.GetCode() == "CONFIG" {
				findings = append(findings, id+": "+condition.GetMessage())
			}
		}
	}
	return findings
}

func wantFindings(t *testing.T, c *testcluster.Cluster, want ...string) {
	t.Helper()
	for _, id := range c.IDs() {
		if diff := cmp.Diff(want, configFindings(t, c.Server(id).Client())); diff != "" {
			t.Errorf("findings of %s (-want +got):\n%s", id, diff)
		}
	}
}

func differs(node, name, values string) string {
	return node + ": the members differ in " + name + ": " + values + "; configure all of them alike"
}

func writeUsers(t *testing.T, file, users string) string {
	testkit.NoError(t, os.WriteFile(file, []byte("Server { M required "+users+"; };"), 0o600))
	return file
}

func TestSettings_DifferencesAreReported(t *testing.T) {
	testkit.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		users := writeUsers(t, filepath.Join(dir, "users"), `user_app="secret" user_admin="master"`)
		c := testcluster.Start(t, testcluster.Options{Size: 3}, func(cfg *stave.Config) {
			cfg.HTTPAddr = cfg.ID + ":7501"
			cfg.Backup.Dir = t.TempDir()
			cfg.ZooKeeper = stave.ZooKeeperConfig{
				Addr: cfg.ID + ":2181", JAASFile: users, RequireAuth: true, FourLetterWords: []string{"*"},
			}
		})
		original := c.Configs["n3"]
		restart := func(change func(*stave.Config)) {
			cfg := original
			change(&cfg)
			c.Stop("n3")
			c.Configs["n3"] = cfg
			c.Restart("n3")
			c.WaitReady() // a difference must not stop a rolling change
		}

		restart(func(cfg *stave.Config) {
			cfg.AuditLog = slog.DiscardHandler
			cfg.MaxRequestsPerSecond = 1000
			cfg.DisableLeaderBalancing = true
			cfg.AutoFinalize = true
			cfg.Insecure = true
			cfg.HTTPHosts = []string{"stave.example"}
			cfg.Backup.Interval = time.Minute
			cfg.Backup.Retention = -1
			cfg.ZooKeeper = stave.ZooKeeperConfig{
				Addr: "n3:2181", Superusers: []string{"sasl:admin"},
				JAASFile:          writeUsers(t, filepath.Join(dir, "other"), `user_app="outdated" user_admin="master"`),
				MinSessionTimeout: 2 * time.Second, MaxSessionTimeout: time.Minute, ContainerRetention: time.Hour,
			}
		})
		odd := func(field, usual, own string) string {
			return differs("n3", "Config."+field, usual+" on n1 and n2, "+own+" on n3")
		}
		hidden := func(field string) string { return odd(field, "one value", "another") }
		wantFindings(t, c,
			odd("AuditLog", "not set", "set"),
			odd("MaxRequestsPerSecond", "0", "1000"),
			odd("DisableLeaderBalancing", "false", "true"),
			odd("AutoFinalize", "false", "true"),
			odd("ZooKeeper.ContainerRetention", "24h0m0s", "1h0m0s"),
			odd("Insecure", "false", "true"),
			hidden("HTTPHosts"),
			odd("Backup.Interval", "1h0m0s", "1m0s"),
			odd("Backup.Retention", "720h0m0s", "unlimited"),
			odd("ZooKeeper.RequireAuth", "true", "false"),
			hidden("ZooKeeper.Superusers"),
			hidden("ZooKeeper.JAASFile"),
			hidden("ZooKeeper.FourLetterWords"),
			odd("ZooKeeper.MinSessionTimeout", "1s", "2s"),
			odd("ZooKeeper.MaxSessionTimeout", "10m0s", "1m0s"),
		)

		// A node without a port has no settings for it.
		restart(func(cfg *stave.Config) { cfg.ZooKeeper = stave.ZooKeeperConfig{} })
		wantFindings(t, c)

		// Only the effect of a setting counts.
		reordered := writeUsers(t, filepath.Join(dir, "reordered"), `user_admin="master" user_app="secret"`)
		restart(func(cfg *stave.Config) {
			cfg.ZooKeeper.JAASFile = reordered
			cfg.ZooKeeper.Plaintext = true
			cfg.ZooKeeper.FourLetterWords = []string{"wchp", "wchc", "dump", "cons", "ruok"}
			cfg.ZooKeeper.MaxSessionTimeout = 10 * time.Minute
			cfg.ZooKeeper.ContainerRetention = 24 * time.Hour
		})
		wantFindings(t, c)

		writeUsers(t, reordered, `user_admin="master"`)
		time.Sleep(3 * time.Second)
		wantFindings(t, c, hidden("ZooKeeper.JAASFile"))
		writeUsers(t, users, `user_admin="master"`)
		time.Sleep(3 * time.Second)
		wantFindings(t, c)

		c.Server("n1").Handler()
		c.Server("n2").Handler(stave.WithoutAuthentication())
		const option, values = "the handler option WithoutAuthentication", "not set on n1, set on n2"
		wantFindings(t, c, differs("n1", option, values), differs("n2", option, values))
	})
}

// Two members have no majority, so both are reported.
func TestSettings_TLSDiffersBetweenTwoNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node, user := newCA(t)
		_, outsider := newCA(t)
		c := testcluster.Start(t, testcluster.Options{Size: 2}, func(cfg *stave.Config) {
			cfg.TLS = node(cfg.ID)
			cfg.ZooKeeper.Addr = cfg.ID + ":2181"
			if cfg.ID == "n1" {
				return
			}

			files := cfg.TLS.Files()
			bundle := slices.Concat(
				testkit.Must(os.ReadFile(files.CA))(t), testkit.Must(os.ReadFile(outsider("eve").Files().CA))(t))
			files.CA = filepath.Join(t.TempDir(), "ca.crt")
			testkit.NoError(t, os.WriteFile(files.CA, bundle, 0o600))
			cfg.TLS = testkit.Must(certs.Open(files))(t)

			files.CA = ""
			cfg.ZooKeeper.TLS = testkit.Must(certs.OpenServer(files))(t)
			cfg.ZooKeeper.Plaintext = true
			cfg.ZooKeeper.TLSAddr = "n2:2281"
		})

		var want []string
		for _, id := range c.IDs() {
			want = append(want,
				differs(id, "Config.TLS.Files().CA", "one value on n1, another on n2"),
				differs(id, "Config.ZooKeeper.Plaintext", "only TLS on n1, a port without TLS on n2"),
				differs(id, "Config.ZooKeeper.TLS.Files().CA", "one value on n1, another on n2"))
		}
		wantFindings(t, c, want...)

		redacted := configFindings(t, c.Client(client.WithCertFiles(user("ann").Files())))
		if len(redacted) != len(want) || strings.Contains(strings.Join(redacted, ""), "Config.") {
			t.Errorf("a caller without permissions sees %q, want %d findings without details", redacted, len(want))
		}
	})
}
