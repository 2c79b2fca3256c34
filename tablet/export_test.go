package tablet

import "time"

var (
	StartWith   = start
	ReceiveStep = receiveStep
)

// Age makes the lease older without running any goroutine, as a pause of the process does.
func (s *Server) Age(d time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.reg.deadline = s.mu.reg.deadline.Add(-d)
}
