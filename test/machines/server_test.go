package machines

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/testing/tabletserver"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/stavetest"
	"github.com/stavedb/stave/tablet"
)

const (
	table = "kv.rows"
	ttl   = 2 * time.Second
	port  = 80
)

// cluster runs a small replicated key-value server. Host n1 has tablet server 1, and so on.
type cluster struct {
	*stavetest.Cluster
	t *testing.T
	// These settings apply to the next start of a host, or to the next request.
	awaitRestore, dropsWrites, skipsLeaseCheck atomic.Bool
	adoptFrom                                  atomic.Pointer[string]
	lacksPartitions                            bool
	// keepsCache makes a leader keep the values that it has cached when it loses a bucket.
	keepsCache bool
	// keyShift is added to the keys that the routers see, but not to those of Resharder.Columns.
	keyShift int32
	// racks has the rack of each host, if they have racks.
	racks []string
	// downlinks has the *narrowLink over which a host fetches records, if that is limited.
	downlinks sync.Map
}

func startCluster(t *testing.T, size int) *cluster {
	c := &cluster{t: t}
	c.Cluster = stavetest.NewEmbeddedCluster(t, size, c.program)
	c.createTable(size)
	return c
}

// createTable first waits for the given number of tablet servers.
func (c *cluster) createTable(size int) {
	t := c.t
	cl := c.Client()
	c.eventually("all tablet servers register", func() bool {
		servers, _, _ := cl.Servers(t.Context())
		return len(servers) == size
	})
	c.check(cl.CreateDatabase(t.Context(), "kv"))
	spec := client.TableSpec{ // the columns are those of tabletserver.KeyedRow
		Columns:    []catalog.NewColumn{{Name: "key", Type: "INT"}, {Name: "part", Type: "STRING"}},
		PrimaryKey: []string{"key", "part"}, BucketKeys: []string{"key"}, Buckets: 4,
	}
	if !c.lacksPartitions {
		spec.PartitionKeys = []string{"part"}
	}
	c.check(cl.CreateTable(t.Context(), table, spec))
}

func (c *cluster) check(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

// expectError checks that an error contains want, or is nil if want is empty.
func expectError(t *testing.T, err error, want string) {
	t.Helper()
	if (err == nil) != (want == "") || !strings.Contains(fmt.Sprint(err), want) {
		t.Errorf("got the error %v, want %q", err, want)
	}
}

func (c *cluster) eventually(what string, holds func() bool) {
	c.t.Helper()
	for deadline := time.Now().Add(time.Minute); !holds(); time.Sleep(200 * time.Millisecond) {
		if time.Now().After(deadline) {
			c.t.Fatalf("timed out waiting until %s", what)
		}
	}
}

func (c *cluster) within(d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(c.t.Context(), d)
	c.t.Cleanup(cancel)
	return ctx
}

func (c *cluster) startRows() *stavetest.Rows {
	return c.StartRows(stavetest.RowOptions{Table: table, Port: port, Interval: 300 * time.Millisecond})
}

func (c *cluster) program(ctx context.Context, h *stavetest.Host) error {
	cfg := h.NodeConfig()
	cfg.AwaitRestore = c.awaitRestore.Load()
	node, err := stave.Start(ctx, cfg)
	if err != nil {
		return err
	}
	defer node.Close()

	peers := tabletserver.NewClient(h.Dial)
	defer peers.Close()

	dir := filepath.Join(h.Dir(), "tablet")
	store := &tabletserver.Store{Dir: dir, Transport: func(
		ctx context.Context, addr, path string, request []byte,
	) ([]byte, error) {
		response, err := peers.Call(ctx, addr, path, request)
		if link, isNarrow := c.downlinks.Load(h.Name()); isNarrow && err == nil {
			err = link.(*narrowLink).carry(ctx, len(response))
		}
		return response, err
	}}
	s := &server{cluster: c, client: node.Client(), peers: peers}
	addr := fmt.Sprintf("%s:%d", h.Name(), port)
	settings := tablet.Config{ID: catalog.ServerID(h.Index() + 1), Addr: addr, Dir: dir, TTL: ttl}
	if c.racks != nil {
		settings.Rack = c.racks[h.Index()]
	}
	if group := c.adoptFrom.Load(); group != nil {
		settings.AdoptFrom = *group
	}
	s.tablet, err = store.Start(ctx, s.client, settings)
	if err != nil {
		return err
	}

	listener, err := h.Listen(addr)
	if err != nil {
		return errors.Join(err, s.tablet.Close())
	}
	web := &http.Server{Handler: s}
	defer web.Close()
	go func() { _ = web.Serve(listener) }()

	select {
	case <-ctx.Done():
	case <-s.tablet.Done():
	}
	_ = s.tablet.Close() // it fails in a process that has no quorum
	return nil
}

// narrowLink carries one packet at a time, so concurrent messages share its bandwidth.
type narrowLink struct {
	bitsPerSecond int

	mu     sync.Mutex
	idleAt time.Time
}

func (l *narrowLink) timeOf(bytes int) time.Duration {
	return time.Duration(bytes) * 8 * time.Second / time.Duration(l.bitsPerSecond)
}

func (l *narrowLink) carry(ctx context.Context, bytes int) error {
	const packetBytes = 16 << 10
	for ; bytes > 0; bytes -= packetBytes {
		l.mu.Lock()
		wait := max(time.Until(l.idleAt), 0) + l.timeOf(min(bytes, packetBytes))
		l.idleAt = time.Now().Add(wait)
		l.mu.Unlock()

		if err := platform.Sleep(ctx, wait); err != nil {
			return err
		}
	}
	return nil
}

type server struct {
	cluster *cluster
	client  *client.Client
	router  atomic.Pointer[client.Router] // it is closed with the client
	peers   tabletserver.Client
	tablet  *tabletserver.Server
	cache   sync.Map // from cacheKey to the value; see cluster.keepsCache
}

type cacheKey struct {
	bucket routing.TableBucket
	prefix string
}

func (s *server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, err := io.ReadAll(r.Body)
	if err != nil {
		return
	}

	var response []byte
	switch kind, rest, _ := strings.Cut(r.URL.Path[1:], "/"); kind {
	case "rows":
		response, err = s.forward(w, r, rest, body)
	case "fetch":
		response, err = s.tablet.ServePeer(r.Context(), r.URL.Path, body)
	default:
		response, err = s.execute(r.Context(), kind, rest, body)
	}

	if err != nil && !errors.Is(err, catalog.ErrPartitionNotExists) {
		http.Error(w, routing.FormatError(err), http.StatusConflict)
		return
	}
	_, _ = w.Write(response)
}

func (s *server) forward(w http.ResponseWriter, r *http.Request, path string, value []byte) (out []byte, err error) {
	if s.router.Load() == nil {
		router, err := s.client.OpenRouter(r.Context(), table)
		if err != nil {
			return nil, err
		}
		s.router.Store(router)
	}

	option := client.ReadOnly()
	if r.Method != http.MethodGet {
		option = client.CreatePartition()
	}
	partition, key, _ := strings.Cut(path, "/")
	number, err := tabletserver.KeyOf(key)
	if err != nil {
		return nil, err
	}

	row := []routing.Value{routing.Int(number + s.cluster.keyShift), routing.String(partition)}
	prefix := tabletserver.KeyedRow(number, partition+"=")
	err = s.router.Load().Do(r.Context(), row, func(ctx context.Context, route routing.Route) (err error) {
		w.Header().Set("Stave-Bucket", strconv.Itoa(int(route.Bucket)))
		path := "/" + r.Method + "/" + route.Request().String()
		out, err = s.peers.Call(ctx, route.Addr(), path, append([]byte(prefix), value...))
		return err
	}, option)
	return out, err
}

// execute appends "KEY/PARTITION=VALUE" to a bucket, or finds the last value for that prefix. A deletion has no value.
func (s *server) execute(ctx context.Context, method, route string, row []byte) (value []byte, err error) {
	req, err := routing.ParseRequest(route)
	if err != nil {
		return nil, err
	}
	find := func(_ catalog.LogOffset, data []byte) bool {
		if rest, ok := bytes.CutPrefix(data, row); ok {
			value = rest
		}
		return true
	}

	prefix, written, _ := bytes.Cut(row, []byte("="))
	key := cacheKey{bucket: req.Bucket, prefix: string(prefix)}
	cached, isCached := s.cache.Load(key)

	replica, _ := s.tablet.Replica(req.Bucket)
	switch {
	case method != http.MethodGet && s.cluster.dropsWrites.Load():
	case method != http.MethodGet:
		s.cache.Delete(key)
		_, err = s.tablet.Append(ctx, req, row)
		if err == nil && s.cluster.keepsCache {
			s.cache.Store(key, written)
		}
	case isCached:
		value = cached.([]byte)
		_, err = s.tablet.CheckRead(req)
	case s.cluster.skipsLeaseCheck.Load() && replica.Leader == s.tablet.Config().ID:
		_, err = s.tablet.ReadReplica(ctx, req.Bucket, catalog.LogPosition{}, find)
	default:
		_, err = s.tablet.Read(ctx, req, catalog.LogPosition{}, find)
	}
	return value, err
}
