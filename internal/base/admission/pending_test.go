package admission

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestListener_ReplacesOnlyStalledConnections(t *testing.T) {
	const (
		limit = 16
		never = time.Hour
	)
	stall := func(c *Conn) { c.TimeStall() }
	dribble := func(c *Conn) {
		for c.ctx.Err() == nil {
			stop := c.TimeStall()
			time.Sleep(strangerPatience / 10)
			stop()
		}
	}
	flood := func(c *Conn) { _, _ = c.Read(make([]byte, freeBytes)) }
	awaitServer := func(*Conn) {}

	for name, tt := range map[string]struct {
		behave          func(*Conn)
		oneHost, member bool
		want            time.Duration
	}{
		"silent":                        {behave: stall, want: strangerPatience},
		"slow":                          {behave: dribble, want: strangerPatience},
		"flooding":                      {behave: flood, want: strangerPatience},
		"silent member":                 {behave: stall, oneHost: true, member: true, want: memberPatience},
		"waiting for the server":        {behave: awaitServer, want: never},
		"member waiting for the server": {behave: awaitServer, oneHost: true, member: true, want: never},
		"crowd waiting for the server":  {behave: awaitServer, oneHost: true, want: never},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := backlog{conns: make(chan *eagerConn, 1)}
				l := NewListener(b, limit, func() {})
				var conns []*Conn
				accept := func(host byte) *Conn {
					b.conns <- &eagerConn{host: host}
					c, _ := l.Accept() // the backlog is open
					return ConnOf(c)
				}

				if tt.member {
					c := accept(0)
					_ = c.Admit(Principal{}, Limits{}, 0) // there is no charge that could fail
					conns = append(conns, c)
				}
				for host := range byte(limit) {
					if tt.oneHost {
						host = 0
					}
					c := accept(host)
					conns = append(conns, c)
					go tt.behave(c)
				}
				synctest.Wait()

				start := time.Now()
				time.AfterFunc(never, func() { _ = conns[limit-1].Close() })
				newcomer := accept(limit)
				if got := time.Since(start); got != tt.want {
					t.Errorf("a new connection waited for %s, want %s", got, tt.want)
				}

				for _, c := range append(conns, newcomer) {
					c.Abort()
					_ = c.Close()
				}
				if len(l.hosts) > 0 {
					t.Errorf("%d hosts have leaked", len(l.hosts))
				}
				time.Sleep(strangerPatience)
			})
		})
	}
}

// The backlog of a host stays full, while the server is slow to finish its handshakes.
func TestListener_RefusesOnlyHostsWithoutClients(t *testing.T) {
	const limit = 16
	for name, tt := range map[string]struct {
		admitted    int
		wantRefused bool
	}{
		"flood":                   {wantRefused: true},
		"flood with a few logins": {admitted: limit / 2, wantRefused: true},
		"load balancer":           {admitted: limit},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := backlog{conns: make(chan *eagerConn, 1)}
				l := NewListener(b, limit, func() {})

				for i := range tt.admitted + limit {
					b.conns <- &eagerConn{}
					c, _ := l.Accept() // the backlog is open
					defer c.Close()
					if i < tt.admitted {
						_ = ConnOf(c).Admit(Principal{}, Limits{}, 0) // there is no charge that could fail
					}
				}

				next := &eagerConn{}
				b.conns <- next
				close(b.conns)
				go func() { _, _ = l.Accept() }() // the connection shows the result

				time.Sleep(2 * memberPatience)
				if refused := next.closed.Load(); refused != tt.wantRefused {
					t.Errorf("refused = %t, want %t", refused, tt.wantRefused)
				}
			})
		})
	}
}
