package main

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave/admin"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/certs"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/machine"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/stavetest"
	"github.com/stavedb/stave/tablet"
	"github.com/stavedb/stave/tablet/replog"
)

const ttl = 2 * time.Second

func TestStore(t *testing.T) {
	open := func(dir string) (replog.Store, error) { return openStore(dir) }
	testkit.NoError(t, stavetest.TestReplogStore(t.TempDir(), stavetest.ReplogStoreAccess{Open: open}))
}

// cluster runs the program on three simulated hosts. Host n1 has tablet server 1, and so on.
type cluster struct {
	*stavetest.Cluster
	t        *testing.T
	issuer   certs.Issue
	operator *client.Client
}

func startCluster(t *testing.T) *cluster {
	c := &cluster{t: t, issuer: certs.Issue{Dir: t.TempDir(), ValidFor: 365 * 24 * time.Hour}}
	testkit.NoError(t, c.issuer.CA())
	for _, name := range []string{"admin", "app"} {
		testkit.Must(c.issuer.Client(name))(t)
	}
	for _, id := range []string{"n1", "n2", "n3", "n4"} {
		testkit.Must(c.issuer.Node(id, []string{id}))(t)
	}

	c.Cluster = stavetest.NewEmbeddedCluster(t, 3, func(ctx context.Context, h *stavetest.Host) error {
		cfg := machine.Config{
			Node: h.NodeConfig(), Addr: h.Name() + ":8000", Listen: h.Listen, Dial: h.Dial,
			Tablet: tablet.Config{ID: catalog.ServerID(h.Index() + 1), Dir: filepath.Join(h.Dir(), "rows"), TTL: ttl},
		}
		cfg.Node.TLS = c.credentials(h.Name())
		cfg.Node.InitialOperators = []string{"admin"}
		return run(ctx, cfg)
	})
	time.Sleep(ttl)

	c.operator = c.Client(client.WithCertsDir(filepath.Join(c.issuer.Dir, "admin")))
	testkit.NoError(t, c.operator.CreateDatabase(t.Context(), "app"))
	testkit.NoError(t, c.operator.CreateTable(t.Context(), table, client.TableSpec{
		Columns: []catalog.NewColumn{{Name: "user", Type: "STRING"}}, BucketKeys: []string{"user"},
		Buckets: 3, ReplicationFactor: 3,
	}))
	return c
}

func (c *cluster) credentials(name string) *certs.Credentials {
	return testkit.Must(certs.Open(certs.InDir(filepath.Join(c.issuer.Dir, name))))(c.t)
}

// post returns the status and the body of the response.
func (c *cluster) post(caller, addr, path string, body []byte) (int, []byte) {
	transport := &http.Transport{
		DialContext:     func(ctx context.Context, _, addr string) (net.Conn, error) { return c.Dial(ctx, addr) },
		TLSClientConfig: c.credentials(caller).Client(), DisableKeepAlives: true,
	}
	request, err := http.NewRequestWithContext(c.t.Context(), http.MethodPost, "https://"+addr+path, bytes.NewReader(body))
	testkit.NoError(c.t, err)
	response, err := transport.RoundTrip(request)
	testkit.NoError(c.t, err)
	defer response.Body.Close()
	return response.StatusCode, testkit.Must(io.ReadAll(response.Body))(c.t)
}

// readAll is the backup of docs/guides/local-disks.md.
func (c *cluster) readAll(checkpoint []byte) (events []string, next []byte) {
	reader := testkit.Must(c.operator.NewReader(table, client.ReaderOptions{Checkpoint: checkpoint}))(c.t)
	err := reader.Read(
		c.t.Context(),
		func(_ context.Context, addr string, reads []routing.Read) ([]routing.ReadResult, error) {
			var results []routing.ReadResult
			for _, read := range reads {
				var response page
				_, body := c.post("admin", addr, "/reads", testkit.Must(json.Marshal(read))(c.t))
				testkit.NoError(c.t, json.Unmarshal(body, &response))
				for _, event := range response.Events {
					events = append(events, string(event))
				}
				results = append(results, response.Result)
			}
			return results, nil
		},
	)
	testkit.NoError(c.t, err)
	return events, reader.Checkpoint()
}

func TestEvents_SurviveTheLossOfAMachine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t)
		var checkpoint []byte
		for round := range 2 {
			var want, got []string
			for user := range 9 {
				event := fmt.Sprint("round ", round, ", user ", user)
				if status, text := c.post(
					"admin",
					"n1:8000",
					fmt.Sprint("/events/u", user),
					[]byte(event),
				); status != http.StatusOK {
					t.Fatalf("POST returned %d %s", status, text)
				}
				want = append(want, event)
			}

			c.Kill("n2")
			time.Sleep(3 * ttl)
			got, checkpoint = c.readAll(checkpoint)
			slices.Sort(got)
			if !slices.Equal(got, want) {
				t.Errorf("read %q, want %q", got, want)
			}
		}
	})
}

func TestPort_ChecksEveryCaller(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t)
		for _, caller := range []string{"app", "n4"} { // n4 is not a member
			for _, path := range []string{"/events/u", "/reads", "/peer/append", "/peer/fetch", "/peer/unknown"} {
				if status, text := c.post(caller, "n1:8000", path, []byte("{}")); status != http.StatusForbidden {
					t.Errorf("%s as %s returned %d %s", path, caller, status, text)
				}
			}
		}
		if status, text := c.post("admin", "n1:8000", "/peer/fetch", nil); status != http.StatusForbidden {
			t.Errorf("an operator's fetch returned %d %s", status, text)
		}
	})
}

// The handler blocks in a read of the body, where it cannot notice its context.
func TestPort_AbortsRequestOfRevokedCaller(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t)
		writeApp := catalog.Permission{Role: catalog.Writer, Database: "app"}
		testkit.Must(c.operator.Do(t.Context(), catalog.Grant{Principal: "app", Permission: writeApp}))(t)

		settings := c.credentials("app").Client()
		settings.ServerName = "n1"
		conn := tls.Client(testkit.Must(c.Dial(t.Context(), "n1:8000"))(t), settings)
		defer conn.Close()
		testkit.Must(io.WriteString(conn, "POST /events/u HTTP/1.1\r\nHost: n1\r\nContent-Length: 2\r\n\r\n{"))(t)

		isOpenAfter := func(d time.Duration) bool {
			testkit.NoError(t, conn.SetReadDeadline(time.Now().Add(d)))
			_, err := conn.Read(make([]byte, 1))
			return errors.Is(err, os.ErrDeadlineExceeded)
		}
		if !isOpenAfter(5 * time.Second) {
			t.Fatal("the request has ended although its caller has the permission")
		}

		testkit.Must(c.operator.Do(t.Context(), catalog.Revoke{Principal: "app", Permission: catalog.Some(writeApp)}))(t)
		if isOpenAfter(2 * time.Second) {
			t.Error("the request has outlived its permission")
		}
	})
}

func TestMachine_IsKnownAsOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t)
		a := admin.New(c.operator)
		wantError := func(err error, text string) {
			t.Helper()
			if err == nil || !strings.Contains(err.Error(), text) {
				t.Errorf("got %v, want an error with %q", err, text)
			}
		}

		n2 := admin.Machine{Node: "n2"}
		wrong := admin.Machine{Node: "n2", Server: catalog.Some[catalog.ServerID](3)}
		wantError(a.RemoveMachine(t.Context(), n2), "tablet server 2 runs in the process of node n2")
		wantError(a.ReplaceMachine(t.Context(), n2, n2), "tablet server 2 runs in the process of node n2")
		wantError(a.ReplaceMachine(t.Context(), wrong, wrong), "tablet server 3 runs in the process of node n3, not n2")

		// A reader sees only its own buckets, so it cannot tell whether a server has all of its rows.
		readApp := catalog.Permission{Role: catalog.Reader, Database: "app"}
		testkit.Must(c.operator.Do(t.Context(), catalog.Grant{Principal: "app", Permission: readApp}))(t)
		reader := admin.New(c.Client(client.WithCertsDir(filepath.Join(c.issuer.Dir, "app"))))
		onlyServer := admin.Machine{Server: wrong.Server}
		wantError(reader.ReplaceMachine(t.Context(), onlyServer, onlyServer), "permission denied")

		c.Stop("n3")
		time.Sleep(3 * ttl)
		verdict := testkit.Must(a.CheckStop(t.Context(), n2))(t)
		if reasons := strings.Join(verdict.Reasons, "; "); !strings.Contains(reasons, "without tablet server 2") {
			t.Errorf("the reasons are %q, want one about tablet server 2", reasons)
		}
		if len(verdict.Warnings) > 0 {
			t.Errorf("the warnings are %q, want none", verdict.Warnings)
		}

		testkit.NoError(t, a.RemoveMachine(t.Context(), admin.Machine{Node: "n3", NodeOnly: true}))
		if servers, _, err := c.operator.Servers(t.Context()); err != nil || len(servers) != 3 {
			t.Errorf("%d tablet servers remain (%v), want all", len(servers), err)
		}
	})
}
