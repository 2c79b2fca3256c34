package tablet

import "time"

var (
	StartWith   = start
	ReceiveStep = receiveStep
)

// Age simulates a process pause. It moves the lease deadline back by d without waking any
// goroutine.
func (s *Server) Age(d time.Duration) {
	s.table.mu.Lock()
	defer s.table.mu.Unlock()
	s.table.reg.deadline = s.table.reg.deadline.Add(-d)
}

// BreakDirectory makes every access to the server's own file fail, but not to its logs.
func (s *Server) BreakDirectory() error { return s.dir.db.Close() }

const MaxYieldsPerRound = maxYieldsPerRound
