package client

import (
	"context"
	"errors"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client/internal/call"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// wipedFirstNode simulates a member that lost its data and bootstrapped a new cluster. It returns
// the original three-node cluster (c1), the accidental one-node cluster (c2), and a function that
// creates clients. The node of c2 runs at the address of c1's first member.
func wipedFirstNode(t *testing.T) (original, accidental *fake, connect func(endpoints string, opts ...Option) *Client) {
	t.Helper()
	original = newFake(t, 3)
	accidental = newFake(t, 1)
	original.leader = "n2"
	accidental.nodes[0].cluster = "c2"
	dial := WithDialer(func(ctx context.Context, addr string) (net.Conn, error) {
		if addr == "n1:7401" {
			return accidental.net.Host("client").Dial(ctx, addr)
		}
		return original.net.Host("client").Dial(ctx, addr)
	})

	return original, accidental, func(endpoints string, opts ...Option) *Client {
		c, err := New(strings.Fields(endpoints), append(opts, dial)...)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = c.Close() })
		return c
	}
}

var countWrite = catalog.AllocateIDs{Counter: "writes", Count: 1}

func TestDiscover_IgnoresAccidentalCluster(t *testing.T) {
	for name, fault := range map[string]func(*fake){
		"healthy": func(*fake) {},
		"slow": func(f *fake) {
			f.net.Delay("n2", "client", 300*time.Millisecond)
			f.net.Delay("n3", "client", 300*time.Millisecond)
		},
		"stopped": func(f *fake) { f.nodes[2].stop() },
		"silent":  func(f *fake) { f.net.CutBoth("client", "n3") },
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				original, accidental, connect := wipedFirstNode(t)
				fault(original)
				resolver := WithResolver(func(context.Context, string) ([]string, error) {
					time.Sleep(time.Second)
					return []string{"n1", "n2", "n3"}, nil
				})

				for _, endpoints := range []string{
					"n1:7401 n2:7401 n3:7401", "n3:7401 n2:7401 n1:7401", "n1:7401 n2:7401", "dns:///stave:7401",
					"n1:7401 dns:///stave:7401",
				} {
					if _, err := connect(endpoints, resolver).Do(t.Context(), countWrite); err != nil ||
						accidental.counter("writes") != 0 {
						t.Fatalf("endpoints %s: error = %v, writes to the wrong cluster = %d; want nil and 0", endpoints, err,
							accidental.counter("writes"))
					}
				}
			})
		})
	}
}

func TestDiscover_AmbiguousEndpoints(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 4)
		f.nodes[2].cluster = "c2"
		f.nodes[3].cluster = "c2"
		_, err := f.client().Do(t.Context(), countWrite)
		if !errors.Is(err, catalog.ErrUnavailable) ||
			!strings.Contains(err.Error(), "n2:7401 is in cluster c1, n3:7401 is in cluster c2") || f.counter("writes") != 0 {
			t.Errorf("error = %v after %d writes, want a cluster mismatch and no writes", err, f.counter("writes"))
		}
	})
}

func TestDiscover_DeadEndpoint(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		original, _, connect := wipedFirstNode(t)
		original.net.CutBoth("client", "n3")
		for endpoints, limit := range map[string]time.Duration{
			"n9:7401 n2:7401": 0, "n9:7401 n1:7401": 0, "n3:7401 n2:7401": time.Second / 2,
			"n3:7401 n1:7401": time.Second / 2,
		} {
			start := time.Now()
			_, err := connect(endpoints, WithConnectTimeout(time.Second)).Do(t.Context(), countWrite)
			if took := time.Since(start); err != nil || took > limit {
				t.Errorf("endpoints %s: call returned %v after %s, want success within %s", endpoints, err, took, limit)
			}
		}
	})
}

func TestDiscover_OriginalClusterReturns(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		original, _, connect := wipedFirstNode(t)
		original.net.CutBoth("client", "n2")
		c := connect("n1:7401 n2:7401")
		if _, err := c.Do(t.Context(), countWrite); err != nil {
			t.Fatal(err)
		}
		original.net.HealAll()
		time.Sleep(call.MaxBackoff + silenceTick)
		if _, err := c.Do(t.Context(), countWrite); !errors.Is(err, catalog.ErrRestored) {
			t.Errorf("got %v, want RESTORED", err)
		}
	})
}

// An earlier failure of a member does not imply that the client's cluster was replaced.
func TestPool_DoesNotFollowAccidentalCluster(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 2)
		f.leader = "n2"
		f.nodes[1].stop()
		c, err := New(f.endpoints()[:1], WithDialer(f.net.Host("client").Dial), WithFollowRestore())
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()

		if _, err := c.Do(t.Context(), countWrite); err != nil {
			t.Fatal(err)
		}

		f.nodes[0].stop()
		f.locked(func() {
			f.nodes = []*fakeNode{f.start("n1", "n1:7401"), f.start("n2", "n2:7401")}
			f.nodes[0].cluster = "c2"
		})

		f.net.Delay("n2", "client", 300*time.Millisecond)
		f.hook(func(n *fakeNode, req any) error {
			if n.cluster == "c2" {
				t.Errorf("the wrong cluster received a %T", req)
			}
			return nil
		}, nil)

		time.Sleep(time.Second)
		if _, err := c.Do(t.Context(), countWrite); err != nil {
			t.Error(err)
		}
	})
}

// A one-node cluster does not serve even a read while a slow endpoint may still turn out to be in a larger one.
func TestDiscover_WaitsForSlowEndpoint(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		original, accidental, connect := wipedFirstNode(t)
		original.leader = ""
		original.net.Delay("n2", "client", 400*time.Millisecond)
		withKey(original)

		c := connect("n1:7401 n2:7401")
		mustRead(t, c)
		testkit.Must(c.Do(t.Context(), countWrite))(t)
		wantEqual(t, "writes to the wrong cluster", accidental.counter("writes"), 0)
	})
}

func TestDiscover_DialsUntilMajorityIsKnown(t *testing.T) {
	for name, tc := range map[string]struct {
		leader    string
		endpoints string
		want      int
	}{
		"advertised addresses":  {leader: "n1", endpoints: "n1:7401 n2:7401 n3:7401", want: 1},
		"node without a leader": {endpoints: "n1:7401 n2:7401 n3:7401", want: 2},
		"other addresses":       {leader: "n1", endpoints: "alias-n1:7401 alias-n2:7401 alias-n3:7401", want: 2},
		"one address":           {leader: "n1", endpoints: "alias-n1:7401", want: 1},
	} {
		inBubble(t, func(t *testing.T) {
			f := withKey(newFake(t, 3))
			f.leader = tc.leader
			dial := func(ctx context.Context, addr string) (net.Conn, error) {
				return f.dial(ctx, strings.TrimPrefix(addr, "alias-"))
			}
			c := testkit.Must(New(strings.Fields(tc.endpoints), WithDialer(dial)))(t)
			defer c.Close()

			mustRead(t, c)
			time.Sleep(time.Minute)
			wantEqual(t, name+": dials", f.takeDials(), tc.want)
		})
	}
}

func TestPool_FollowsFromOneNodeToLargerCluster(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		lost := newFake(t, 1)
		recovered := newFake(t, 3)
		lost.nodes[0].cluster = "c0"
		var current atomic.Pointer[fake]
		current.Store(lost)
		c, err := New(lost.endpoints(), WithFollowRestore(),
			WithDialer(func(ctx context.Context, addr string) (net.Conn, error) {
				return current.Load().net.Host("client").Dial(ctx, addr)
			}))
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()

		if _, err := c.Do(t.Context(), countWrite); err != nil {
			t.Fatal(err)
		}

		current.Store(withKey(recovered))
		lost.nodes[0].stop()
		mustRead(t, c)
	})
}

func TestConnectTimeout_ExcludesSlowLookup(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := withKey(newFake(t, 1))
		c, err := New([]string{"dns:///stave:7401"}, WithDialer(f.net.Host("client").Dial), WithConnectTimeout(time.Second),
			WithResolver(func(ctx context.Context, _ string) ([]string, error) {
				time.Sleep(6 * time.Second)
				return []string{"n1"}, ctx.Err()
			}))
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		mustRead(t, c)
	})
}
