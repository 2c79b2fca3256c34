package stave_test

import (
	"crypto/tls"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/certs"
	"github.com/stavedb/stave/internal/memnet"
	zk "github.com/stavedb/stave/internal/testing/testzk"
)

func TestZooKeeperConfig_Validate(t *testing.T) {
	validate := func(z stave.ZooKeeperConfig) error { return stave.Config{Dir: "d", ZooKeeper: z}.Validate() }
	wantError(t, validate(stave.ZooKeeperConfig{Addr: "2181"}), `Config.ZooKeeper.Addr is "2181"`)
	wantError(t, validate(stave.ZooKeeperConfig{Addr: ":2181"}), "other machines", "Config.ZooKeeper.Plaintext")
	wantError(t, validate(stave.ZooKeeperConfig{MinSessionTimeout: time.Millisecond}), "MinSessionTimeout is 1ms")
	wantError(t, validate(stave.ZooKeeperConfig{MaxSessionTimeout: time.Hour}), "MaxSessionTimeout is 1h0m0s")
	wantError(t, validate(stave.ZooKeeperConfig{ContainerRetention: -1}), "Config.ZooKeeper.ContainerRetention")

	wantError(t, validate(stave.ZooKeeperConfig{Plaintext: true}), "has no effect without Config.ZooKeeper.Addr")
	open := stave.ZooKeeperConfig{Addr: ":2181", Plaintext: true}
	if err := validate(open); err != nil {
		t.Error(err)
	}
	wantError(t, stave.Config{Dir: "d", ZooKeeper: open, APIAddr: "10.0.0.1:1"}.Validate(), "Config.APIAddr", "TLS")
}

func TestZooKeeper_TLS(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network := memnet.New()
		node, user := newCA(t)
		for _, id := range []string{"secure", "plain"} {
			startIn(onHost(t, network, id), t, stave.Config{
				ID: id, TLS: node(id),
				ZooKeeper: stave.ZooKeeperConfig{Addr: id + ":2181", Plaintext: id == "plain"},
			})
		}
		connect := func(host string, config *tls.Config) (*zk.Conn, error) {
			conn := must(network.Host("client").Dial(t.Context(), host+":2181"))(t)
			if config != nil {
				config.ServerName = host
				conn = tls.Client(conn, config)
			}
			z, err := zk.Connect(conn, zk.Session{Timeout: time.Minute})
			if err == nil {
				t.Cleanup(z.Close)
			}
			return z, err
		}
		as := func(c *certs.Credentials) *zk.Conn { return must(connect("secure", c.Client()))(t) }

		ann, bob := as(user("ann")), as(user("bob"))
		must(ann.Do(zk.Create("/ann", nil, zk.Persistent, zk.ACL{Permissions: 31, Scheme: "auth"})))(t)
		var acl []zk.ACL
		if zk.Decode(must(ann.Do(zk.GetACL("/ann")))(t).Body, &acl); acl[0].Scheme != "x509" || acl[0].ID != "CN=ann" {
			t.Errorf("ACL = %v, want the x509 identity CN=ann", acl)
		}
		if code := must(bob.Do(zk.GetData("/ann", false)))(t).Code; code != zk.NoAuth {
			t.Errorf("another client's read returned code %d, want NoAuth", code)
		}
		anonymous := user("eve").Client()
		anonymous.Certificates, anonymous.GetClientCertificate = nil, nil
		for name, config := range map[string]*tls.Config{"TLS": nil, "a certificate": anonymous} {
			if _, err := connect("secure", config); err == nil {
				t.Errorf("a client without %s opened a session", name)
			}
		}
		must(connect("plain", nil))(t)
	})
}

// A cluster that contains only znodes is not considered empty, so it is backed up.
func TestZooKeeper_IsBackedUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network, backups := memnet.New(), t.TempDir()
		s := startIn(onHost(t, network, "n1"), t, stave.Config{
			Backup:    stave.BackupConfig{Dir: backups},
			ZooKeeper: stave.ZooKeeperConfig{Addr: "n1:2181"},
		})
		conn := must(network.Host("client").Dial(t.Context(), s.ZooKeeperAddr()))(t)
		z := must(zk.Connect(conn, zk.Session{Timeout: time.Minute}))(t)
		must(z.Do(zk.Create("/a", nil, zk.Persistent)))(t)
		z.Close()
		time.Sleep(10 * time.Minute)
		if files := must(os.ReadDir(backups))(t); len(files) != 1 {
			t.Errorf("backup files = %v, want 1", files)
		}
	})
}
