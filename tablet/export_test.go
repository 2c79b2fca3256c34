package tablet

import "time"

var (
	StartWith   = start
	ReceiveStep = receiveStep
)

// Age simulates a process pause by making the lease older without running any goroutine.
func (s *Server) Age(d time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.reg.deadline = s.mu.reg.deadline.Add(-d)
}
