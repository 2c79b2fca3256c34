package zookeeper

// HoldGate takes all turns at the gate until the returned function is called. No turn may be in use.
func (s *Server) HoldGate() (resume func()) {
	g := &s.gate
	g.mu.Lock()
	defer g.mu.Unlock()

	free := g.free
	g.free = 0
	return func() {
		g.mu.Lock()
		defer g.mu.Unlock()
		for range free {
			g.free++
			g.grantLocked()
		}
	}
}

// Attaching returns the number of handshakes whose commands are in flight.
func (s *Server) Attaching() int { return len(s.attaching) }
