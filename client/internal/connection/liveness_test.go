package connection

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestLiveness_RetiredLinkWaitsForAttempts(t *testing.T) {
	for name, tc := range map[string]struct {
		fault     fault
		isPinned  bool
		wantWaits bool
	}{
		"healthy":               {faultNone, false, true},
		"rejecting":             {faultRejecting, false, false},
		"rejecting, and pinned": {faultRejecting, true, true},
		"silent, and pinned":    {faultSilent, true, false},
	} {
		v := newLiveness()
		var a Attempt
		v.Start(&a, ExpectNothing, tc.isPinned)
		v.setFault(tc.fault)
		v.retire()
		wantEqual(t, name+": waits", !v.isFinished(), tc.wantWaits)

		v.Finish(&a)
		wantEqual(t, name+": is finished after the attempt", v.isFinished(), true)
	}
}

// timeToFault ticks until the node has a fault.
func timeToFault(v *Liveness) time.Duration {
	start := time.Now()
	for v.currentFault() == faultNone && time.Since(start) < time.Hour {
		time.Sleep(silenceTick)
		v.tick(MaxSilence)
	}
	return time.Since(start)
}

func TestLiveness_FalseAlarmDoublesLimitForSomeTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v := newLiveness()
		v.Start(&Attempt{}, ExpectResponse, false)
		wantEqual(t, "first limit", timeToFault(v), MaxSilence)

		v.RecordResponse()
		wantEqual(t, "limit after a false alarm", timeToFault(v), 2*MaxSilence)

		v.RecordResponse()
		time.Sleep(Memory)
		wantEqual(t, "limit long after it", timeToFault(v), MaxSilence)
	})
}

func TestLiveness_EventDoesNotReplaceResponse(t *testing.T) {
	for expects, want := range map[Expectation]time.Duration{
		ExpectReports: MaxSilence, ExpectResponse: MaxSilence - silenceTick,
	} {
		synctest.Test(t, func(t *testing.T) {
			v := newLiveness()
			v.Start(&Attempt{}, expects, false)
			v.tick(MaxSilence)
			v.RecordEvent()
			wantEqual(t, "time until the node is silent", timeToFault(v), want)
		})
	}
}
