package raftnet

import (
	"bytes"
	"context"
	"errors"
	"io"
	"log/slog"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/stavedb/stave/internal/memnet"
	"github.com/stavedb/stave/internal/msgpack"
)

func goodHello() Hello {
	return Hello{Cluster: testCluster, From: peerOf("n2"), To: dirOf("n1"), Build: testBuild}
}

// Every mismatch is answered with its code and a reason, and the connection is
// closed; a valid hello is accepted.
func TestMux_Handshake(t *testing.T) {
	refuseDir := func(c *MuxConfig) {
		c.Admit = func(p Peer) error {
			if p.Directory != dirOf(p.Node) {
				return errors.New("directory of " + p.Node + " is known as " + dirOf(p.Node))
			}
			return nil
		}
	}
	tests := []struct {
		name   string
		mux    func(*MuxConfig)
		setup  func(*Mux)
		change func(*Hello)
		code   Code
		reason string
	}{
		{name: "good"},
		{name: "known directory", mux: refuseDir},
		{name: "cluster", change: func(h *Hello) { h.Cluster = "other" }, code: RefusedCluster, reason: `"cluster-1" here and "other" there`},
		{name: "empty cluster", change: func(h *Hello) { h.Cluster = "" }, code: RefusedCluster, reason: `""`},
		{name: "wanted another directory", change: func(h *Hello) { h.To = dirOf("n3") }, code: RefusedDirectory, reason: `"dir-of-n1", not directory "dir-of-n3"`},
		{name: "wanted nobody", change: func(h *Hello) { h.To = "" }, code: RefusedNotReady, reason: "identity"},
		{name: "wanted by node id", change: func(h *Hello) { h.To = "n1" }, code: RefusedDirectory, reason: `not directory "n1"`},
		{name: "own id", change: func(h *Hello) { h.From.Node = "n1" }, code: RefusedNode, reason: "own"},
		{name: "no id", change: func(h *Hello) { h.From.Node = "" }, code: RefusedMalformed, reason: "empty"},
		{name: "no directory", change: func(h *Hello) { h.From.Directory = "" }, code: RefusedMalformed, reason: "empty"},
		{name: "directory", mux: refuseDir, change: func(h *Hello) { h.From.Directory = "wiped" }, code: RefusedDirectory, reason: "known as dir-of-n2"},
		{
			name: "build", mux: func(c *MuxConfig) { c.MinBuild = func() uint32 { return testBuild + 1 } },
			code: RefusedBuild, reason: "build level 7",
		},
		{name: "no cluster here", setup: func(m *Mux) { m.SetCluster("") }, code: RefusedNotReady, reason: "no cluster"},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := memnet.New()
				m := newMux(t, n, "n1", tt.mux)
				if tt.setup != nil {
					tt.setup(m)
				}
				h := goodHello()
				if tt.change != nil {
					tt.change(&h)
				}
				c, err := n.Host("n2").Dial(t.Context(), addrOf("n1"))
				if err != nil {
					t.Fatal(err)
				}
				defer c.Close()
				_, err = plain(c).exchange(h)
				var refused *RefusedError
				switch {
				case tt.code == Accepted && err == nil:
				case !errors.As(err, &refused):
					t.Errorf("error %v, want code %v", err, tt.code)
				case refused.Code != tt.code || !strings.Contains(refused.Reason, tt.reason) || refused.Node != "n1":
					t.Errorf("refused %+v, want %v with %q", refused, tt.code, tt.reason)
				default:
					if _, err := c.Read(make([]byte, 1)); !errors.Is(err, io.EOF) {
						t.Errorf("after refusal: %v, want closed", err)
					}
				}
			})
		})
	}
}

// framed returns a frame with a checksum that matches.
func framed(typ frameType, payload []byte) []byte {
	return append(appendFrameHead(nil, &frame{typ: typ, payload: payload}), payload...)
}

// Data that is not a handshake is refused or dropped after five seconds at the
// latest, and leaves no goroutine (the bubble would fail).
func TestMux_Handshake_Garbage(t *testing.T) {
	hello := goodHello()
	good, err := encodeHandshake(frameHello, hello.fields)
	if err != nil {
		t.Fatal(err)
	}
	edit := func(f func(b []byte)) []byte {
		b := bytes.Clone(good)
		f(b)
		return b
	}
	tests := []struct {
		name string
		send []byte
		code Code // Accepted: there is no answer
	}{
		{name: "nothing"},
		{name: "half a head", send: good[:5]},
		{name: "half a body", send: good[:len(good)-1]},
		{name: "http", send: []byte("GET / HTTP/1.1\r\nHost: n1\r\n\r\n"), code: RefusedMalformed},
		{name: "zeros", send: make([]byte, 4096), code: RefusedMalformed},
		{name: "magic", send: edit(func(b []byte) { b[2] = 'w' }), code: RefusedMalformed},
		{name: "other version", send: edit(func(b []byte) { b[3] = 2 }), code: RefusedVersion},
		{name: "flipped bit", send: edit(func(b []byte) { b[40] ^= 4 }), code: RefusedMalformed},
		{name: "longest length", send: edit(func(b []byte) { b[4] = 255 }), code: RefusedMalformed},
		{name: "trailing byte in body", send: framed(frameHello, append(bytes.Clone(good[frameHead:]), 0)), code: RefusedMalformed},
		{name: "a request", send: framed(frameRequest, good[frameHead:]), code: RefusedMalformed},
		{name: "string beyond body", send: framed(frameHello, []byte{0x94, 0xd9, 200}), code: RefusedMalformed},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := memnet.New()
				newMux(t, n, "n1", nil)
				c, err := n.Host("n2").Dial(t.Context(), addrOf("n1"))
				if err != nil {
					t.Fatal(err)
				}
				defer c.Close()
				start := time.Now()
				if _, err := c.Write(tt.send); err != nil {
					t.Fatal(err)
				}
				var w Welcome
				err = readHandshake(c, frameWelcome, maxWelcome, w.fields)
				if tt.code == Accepted {
					if !errors.Is(err, io.EOF) || time.Since(start) != stallAfter {
						t.Errorf("got %+v, %v after %v", w, err, time.Since(start))
					}
				} else if err != nil || w.Code != tt.code || time.Since(start) > time.Second {
					t.Errorf("got %+v, %v, want code %v", w, err, tt.code)
				}
			})
		})
	}
}

// noted is a Resolver that records the unreachable addresses.
type noted struct {
	anyNode
	unreachable []string
}

func (n *noted) Unreachable(directory, addr string) {
	n.unreachable = append(n.unreachable, directory+" at "+addr)
}

// The dialling side validates the answer by the same rules. For every mismatch the
// address is reported to the resolver.
func TestMux_Dial_Mismatch(t *testing.T) {
	other := func(node, directory string) func(*MuxConfig) {
		return func(c *MuxConfig) { c.Self.Node, c.Self.Directory = node, directory }
	}
	tests := []struct {
		name  string
		there func(*MuxConfig) // changes the node that listens at n2's address
		here  func(*MuxConfig)
		setup func(*Mux)
		code  Code // Accepted: no refusal, because no node answers
	}{
		{name: "another node", there: other("n3", dirOf("n3")), code: RefusedDirectory},
		{name: "another directory of the node", there: other("n2", "new"), code: RefusedDirectory},
		{name: "another cluster", setup: func(m *Mux) { m.SetCluster("other") }, code: RefusedCluster},
		{name: "not admitted here", here: func(c *MuxConfig) { c.Admit = refuseAll }, code: RefusedDirectory},
		{name: "not admitted there", there: func(c *MuxConfig) { c.Admit = refuseAll }, code: RefusedDirectory},
		{name: "old build", here: func(c *MuxConfig) { c.MinBuild = func() uint32 { return testBuild + 1 } }, code: RefusedBuild},
		{name: "nobody", setup: func(m *Mux) { _ = m.Close() }},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n, book := memnet.New(), &noted{}
				here := newMux(t, n, "n1", func(c *MuxConfig) {
					c.Resolver = book
					if tt.here != nil {
						tt.here(c)
					}
				})
				there := newMux(t, n, "n2", tt.there)
				if tt.setup != nil {
					tt.setup(there)
				}
				_, err := here.connect(t.Context(), dirOf("n2"), laneCalls)
				var refused *RefusedError
				if errors.As(err, &refused) != (tt.code != Accepted) || (refused != nil && refused.Code != tt.code) || err == nil {
					t.Errorf("error %v, want code %v", err, tt.code)
				}
				if d := cmp.Diff([]string{dirOf("n2") + " at " + addrOf("n2")}, book.unreachable); d != "" {
					t.Errorf("reported as unreachable: %s", d)
				}
			})
		})
	}
}

func refuseAll(Peer) error { return errors.New("set back to an older copy") }

// The dialling side refuses a node that answers with another directory than the
// wanted one, even if the accepting side does not check it.
func TestMux_Dial_LyingWelcome(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := memnet.New()
		here := newMux(t, n, "n1", nil)
		l, err := n.Host("n2").Listen(addrOf("n2"))
		if err != nil {
			t.Fatal(err)
		}
		defer l.Close()
		go func() {
			c, err := l.Accept()
			if err != nil {
				return
			}
			_ = readHandshake(c, frameHello, maxHello, new(Hello).fields)
			p := peerOf("n2")
			p.Directory = "new"
			w := Welcome{Cluster: testCluster, Peer: p, Build: testBuild}
			b, _ := encodeHandshake(frameWelcome, w.fields)
			_, _ = c.Write(b)
		}()
		_, err = here.connect(t.Context(), dirOf("n2"), laneCalls)
		var refused *RefusedError
		if !errors.As(err, &refused) || refused.Code != RefusedDirectory || !strings.Contains(refused.Reason, `"new" answered`) {
			t.Errorf("error %v", err)
		}
		if k := n.Open(); k > 1 { // the listener's end
			t.Errorf("%d ends open", k)
		}
	})
}

// Identity questions are answered without a cluster on either side, with the data of
// the owner, and end in time if the other node is silent or unreachable.
func TestAskIdentity(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := memnet.New()
		want := strings.Repeat("much of a cluster", 1000)
		m := newMux(t, n, "n1", func(c *MuxConfig) { c.Identity = func() ([]byte, error) { return []byte(want), nil } })
		m.SetCluster("")
		asks := newMux(t, n, "n2", nil)
		asks.SetCluster("")
		ask := func(ctx context.Context, addr string) error {
			p, got, err := asks.AskIdentity(ctx, addr)
			if err == nil && (p != peerOf("n1") || string(got) != want) {
				t.Errorf("%+v says %.40q", p, got)
			}
			return err
		}
		if err := ask(t.Context(), addrOf("n1")); err != nil {
			t.Fatal(err)
		}
		start := time.Now()
		n.Cut("n1", "n2")
		if err := ask(t.Context(), addrOf("n1")); err == nil || time.Since(start) != stallAfter {
			t.Errorf("unreachable: %v after %v", err, time.Since(start))
		}
		n.HealAll()
		mute, err := n.Host("n9").Listen("n9:1")
		if err != nil {
			t.Fatal(err)
		}
		defer mute.Close()
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if err := ask(ctx, "n9:1"); !errors.Is(err, context.DeadlineExceeded) && !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("mute: %v", err)
		}
	})
}

func FuzzReadHello(f *testing.F) {
	fuzzHandshake(f, frameHello, maxHello, goodHello(), (*Hello).fields)
}

func FuzzReadWelcome(f *testing.F) {
	w := Welcome{Code: RefusedNode, Reason: "no", Cluster: "c", Peer: peerOf("n1"), Build: 9, Identity: []byte("much")}
	fuzzHandshake(f, frameWelcome, maxWelcome, w, (*Welcome).fields)
}

// fuzzHandshake checks that every accepted input is the only encoding of its value.
func fuzzHandshake[T any](f *testing.F, typ frameType, limit int, seed T, fields func(*T, *msgpack.Codec)) {
	encode := func(v *T) ([]byte, error) {
		return encodeHandshake(typ, func(c *msgpack.Codec) { fields(v, c) })
	}
	b, err := encode(&seed)
	if err != nil {
		f.Fatal(err)
	}
	f.Add(b[frameHead:])
	f.Add([]byte{0x95, 0xdd, 255, 255, 255, 255})
	f.Fuzz(func(t *testing.T, body []byte) {
		b := framed(typ, body)
		var v T
		if err := readHandshake(bytes.NewReader(b), typ, limit, func(c *msgpack.Codec) { fields(&v, c) }); err != nil {
			return
		}
		if again, err := encode(&v); err != nil || !bytes.Equal(again, b) {
			t.Errorf("%+v encodes to %x (%v), came from %x", v, again, err, b)
		}
	})
}

// The refusals of a node that tries repeatedly are logged once a minute.
func TestMux_Handshake_LogsSparingly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := memnet.New()
		var log bytes.Buffer
		m := newMux(t, n, "n1", func(c *MuxConfig) { c.Logger = slog.New(slog.NewTextHandler(&log, nil)) })
		other := newMux(t, n, "n2", nil)
		other.SetCluster("other")
		for range 1200 {
			if _, err := other.connect(t.Context(), dirOf("n1"), laneCalls); !errors.As(err, new(*RefusedError)) {
				t.Fatal(err)
			}
			time.Sleep(100 * time.Millisecond)
		}
		_ = m.Close()
		if k := strings.Count(log.String(), "handshake refused"); k != 2 {
			t.Errorf("%d lines in two minutes:\n%s", k, log.String())
		}
	})
}
