package main

import (
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/stavetest"
	"github.com/stavedb/stave/tablet"
	"github.com/stavedb/stave/tablet/replog"
)

// network delivers HTTP requests to handlers by host, so that the test can run in virtual time.
type network struct{ sync.Map }

func (n *network) RoundTrip(r *http.Request) (*http.Response, error) {
	h, ok := n.Load(r.URL.Host)
	if !ok {
		return nil, &net.OpError{Op: "dial", Err: syscall.ECONNREFUSED}
	}
	w := httptest.NewRecorder()
	h.(http.Handler).ServeHTTP(w, r)
	return w.Result(), nil
}

// All servers stop, and the last one returns first, with an empty directory.
func TestRowsSurviveLostDisk(t *testing.T) {
	var hosts network
	http.DefaultClient.Transport = &hosts
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		c := stavetest.NewCluster(t, 1).Client()
		testkit.NoError(t, c.CreateDatabase(ctx, "logs"))
		testkit.NoError(t, c.CreateTable(ctx, "logs.events", client.TableSpec{
			Columns: []catalog.NewColumn{{Name: "key", Type: "STRING"}}, BucketKeys: []string{"key"}, Buckets: 1,
			ReplicationFactor: 3,
		}))

		dirs := []string{t.TempDir(), t.TempDir(), t.TempDir()}
		run := func(method, row string) string {
			for _, id := range []catalog.ServerID{2, 1, 0} { // they stop in the opposite order
				addr := fmt.Sprintf("s%d:80", id)
				cfg := tablet.Config{ID: id, Addr: addr, Dir: dirs[id]}
				ts := testkit.Must(replog.Start(ctx, c, cfg, fileStore{dir: dirs[id]}))(t)
				defer ts.Close()
				hosts.Store(addr, newHandler(ts, testkit.Must(c.OpenRouter(ctx, "logs.events"))(t)))
			}
			time.Sleep(5 * time.Second)
			return string(testkit.Must(call(ctx, method, "s2:80", "/log/k", []byte(row)))(t))
		}

		run(http.MethodPost, "first")
		run(http.MethodPost, "second")
		dirs[2] = t.TempDir()
		if got := run(http.MethodGet, ""); !regexp.MustCompile(`^0 first\n\d+ second\n$`).MatchString(got) {
			t.Errorf("the log is %q, want both rows", got)
		}
	})
}

func TestOpen_RemovesIncompleteRecord(t *testing.T) {
	store := fileStore{dir: t.TempDir()}
	bucket := routing.TableBucket{Table: 1, Partition: routing.NoPartition}
	want := []replog.Record{{Epoch: 1, Data: []byte("a")}, {Epoch: 2, Data: []byte{}}, {Epoch: 2, Data: []byte("c")}}
	l := testkit.Must(store.Open(bucket))(t)
	testkit.NoError(t, l.Append([]replog.Record{want[0], want[1], {Epoch: 2, Data: []byte("torn")}}))
	testkit.NoError(t, l.Close())
	path := testkit.Must(filepath.Glob(store.dir + "/*.log"))(t)[0]
	testkit.NoError(t, os.Truncate(path, testkit.Must(os.Stat(path))(t).Size()-1))

	l = testkit.Must(store.Open(bucket))(t)
	testkit.NoError(t, l.Append(want[2:]))
	testkit.NoError(t, l.Close())
	l = testkit.Must(store.Open(bucket))(t)
	if diff := cmp.Diff(want, testkit.Must(l.Read(0, 100))(t)); diff != "" {
		t.Errorf("records (-want +got):\n%s", diff)
	}

	testkit.NoError(t, l.Close())
	testkit.NoError(t, store.Delete(t.Context(), tablet.Deletion{Table: 1}))
	if left := testkit.Must(os.ReadDir(store.dir))(t); len(left) > 0 {
		t.Errorf("Delete left %v", left)
	}
}
