package zkmigrate

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"math"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/go-zookeeper/zk"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/zookeeper/jute"
	"github.com/stavedb/stave/internal/zookeeper/sasl"
	"github.com/stavedb/stave/internal/zookeeper/zkdata"
	"github.com/stavedb/stave/stavetest"
)

func withSuperuser(z *stave.ZooKeeperConfig) {
	z.Superusers = []string{"digest:" + zk.DigestACL(0, "super", "password")[0].ID}
}

// skipACL returns the address of a proxy that behaves like a server with skipACL=yes. It makes every client the
// superuser of a node that has withSuperuser.
func skipACL(t *testing.T, addr string) string {
	login := jute.Record{}.Int32(xidAuth, opAuth, 0).String(znode.SchemeDigest).String("super:password")
	return fakeServer(t, func(client net.Conn) {
		defer client.Close()
		server, err := net.Dial("tcp", addr)
		if err != nil {
			return
		}
		defer server.Close()

		// After an error, the client sees a closed connection.
		request, _ := readBuffer(client)
		_, _ = server.Write(jute.AppendBuffer(nil, request))
		response, _ := readBuffer(server)
		_, _ = server.Write(jute.AppendBuffer(nil, login))
		_, _ = readBuffer(server)
		_, _ = client.Write(jute.AppendBuffer(nil, response))

		go func() {
			defer server.Close()
			_, _ = io.Copy(server, client)
		}()
		_, _ = io.Copy(client, server)
	})
}

func TestCopy_FindsSkipACL(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	from := newNode(t, withSuperuser)
	skipping := skipACL(t, from.addr)
	k := dial(t, skipping)

	for name, c := range map[string]struct {
		acl     []zk.ACL
		servers []string
	}{
		"old-digest": {zk.DigestACL(zk.PermAll, "old", "forgotten"), []string{skipping}},
		"read-only":  {zk.WorldACL(zk.PermRead), []string{skipping}},
		"one-server": {zk.DigestACL(zk.PermAll, "old", "forgotten"), []string{from.addr, skipping}},
	} {
		t.Run(name, func(t *testing.T) {
			to := newNode(t)
			path := testkit.Must(k.conn.Create("/"+name, nil, 0, c.acl))(t)
			source := &ZooKeeper{conn: k.conn, servers: c.servers}
			o := options(path)
			o.AssumeACLsEnforced = true // it does not override evidence
			_, err := Copy(t.Context(), source, to.stave, o)
			wantError(t, err, catalog.ErrInvalidArgument, "ZooKeeper at "+skipping+" ignores ACLs")
			wantError(t, err, catalog.ErrInvalidArgument, "NoAuth for znode "+path)

			o.AllowUnusableACLs = true
			testkit.Must(Copy(t.Context(), source, to.stave, o))(t)
		})
	}

	var log strings.Builder
	from.create("/open")
	testkit.Must(Copy(t.Context(), k, newNode(t).stave, logTo(options("/open"), &log)))(t)
	if !strings.Contains(log.String(), "ignores ACLs") {
		t.Errorf("log = %q, want a warning about skipACL", &log)
	}
}

// Before 3.4.14 and 3.5.5, ZooKeeper shows every ACL to every client (CVE-2019-0201).
func TestProbe_DoesNotTakePublicACLsForSkipACL(t *testing.T) {
	t.Parallel()
	from := newNode(t)
	from.create("/public")
	testkit.Must(dial(t, from.addr).conn.Create("/secret", nil, 0, zk.DigestACL(zk.PermAll, "ann", "password")))(t)

	const opGetACL = 6
	old := proxy(t, from.addr, func(request []byte) bool {
		if path, isSecret := bytes.CutSuffix(request, []byte("/secret")); isSecret {
			if binary.BigEndian.Uint32(request[4:]) == opGetACL {
				copy(request[len(path):], "/public")
			}
		}
		return true
	})
	if got := (Credentials{}).probeServer(t.Context(), old, "/secret").enforcesACLs; got != confirmed {
		t.Errorf("enforcesACLs = %d, want %d", got, confirmed)
	}
}

func TestCopy_WarnsIfNoProbeShowsWhetherALoginIsRequired(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	from, to := newNodes(t)
	from.create("/app")
	overloaded := fakeServer(t, func(client net.Conn) { _ = client.Close() })
	source := &ZooKeeper{conn: dial(t, from.addr).conn, servers: []string{overloaded}}

	var log strings.Builder
	testkit.Must(Copy(t.Context(), source, to.stave, logTo(options("/app"), &log)))(t)
	if !strings.Contains(log.String(), "required authentication") {
		t.Errorf("log = %q, want a warning that required authentication is not checked", &log)
	}
}

func TestCopy_DoesNotTakeTheSuperuserForSkipACL(t *testing.T) {
	t.Parallel()
	from, to := newNodes(t, withSuperuser)
	o := options("/app")
	o.Credentials.Digests = []string{"super:password"}
	k := dial(t, from.addr, o.Credentials.Digests...)
	testkit.Must(k.conn.Create("/app", nil, 0, zk.DigestACL(zk.PermAll, "ann", "password")))(t)
	testkit.Must(Copy(t.Context(), k, to.stave, o))(t)
}

func TestCopy_FromSourceThatRequiresALogin(t *testing.T) {
	t.Parallel()
	requireAuth, _ := secured(t)
	from, to := newNodes(t, requireAuth, requireAuth, func(z *stave.ZooKeeperConfig) { z.RequireAuth = false })
	o := options("/app")
	o.Credentials.SASL = &sasl.Login{User: "root", Password: "root"}
	k := testkit.Must(tryDial(t, time.Minute, o.Credentials, from.addr))(t)
	testkit.Must(k.conn.Create("/app", nil, 0, only("sasl", "ann")))(t)

	_, err := Copy(t.Context(), k, to.stave, o)
	wantError(t, err, catalog.ErrInvalidArgument, "Stave serves anonymous clients on n1")
	wantError(t, err, catalog.ErrInvalidArgument, "cannot check whether ZooKeeper ignores ACLs")

	o.AllowAnonymous = true
	o.AssumeACLsEnforced = true
	testkit.Must(Copy(t.Context(), k, to.stave, o))(t)
}

func TestImport_ChecksWhatDependsOnTheSourcesSettings(t *testing.T) {
	inCluster(t, func(t *testing.T, _ *stavetest.Cluster, to *Stave) {
		tree := zkdata.NewTree()
		tree.Put("/frozen", &zkdata.Node{ACL: aclFromClient(zk.WorldACL(zk.PermRead))})
		tree.Put("/old-ttl", &zkdata.Node{ACL: openACL, Owner: math.MinInt64 + 60_000})
		tree.Put("/orphan", &zkdata.Node{ACL: openACL, Owner: 2 << 56})
		tree.PutSession(1<<56, int32(time.Hour.Milliseconds()))

		var log strings.Builder
		o := ImportOptions{Log: func(format string, args ...any) { fmt.Fprintf(&log, format+"\n", args...) }}
		_, err := Import(t.Context(), &zkdata.Loaded{Tree: tree}, to, o)
		wantError(t, err, catalog.ErrInvalidArgument, "NoAuth for znode /frozen: add --assume-acls-enforced")
		wantError(t, err, catalog.ErrInvalidArgument, "would delete znode /old-ttl")
		for _, want := range []string{"znode /orphan", "1h0m0s, which node n1 shortens to 10m0s", "superDigest"} {
			if !strings.Contains(log.String(), want) {
				t.Errorf("the log lacks %q:\n%s", want, &log)
			}
		}

		tree.Put("/old-ttl", nil)
		o.AssumeACLsEnforced = true
		testkit.Must(Import(t.Context(), &zkdata.Loaded{Tree: tree}, to, o))(t)
	})
}
