package tablet

import "time"

var (
	StartWith   = start
	ReceiveStep = receiveStep
)

// Age simulates a process pause. It makes the lease older, but does not let any goroutine run.
func (s *Server) Age(d time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.reg.deadline = s.mu.reg.deadline.Add(-d)
}
