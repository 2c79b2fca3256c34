package node

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/testing/memnet"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/stavetest"
	"github.com/stavedb/stave/tablet"
)

// blockedHandler is a log handler that blocks until its channel is closed.
type blockedHandler <-chan struct{}

func (blockedHandler) Enabled(context.Context, slog.Level) bool { return true }
func (h blockedHandler) WithAttrs([]slog.Attr) slog.Handler     { return h }
func (h blockedHandler) WithGroup(string) slog.Handler          { return h }

func (h blockedHandler) Handle(context.Context, slog.Record) error {
	<-h
	return nil
}

// This test runs in real time, because virtual time stops while a goroutine waits for a mutex whose holder logs.
func TestGuest_BlockedLogHandler(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	release := make(chan struct{})
	t.Cleanup(func() { close(release) }) // after the cluster has closed
	blocked := slog.New(blockedHandler(release))

	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	cl := stavetest.NewCluster(t, 3, func(cfg *stave.Config) { cfg.Logger = blocked })
	c := cl.Client(client.WithLogger(blocked))
	cfg := tablet.Config{ID: 1, Addr: "t1:1", Store: tablet.SharedStore{}, TTL: time.Second, Logger: blocked}
	ts := testkit.Must(tablet.Start(ctx, c, cfg))(t)
	defer ts.Close()

	cl.Isolate(cl.Leader())
	testkit.Must(c.Put(ctx, "k", nil))(t)

	cl.IsolateClient(c)
	testkit.AwaitState(t, "the lease to lapse", func() (bool, string) { return ts.Metrics().LeaseRemaining == 0, "" })
	cl.Heal()
	testkit.AwaitState(t, "a new lease", func() (bool, string) { return ts.Metrics().LeaseRemaining > 0, "" })
}

// plainWriter hides the optional methods of a response writer, as simple middleware does.
type plainWriter struct{ http.ResponseWriter }

func TestGuest_HandlerWithoutFlush(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := start(t, stave.Config{})
		testkit.Must(s.Client().Put(t.Context(), "k", []byte("v")))(t)
		api := s.Handler(stave.WithoutAuthentication())

		for name, h := range map[string]http.Handler{
			"timeout": http.TimeoutHandler(api, time.Minute, ""),
			"wrapper": http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { api.ServeHTTP(plainWriter{w}, r) }),
		} {
			for _, accept := range []string{"application/json", "application/x-ndjson"} {
				request := httptest.NewRequest("GET", "http://localhost/v1/kv", nil)
				request.Header.Set("Accept", accept)
				code, text := serve(h, request)
				if code != http.StatusOK || !json.Valid([]byte(text)) || !strings.Contains(text, `"key":"k"`) {
					t.Errorf("%s: a list as %s returned %d %s", name, accept, code, text)
				}
			}

			code, text := serve(h, httptest.NewRequest("GET", "http://localhost/v1/watch", nil))
			if code == http.StatusOK || !json.Valid([]byte(text)) || !strings.Contains(text, "cannot flush") {
				t.Errorf("%s: a watch returned %d %s", name, code, text)
			}
		}
	})
}

func TestGuest_ShutdownEndsWatches(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := start(t, stave.Config{})
		network := memnet.New()
		host := &http.Server{Handler: s.Handler(stave.WithoutAuthentication())}
		listener := testkit.Must(network.Host("host").Listen("host:80"))(t)
		go func() { _ = host.Serve(listener) }()

		watch := func() io.Reader {
			dial := func(ctx context.Context, _, addr string) (net.Conn, error) {
				return network.Host("client").Dial(ctx, addr)
			}
			web := &http.Client{Transport: &http.Transport{DialContext: dial, DisableKeepAlives: true}}
			response := testkit.Must(web.Get("http://host/v1/watch"))(t) //nolint:bodyclose // in the cleanup
			t.Cleanup(func() { _ = response.Body.Close() })
			return response.Body
		}

		watch() // this client never reads, so the handler blocks in a write
		for i := range 8 {
			testkit.Must(s.Client().Put(t.Context(), fmt.Sprint(i), make([]byte, 200<<10)))(t)
		}
		events := bufio.NewScanner(watch())

		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()
		if err := host.Shutdown(ctx); err != nil {
			t.Errorf("Shutdown: %v", err)
			_ = host.Close()
		}

		last := ""
		for events.Scan() {
			last = events.Text()
		}
		if !strings.Contains(last, "UNAVAILABLE") {
			t.Errorf("the watch ended with %q, want UNAVAILABLE", last)
		}
		testkit.Must(s.Client().Put(t.Context(), "k", nil))(t) // the node itself keeps running
	})
}

// labelRecorder is a registry that only records the label names of its collectors.
type labelRecorder struct {
	prometheus.Registerer
	names map[string]bool
}

var labelPattern = regexp.MustCompile(`constLabels: \{(.*?)\}, variableLabels: \{(.*?)\}`)

func (r labelRecorder) Register(c prometheus.Collector) error {
	descs := make(chan *prometheus.Desc)
	go func() {
		defer close(descs)
		c.Describe(descs)
	}()
	for desc := range descs {
		lists := labelPattern.FindStringSubmatch(desc.String())
		for label := range strings.SplitSeq(lists[1]+","+lists[2], ",") {
			if name, _, _ := strings.Cut(label, "="); name != "" {
				r.names[name] = true
			}
		}
	}
	return nil
}

func scrape(t *testing.T, registry *prometheus.Registry) string {
	t.Helper()
	code, text := serve(promhttp.HandlerFor(registry, promhttp.HandlerOpts{}), httptest.NewRequest("GET", "/", nil))
	if code != http.StatusOK {
		t.Fatalf("the scrape failed: %s", text)
	}
	return text
}

func TestGuest_RegistryWithStavesLabels(t *testing.T) {
	testkit.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		startWith := func(r prometheus.Registerer) *stave.Server {
			return start(t, stave.Config{
				Registerer: r, Backup: stave.BackupConfig{Dir: t.TempDir()}, ZooKeeper: stave.ZooKeeperConfig{
					Listener: testkit.Must(memnet.New().Host("n1").Listen("127.0.0.1:2181"))(t),
				},
			})
		}
		recorder := labelRecorder{Registerer: prometheus.NewRegistry(), names: map[string]bool{}}
		startWith(recorder)

		labels := prometheus.Labels{}
		for _, name := range slices.Sorted(maps.Keys(recorder.names)) {
			labels[name] = "host"
		}
		registry := prometheus.NewRegistry()
		s := startWith(prometheus.WrapRegistererWith(labels, registry))
		testkit.Must(s.Client().Put(t.Context(), "k", nil))(t)

		term := regexp.MustCompile(`(?m)^stave_raft_term\{.*node="host".*stave_node="n1"`)
		if text := scrape(t, registry); !term.MatchString(text) {
			t.Errorf("the metrics do not match %s:\n%s", term, text)
		}
		for _, name := range slices.Sorted(maps.Keys(labels)) {
			registry := prometheus.NewRegistry()
			s := startWith(prometheus.WrapRegistererWith(prometheus.Labels{name: "host"}, registry))
			scrape(t, registry)
			if err := s.Close(); err != nil || scrape(t, registry) != "" {
				t.Errorf("with the label %s, metrics remain after Close, or it failed: %v", name, err)
			}
		}
	})
}

func TestGuest_EmbeddedClientHasMetrics(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		registry := prometheus.NewRegistry()
		cl := stavetest.NewCluster(t, 3, func(cfg *stave.Config) { cfg.Registerer = registry })
		remote := cl.Client(client.WithRegisterer(registry))
		testkit.Must(remote.Put(t.Context(), "k", nil))(t)
		testkit.Must(cl.Server("n2").Client().Put(t.Context(), "k", nil))(t)

		text := scrape(t, registry)
		for _, name := range []string{"stave-client", "node n2"} {
			attempts := regexp.MustCompile(`stave_client_attempts_total\{client_name="` + name + `"\} [1-9]`)
			if !attempts.MatchString(text) {
				t.Errorf("the metrics do not match %s", attempts)
			}
		}
	})
}
