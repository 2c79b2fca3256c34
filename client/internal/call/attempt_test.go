package call

import (
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
)

func TestSignalOf(t *testing.T) {
	const timeout = 2 * time.Second
	took := func(d time.Duration) flight { return flight{size: 1, took: d, left: timeout - d, timeout: timeout} }
	for name, tt := range map[string]struct {
		verdict    Verdict
		flight     flight
		class      callClass
		isCanceled bool
		want       signal
	}{
		"response":             {flight: took(0), want: signalServed},
		"response at the end":  {flight: took(timeout), isCanceled: true, want: signalServed},
		"opened stream":        {flight: took(0), class: callClass{isUnsupervised: true}},
		"rejection":            {verdict: VerdictRetry, flight: took(timeout / 2)},
		"rejection at the end": {verdict: VerdictRetry, flight: took(timeout - time.Millisecond), want: signalTimeout},
		"early cancellation":   {verdict: VerdictAmbiguous, flight: took(congestedAfter / 2), isCanceled: true},
		"late cancellation": {
			verdict: VerdictAmbiguous, flight: took(congestedAfter), isCanceled: true, want: signalTimeout,
		},
		"timeout in the client": {
			verdict: VerdictAmbiguous, flight: flight{size: 1, took: time.Millisecond, timeout: timeout},
		},
		"timeout without a size": {verdict: VerdictAmbiguous, flight: flight{took: timeout, timeout: timeout}},
	} {
		wantEqual(t, name, signalOf(tt.verdict, tt.flight, tt.class, tt.isCanceled), tt.want)
	}
}

func TestNodeFailure_Grace(t *testing.T) {
	const limit = 3 * time.Second
	for name, tt := range map[string]struct {
		failure nodeFailure
		want    time.Duration
		counts  bool
	}{
		"busy":         {nodeFailure{verdict: VerdictRetry}, 0, false},
		"no leader":    {nodeFailure{verdict: VerdictRetryElsewhere}, limit, true},
		"lost outcome": {nodeFailure{verdict: VerdictAmbiguous}, limit, true},
		"not serving":  {nodeFailure{isNotServing: true}, time.Second, true},
		"after a wait": {nodeFailure{isNotServing: true, awaited: limit - time.Millisecond}, time.Millisecond, true},
		"hurried renewal": {
			nodeFailure{verdict: VerdictAmbiguous, renewalGrace: catalog.Some(time.Second)},
			time.Second, true,
		},
	} {
		tt.failure.limit = limit
		grace, counts := tt.failure.grace()
		if grace != tt.want || counts != tt.counts {
			t.Errorf("%s: grace() = %s, %t, want %s, %t", name, grace, counts, tt.want, tt.counts)
		}
	}
}
