package command

import (
	"testing"
	"time"
)

// The client record of a CLI invocation is kept for twice the timeout, within the cluster's limits.
func TestRecordTTL(t *testing.T) {
	for timeout, want := range map[time.Duration]time.Duration{
		0: time.Hour, time.Second: time.Minute, 10 * time.Second: time.Minute, 5 * time.Minute: 10 * time.Minute,
		31 * time.Minute: time.Hour,
	} {
		if got := (&Invocation{Timeout: timeout}).recordTTL(); got != want {
			t.Errorf("with --timeout %s, recordTTL() = %s, want %s", timeout, got, want)
		}
	}
}
