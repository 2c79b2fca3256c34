package fluss

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testzk"
	"github.com/stavedb/stave/test/interop/internal/flusscluster"
	"github.com/stavedb/stave/test/interop/internal/secured"
	"github.com/stavedb/stave/test/interop/internal/summary"
)

// authRequired is ZooKeeper's error code SESSIONCLOSEDREQUIRESASLAUTH.
const authRequired = -124

// With the settings in testdata, Fluss keeps its sessions, rows and DDL through failovers of a store that
// denies unauthenticated clients.
func TestSecuredFailover(t *testing.T) {
	if testing.Short() {
		t.Skip("starts Fluss twice")
	}

	for _, mode := range []secured.Mode{secured.SASL, secured.TLS} {
		t.Run(string(mode), func(t *testing.T) {
			summary.Verdict(t, "Fluss with "+strings.ToUpper(string(mode))+" survives failovers")
			store := secured.Start(t, mode, "fluss", "--zookeeper-require-auth")
			dir := filepath.Join(t.ArtifactDir(), "fluss")
			d := deployFluss(t, store.Ensemble, 5*time.Second, flusscluster.Config{
				Dir: dir, ZooKeeperAddress: store.Address, JVMOptions: store.JVMOptions,
				Settings: []string{store.Settings(t, "server.yaml")},
			})

			stop := make(chan struct{})
			group, ctx := errgroup.WithContext(t.Context())
			group.Go(func() error { return d.ddl.run(ctx, stop) })
			group.Go(func() error { return d.rows.run(ctx, stop) })
			group.Go(func() error {
				defer close(stop)
				return d.killEachNode(ctx)
			})

			testkit.NoError(t, group.Wait())
			testkit.NoError(t, checkJobs(d.rows.jobs, d.restarts))
			testkit.NoError(t, d.rows.write(t.Context(), partitions))
			d.ddl.verify(t)
			t.Logf("%d rows, %d failed jobs, %d DDL requests, with the errors %v",
				d.rows.verify(t), len(failures(d.rows.jobs)), len(d.ddl.calls), failures(d.ddl.calls))

			sessions, err := d.fluss.Sessions()
			testkit.NoError(t, err)
			for i, s := range sessions {
				name := flusscluster.ServerName(i)
				if s.Suspended == 0 || s.Lost > 0 || !slices.Contains(strings.Split(store.Address, ","), s.Addr) {
					t.Errorf("%s: session = %+v, want a reconnection to %s and no expiration", name, s, store.Address)
				}
				if mode == secured.TLS {
					secured.WantTLS12(t, filepath.Join(dir, name+".log"))
				}
			}

			for node := range store.Addrs() {
				if f := store.Anonymous(t, node, testzk.GetChildren("/fluss", false)); f.Code != authRequired {
					t.Errorf("node %d: an unauthenticated read returned code %d, want %d", node, f.Code, authRequired)
				}
			}

			if mode == secured.TLS {
				wantCertificateRequired(t, store)
			}
		})
	}
}

// wantCertificateRequired checks that the TLS ports reject a TLS 1.2 client without a certificate.
func wantCertificateRequired(t *testing.T, store *secured.Store) {
	config := &tls.Config{RootCAs: x509.NewCertPool(), MinVersion: tls.VersionTLS12, MaxVersion: tls.VersionTLS12}
	config.RootCAs.AppendCertsFromPEM([]byte(store.Settings(t, "ca.crt")))
	for addr := range strings.SplitSeq(store.Address, ",") {
		conn, err := tls.DialWithDialer(&net.Dialer{Timeout: 30 * time.Second}, "tcp", addr, config)
		if err == nil {
			testkit.NoError(t, conn.Close())
		}
		if alert := new(net.OpError); !errors.As(err, &alert) || alert.Op != "remote error" {
			t.Errorf("%s: a handshake without a certificate returned %v, want an alert", addr, err)
		}
	}
}

// killEachNode kills and restarts the leader and then the other nodes, so that every Fluss server has to
// authenticate again. DDL must succeed while each node is down.
func (d *deployment) killEachNode(ctx context.Context) error {
	await := func(requests int) (err error) {
		for i := 0; i < requests && err == nil; i++ {
			err = d.ddl.awaitSuccess(ctx, time.Now())
		}
		return err
	}

	// The first table is created and dropped undisturbed, so that there is always a table to verify.
	if err := await(25); err != nil {
		return err
	}

	leader, err := d.store.Leader(ctx)
	if err != nil {
		return err
	}

	for i := range d.store.Addrs() {
		d.store.Kill((leader + i) % len(d.store.Addrs()))
		if err := await(20); err != nil {
			return err
		}
		if err := d.store.Restart(ctx); err != nil {
			return err
		}
	}
	return nil
}
