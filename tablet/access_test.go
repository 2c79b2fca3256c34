package tablet

import (
	"testing"
)

func TestAccess_OnlySyncAndReadOverlap(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		s.follow(0)
		l := s.replica()
		modes := []access{readAccess, scanAccess, syncAccess, exclusiveAccess, writeAccess}
		for _, first := range modes {
			for _, second := range modes {
				release := make(chan error)
				inBackground(t, func() error { return l.withLog(t.Context(), first, inAnyRole, func() error { return <-release }) })
				waiting := inBackground(t, func() error { return l.withLog(t.Context(), second, inAnyRole, inAnyRole) })

				hasRun := len(waiting.result) > 0
				mayOverlap := first != second && max(first, second) == syncAccess
				if hasRun != mayOverlap {
					t.Errorf("access %d ran during access %d: %t, want %t", second, first, hasRun, mayOverlap)
				}
				close(release)
				waiting.wantResult(nil)
			}
		}
	})
}
