package node

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/propagation"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/stavedb/stave"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/base/latency"
	"github.com/stavedb/stave/internal/testing/testcluster"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testmetrics"
	zk "github.com/stavedb/stave/internal/testing/testzk"
)

const (
	requestsMetric = "stave_server_requests_total"
	durationMetric = "stave_server_request_duration_seconds"
	phaseMetric    = "stave_raft_write_phase_seconds"
)

// observedCluster is three nodes that share a registry and a span exporter.
type observedCluster struct {
	*testcluster.Cluster
	t       *testing.T
	metrics *prometheus.Registry
	tracing *sdktrace.TracerProvider
	spans   *tracetest.InMemoryExporter
}

func startObserved(t *testing.T) *observedCluster {
	c := &observedCluster{t: t, metrics: prometheus.NewRegistry(), spans: tracetest.NewInMemoryExporter()}
	c.tracing = sdktrace.NewTracerProvider(sdktrace.WithSyncer(c.spans))
	c.Cluster = testcluster.Start(t, testcluster.Options{Size: 3, SyncTime: time.Millisecond}, func(cfg *stave.Config) {
		cfg.Registerer = c.metrics
		cfg.TracerProvider = c.tracing
		cfg.ZooKeeper = stave.ZooKeeperConfig{Addr: cfg.ID + ":2181", Plaintext: true}
	})
	return c
}

func (c *observedCluster) wantCount(want int, name string, labels ...string) {
	c.t.Helper()
	if got := testmetrics.Count(c.t, c.metrics, name, labels...); got != want {
		c.t.Errorf("%s%q = %d, want %d", name, labels, got, want)
	}
}

// wantSpan returns the only span with the given name and code.
func (c *observedCluster) wantSpan(name, code string) tracetest.SpanStub {
	c.t.Helper()
	spans := slices.DeleteFunc(c.spans.GetSpans(), func(s tracetest.SpanStub) bool {
		return s.Name != name || attributeOf(s, "stave.code").AsString() != code
	})
	if len(spans) != 1 {
		c.t.Fatalf("%d spans are named %q and have the code %s, want 1", len(spans), name, code)
	}
	return spans[0]
}

func attributeOf(s tracetest.SpanStub, key attribute.Key) attribute.Value {
	set := attribute.NewSet(s.Attributes...)
	value, _ := set.Value(key)
	return value
}

// entrance is one way to put and get a key.
type entrance struct {
	put, get func(ctx context.Context, key string) error
	// continuesTrace is set if the spans must belong to the trace of the context.
	continuesTrace bool
}

func viaClient(cl *client.Client, continuesTrace bool) entrance {
	return entrance{
		put: func(ctx context.Context, key string) error {
			_, err := cl.Put(ctx, key, nil)
			return err
		},
		get: func(ctx context.Context, key string) error {
			_, _, err := cl.Get(ctx, key)
			return err
		},
		continuesTrace: continuesTrace,
	}
}

// withoutTrace hides the caller's trace, which would prevent batching.
func withoutTrace(t *testing.T, e entrance) entrance {
	return entrance{
		put: func(_ context.Context, key string) error { return e.put(t.Context(), key) },
		get: func(_ context.Context, key string) error { return e.get(t.Context(), key) },
	}
}

// connect returns a connection that stays on one node, which a client would leave for the leader.
func connect(t *testing.T, c *testcluster.Cluster, id string) *grpc.ClientConn {
	conn := testkit.Must(grpc.NewClient("passthrough:///"+c.Server(id).APIAddr(), grpc.WithContextDialer(c.Dial),
		grpc.WithTransportCredentials(insecure.NewCredentials())))(t)
	t.Cleanup(func() { _ = conn.Close() })
	return conn
}

func (c *observedCluster) viaStub(id string) entrance {
	kv := pb.NewKVClient(connect(c.t, c.Cluster, id))
	return entrance{
		put: func(ctx context.Context, key string) error {
			_, err := kv.Put(ctx, &pb.PutRequest{Key: key})
			return err
		},
		get: func(ctx context.Context, key string) error {
			_, err := kv.Get(ctx, &pb.GetRequest{Key: key})
			return err
		},
	}
}

func (c *observedCluster) viaHTTP(id string) entrance {
	handler := c.Server(id).Handler(stave.WithoutAuthentication())
	call := func(method, body string) func(context.Context, string) error {
		return func(ctx context.Context, key string) error {
			r := httptest.NewRequestWithContext(c.t.Context(), method, "http://127.0.0.1/v1/kv/"+key, strings.NewReader(body))
			propagation.TraceContext{}.Inject(ctx, propagation.HeaderCarrier(r.Header))
			if code, text := serve(handler, r); code != http.StatusOK {
				return errors.New(text)
			}
			return nil
		}
	}
	return entrance{put: call(http.MethodPut, "{}"), get: call(http.MethodGet, ""), continuesTrace: true}
}

func TestMetrics_SameForEveryEntrance(t *testing.T) {
	testkit.Slow(t)
	for name, open := range map[string]func(c *observedCluster) entrance{
		"batched": func(c *observedCluster) entrance { return viaClient(c.Client(), false) },
		"unary":   func(c *observedCluster) entrance { return viaClient(c.Client(client.WithBatching(false)), false) },
		"traced": func(c *observedCluster) entrance {
			return viaClient(c.Client(client.WithTracerProvider(c.tracing)), true)
		},
		"forwarded": func(c *observedCluster) entrance { return c.viaStub(c.Followers()[0]) },
		"HTTP":      func(c *observedCluster) entrance { return c.viaHTTP(c.Followers()[0]) },
		"embedded in the leader": func(c *observedCluster) entrance {
			return withoutTrace(c.t, viaClient(c.Server(c.Leader()).Client(), false))
		},
		"embedded in a follower": func(c *observedCluster) entrance {
			return withoutTrace(c.t, viaClient(c.Server(c.Followers()[0]).Client(), false))
		},
		"embedded in the leader and traced": func(c *observedCluster) entrance {
			return viaClient(c.Server(c.Leader()).Client(), true)
		},
		"embedded in a follower and traced": func(c *observedCluster) entrance {
			return viaClient(c.Server(c.Followers()[0]).Client(), true)
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := startObserved(t)
				checkEntrance(c, open(c))
			})
		})
	}
}

// checkEntrance checks the metrics and spans of a write and a read that succeed, and of two that fail.
func checkEntrance(c *observedCluster, e entrance) {
	t := c.t
	ctx, job := c.tracing.Tracer("test").Start(t.Context(), "job")
	defer job.End()

	testkit.NoError(t, e.put(ctx, "k"))
	testkit.NoError(t, e.get(ctx, "k"))
	testkit.Must(c.Client().Do(t.Context(), catalog.SetLimits{Limits: catalog.Limits{Bytes: 1}}))(t)
	phases := testmetrics.Count(t, c.metrics, phaseMetric)
	wantError(t, e.put(ctx, "new"), "quota")
	c.wantCount(phases+3, phaseMetric)
	_ = e.get(ctx, "new") // only some clients report a missing key as an error
	synctest.Wait()

	c.wantCount(2, durationMetric, "method=KV/Put")
	c.wantCount(2, durationMetric, "method=KV/Get")
	for _, want := range []struct{ method, span, code string }{
		{"KV/Put", "propose PutKV", "OK"},
		{"KV/Put", "propose PutKV", catalog.ErrNoSpace.String()},
		{"KV/Get", "read KV/Get", "OK"},
		{"KV/Get", "read KV/Get", catalog.ErrKeyNotExist.String()},
	} {
		c.wantCount(1, requestsMetric, "method="+want.method, "code="+want.code)
		span := c.wantSpan(want.span, want.code)
		if inTrace := span.SpanContext.TraceID() == job.SpanContext().TraceID(); inTrace != e.continuesTrace {
			t.Errorf("%s is in the caller's trace: %t, want %t", want.span, inTrace, e.continuesTrace)
		}
	}

	put := c.wantSpan("propose PutKV", "OK")
	replication := attributeOf(put, "stave.replication_seconds").AsFloat64()
	if took := put.EndTime.Sub(put.StartTime).Seconds(); replication <= 0 || replication > took {
		t.Errorf("a put of %g s has %g s of replication, want at least a sync", took, replication)
	}
}

func TestMetrics_ZooKeeperRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startObserved(t)
		conn := testkit.Must(c.Dial(t.Context(), c.Followers()[0]+":2181"))(t)
		session := testkit.Must(zk.Connect(conn, zk.Session{Timeout: 10 * time.Second}))(t)
		defer session.Close()

		for _, r := range []zk.Request{
			zk.Create("/a", nil, 0), zk.Create("/a", nil, 0), zk.GetData("/a", false), zk.GetData("/b", false), zk.Raw(12345),
		} {
			testkit.Must(session.Do(r))(t)
		}

		for _, want := range [][2]string{
			{"create", "OK"}, {"create", "NODEEXISTS"}, {"getData", "OK"}, {"getData", "NONODE"}, {"unsupported", "-6"},
		} {
			c.wantCount(1, requestsMetric, "method=ZooKeeper/"+want[0], "code="+want[1])
			c.wantSpan("ZooKeeper/"+want[0], want[1])
		}
		c.wantCount(2, durationMetric, "method=ZooKeeper/create")

		isSession := func(a *pb.AccountLoad) bool {
			return strings.HasPrefix(a.GetAccount(), state.ZooKeeperActor) && a.GetCommands() == 2
		}
		if load := statusAt(
			t,
			c.Cluster,
			c.Leader(),
		).GetWrites(); !slices.ContainsFunc(
			load.GetBusiestAccounts(),
			isSession,
		) {
			t.Errorf("the recent writes are %v, want an account with the session's two", load)
		}
	})
}

// statusAt returns the status that one node serves.
func statusAt(t *testing.T, c *testcluster.Cluster, id string) *pb.StatusResponse {
	t.Helper()
	conn := connect(t, c, id)
	return testkit.Must(pb.NewClusterClient(conn).Status(t.Context(), &pb.StatusRequest{QueryMembers: true}))(t)
}

// largeValue is the size of the values that the busiest account writes.
const largeValue = 32 << 10

// slowApply delays the state machine for each large value.
type slowApply struct{ delay atomic.Int64 }

func (s *slowApply) BeforeCommand(cmd catalog.Command) {
	if put, ok := cmd.(catalog.PutKV); ok && len(put.Value) == largeValue {
		time.Sleep(time.Duration(s.delay.Load()))
	}
}

func (*slowApply) AfterEntry(*state.State) {}

// One account's large writes slow down another's. A follower's status names that account, and each cause of a delay
// appears in its own phase. A fast period before the delay does not hide it.
func TestStatus_ShowsWhoAndWhatSlowsWrites(t *testing.T) {
	testkit.Slow(t)
	const delay = 40 * time.Millisecond
	type slowParts struct{ disk, replication, apply bool }

	for name, want := range map[string]slowParts{
		"disk": {disk: true, replication: true}, "network": {replication: true}, "state machine": {apply: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				machine := &slowApply{}
				c := testcluster.Start(t, testcluster.Options{Size: 3, Observer: machine})
				bulk := c.Client()  // on the host client1
				light := c.Client() // on the host client2
				for i := range 500 {
					testkit.Must(light.Put(t.Context(), fmt.Sprint(i), nil))(t)
				}

				leader := c.Leader()
				for _, id := range c.IDs() {
					switch name {
					case "disk":
						c.Disk(id).SetSyncTime(delay)
					case "network":
						c.Network.Delay(leader, id, delay)
					default:
						machine.delay.Store(int64(delay))
					}
				}
				writeFor(t, 2*latency.WindowHalf+time.Second, map[*client.Client]int{bulk: largeValue, light: 1})

				status := statusAt(t, c, c.Followers()[0])
				accounts := status.GetWrites().GetBusiestAccounts()
				if len(accounts) < 2 || accounts[0].GetAccount() != "client1" || accounts[1].GetAccount() != "client2" {
					t.Fatalf("the busiest accounts are %v, want client1 and then client2", accounts)
				}

				isSlow := func(micros uint64) bool { return time.Duration(micros)*time.Microsecond > delay/4 }
				for _, m := range status.GetMembers() {
					got := slowParts{
						isSlow(m.GetLogSyncUs()),
						isSlow(accounts[1].GetReplicationUs()),
						isSlow(accounts[1].GetApplyUs()),
					}
					if got != want {
						t.Errorf("slow parts = %+v, want %+v; the account is %v, and the member %v", got, want, accounts[1], m)
					}
				}

				time.Sleep(2 * latency.WindowHalf)
				for _, a := range statusAt(t, c, leader).GetWrites().GetBusiestAccounts() {
					if a.GetBytes() >= largeValue {
						t.Errorf("the writes of %v have ended, but are still reported", a)
					}
				}
			})
		})
	}
}

// writeFor has each client write values of its size, one after another.
func writeFor(t *testing.T, d time.Duration, sizes map[*client.Client]int) {
	var writers sync.WaitGroup
	defer writers.Wait()

	end := time.Now().Add(d)
	for cl, size := range sizes {
		writers.Go(func() {
			for time.Now().Before(end) {
				if _, err := cl.Put(t.Context(), "k", make([]byte, size)); err != nil {
					t.Error(err)
					return
				}
				time.Sleep(13 * time.Millisecond) // the clients do not keep in step
			}
		})
	}
}
