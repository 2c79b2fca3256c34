package stavetest_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/stavetest"
	"github.com/stavedb/stave/tablet"
	"github.com/stavedb/stave/tablet/replog"
)

const host = "t1"

// soleReplica is a host whose tablet server keeps the only replica of a bucket in an ordinary file.
type soleReplica struct {
	*stavetest.Cluster
	t       *testing.T
	noSync  bool
	started chan *replog.Server
	server  *replog.Server
	request routing.Request
}

func startSoleReplica(t *testing.T, noSync bool) *soleReplica {
	r := &soleReplica{Cluster: stavetest.NewCluster(t, 1), t: t, noSync: noSync, started: make(chan *replog.Server, 1)}
	r.AddHost(host, r.program)
	r.server = <-r.started

	c := r.Client()
	testkit.NoError(t, c.CreateDatabase(t.Context(), "db"))
	testkit.NoError(t, c.CreateTable(t.Context(), "db.t", client.TableSpec{
		Columns: []catalog.NewColumn{{Name: "k", Type: "INT"}}, Buckets: 1, ReplicationFactor: 1,
	}))
	table, _, err := c.Table(t.Context(), "db.t")
	testkit.NoError(t, err)

	r.request = routing.Request{Bucket: routing.TableBucket{Table: table.ID, Partition: routing.NoPartition}, Count: 1}
	r.rows()
	return r
}

func (r *soleReplica) program(ctx context.Context, h *stavetest.Host) error {
	c, err := client.New(h.Endpoints(), client.WithDialer(h.Dial))
	if err != nil {
		return err
	}
	defer c.Close()

	cfg := tablet.Config{Addr: host + ":80", Dir: h.Dir(), NoSync: r.noSync}
	s, err := replog.Start(ctx, c, replog.Config{Tablet: cfg, Store: fileStore{dir: h.Dir()}})
	if err != nil {
		return err
	}
	r.started <- s

	<-ctx.Done()
	return s.Close()
}

func (r *soleReplica) restart() {
	r.Restart(host)
	r.server = <-r.started
}

func (r *soleReplica) append(row string) error {
	_, err := r.server.Append(r.t.Context(), r.request, []byte(row))
	return err
}

// rows waits until the server leads the bucket, and returns its rows.
func (r *soleReplica) rows() (rows []string) {
	r.t.Helper()
	testkit.Poller{Timeout: time.Minute, Interval: 100 * time.Millisecond}.Await(r.t, "a leader", func() bool {
		rows = nil
		_, err := r.server.Read(r.t.Context(), r.request, catalog.LogPosition{}, func(_ catalog.LogOffset, row []byte) bool {
			rows = append(rows, string(row))
			return true
		})
		return err == nil
	})
	return rows
}

func (r *soleReplica) wantRows(want ...string) {
	r.t.Helper()
	if got := r.rows(); !slices.Equal(got, want) {
		r.t.Errorf("the rows are %q, want %q", got, want)
	}
}

// This fails if a server acknowledges a row before it has synced it.
func TestCrash_KeepsAcknowledgedRows(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := startSoleReplica(t, false)
		var acknowledged []string
		for i := range 3 {
			row := fmt.Sprint("row", i)
			testkit.NoError(t, r.append(row))
			acknowledged = append(acknowledged, row)

			r.Crash(host)
			r.restart()
			r.wantRows(acknowledged...)
		}
	})
}

func TestCrash_InterruptsSyncOfTabletServer(t *testing.T) {
	const syncTime = time.Millisecond
	for name, tt := range map[string]struct {
		failAfter time.Duration
		fail      func(*stavetest.Cluster, string)
		want      []string
	}{
		"crash early in the sync": {failAfter: syncTime / 4, fail: (*stavetest.Cluster).Crash},
		"crash late in the sync":  {failAfter: 3 * syncTime / 4, fail: (*stavetest.Cluster).Crash, want: []string{"row"}},
		"kill early in the sync":  {failAfter: syncTime / 4, fail: (*stavetest.Cluster).Kill, want: []string{"row"}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := startSoleReplica(t, false)
				outcome := make(chan error)
				go func() { outcome <- r.append("row") }()

				time.Sleep(tt.failAfter)
				tt.fail(r.Cluster, host)
				if err := <-outcome; err == nil {
					t.Error("the row was acknowledged, although its sync was interrupted")
				}

				r.restart()
				r.wantRows(tt.want...)
			})
		})
	}
}

func TestCrash_LosesWhatKillHasLeftUnsynced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := startSoleReplica(t, true)
		testkit.NoError(t, r.append("synced by the shutdown"))
		r.restart()
		r.wantRows("synced by the shutdown")

		testkit.NoError(t, r.append("unsynced"))
		r.Kill(host)
		r.Crash(host)
		r.restart()
		r.wantRows("synced by the shutdown")
	})
}
