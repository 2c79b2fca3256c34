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
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/stavetest"
	"github.com/stavedb/stave/tablet"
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
		must(0, c.CreateDatabase(ctx, "logs"))
		must(0, c.CreateTable(ctx, "logs.events", client.TableSpec{
			Columns: []catalog.NewColumn{{Name: "key", Type: "STRING"}}, BucketKeys: []string{"key"}, Buckets: 1,
			ReplicationFactor: 3,
		}))

		dirs := []string{t.TempDir(), t.TempDir(), t.TempDir()}
		run := func(method, row string) string {
			for _, id := range []catalog.ServerID{2, 1, 0} { // they stop in the opposite order
				addr := fmt.Sprintf("s%d:80", id)
				ts := must(tablet.Start(ctx, c, tablet.Config{ID: id, Addr: addr, Dir: dirs[id], Logs: files(dirs[id])}))
				defer ts.Close()
				hosts.Store(addr, handler(ts, must(c.OpenRouter(ctx, "logs.events"))))
			}
			time.Sleep(5 * time.Second)
			return string(must(call(ctx, method, "s2:80/log/k", []byte(row))))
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
	dir := files(t.TempDir())
	bucket := routing.TableBucket{Table: 1, Partition: routing.NoPartition}
	want := []tablet.Record{{Epoch: 1, Data: []byte("a")}, {Epoch: 2, Data: []byte{}}, {Epoch: 2, Data: []byte("c")}}
	l := must(dir.Open(bucket))
	must(0, l.Append([]tablet.Record{want[0], want[1], {Epoch: 2, Data: []byte("torn")}}))
	must(0, l.Close())
	path := must(filepath.Glob(string(dir) + "/*.log"))[0]
	must(0, os.Truncate(path, must(os.Stat(path)).Size()-1))

	l = must(dir.Open(bucket))
	must(0, l.Append(want[2:]))
	must(0, l.Close())
	l = must(dir.Open(bucket))
	if diff := cmp.Diff(want, must(l.Read(0, 100))); diff != "" {
		t.Errorf("records (-want +got):\n%s", diff)
	}

	must(0, l.Close())
	must(0, dir.Delete(t.Context(), tablet.Deletion{Table: 1}))
	if left := must(os.ReadDir(string(dir))); len(left) > 0 {
		t.Errorf("Delete left %v", left)
	}
}
