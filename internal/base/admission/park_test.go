package admission

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestListener_ParksStalledConnections(t *testing.T) {
	const descriptors = 16 // strangers get less than half of them
	admit := func(c *Conn, limits Limits) { _ = c.Admit(Principal{Name: "client"}, limits, 1) }

	for name, tt := range map[string]struct {
		before, after func(*Conn, Limits) // the connection loses its place in between
		strangers     int
		wantOpen      bool
	}{
		"authenticates":   {after: admit, wantOpen: true},
		"stays silent":    {},
		"has made a call": {before: func(c *Conn, _ Limits) { c.RequirePlace() }, after: admit},
		"makes a call": {after: func(c *Conn, l Limits) {
			c.RequirePlace()
			admit(c, l)
		}},
		"floods": {after: func(c *Conn, l Limits) {
			readTwice(c)
			admit(c, l)
		}},
		"strangers use their part": {strangers: descriptors / 2, after: admit},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				limits := Limits{Memory: NewBudget(1 << 20), Connections: NewBudget(descriptors)}
				b := backlog{conns: make(chan *eagerConn, 1)}
				l := NewListener(b, 1, func() {})
				l.ParkWithin(limits, 1)

				var conns []*Conn
				acceptStalling := func() *Conn {
					b.conns <- &eagerConn{}
					raw, _ := l.Accept() // the backlog is open
					c := ConnOf(raw)
					c.TimeStall()
					conns = append(conns, c)
					return c
				}

				for range tt.strangers {
					acceptStalling()
				}
				c := acceptStalling()
				if tt.before != nil {
					tt.before(c, limits)
				}
				acceptStalling()
				if tt.after != nil {
					tt.after(c, limits)
				}

				time.Sleep(HandshakeTimeout + time.Second)
				if isOpen := c.ctx.Err() == nil; isOpen != tt.wantOpen {
					t.Errorf("the connection is open = %t, want %t", isOpen, tt.wantOpen)
				}

				for _, c := range conns {
					_ = c.Close()
				}
				if used := limits.Connections.Used() + limits.Memory.Used(); used != 0 {
					t.Errorf("%d is still charged", used)
				}
			})
		})
	}
}

// Anyone can get connections parked, so they must not cost a principal anything.
func TestListener_ParkedConnectionsYieldToPrincipals(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const descriptors = 96
		limits := Limits{Memory: NewBudget(1 << 20), Connections: NewBudget(descriptors)}
		b := backlog{conns: make(chan *eagerConn, 1)}
		l := NewListener(b, 1, func() {})
		l.ParkWithin(limits, 1)
		defer l.Close()

		for range descriptors {
			b.conns <- &eagerConn{}
			raw, _ := l.Accept() // the backlog is open
			c := ConnOf(raw)
			c.TimeStall()
			c.AfterAbort(func() { _ = c.Close() })
		}

		want := len(fill(NewBudget(descriptors), ann, connectionPriority))
		if got := len(fill(limits.Connections, ann, connectionPriority)); got != want {
			t.Errorf("a principal got %d descriptors, want %d as without strangers", got, want)
		}

		synctest.Wait()
		if used := limits.Connections.Used(); used != descriptors {
			t.Errorf("%d descriptors are in use, want all %d", used, descriptors)
		}
	})
}

func readTwice(c *Conn) {
	for range 2 {
		_, _ = c.Read(make([]byte, freeBytes))
	}
}
