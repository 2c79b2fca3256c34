// Package testkit contains what the tests of any package may need: error checks, polling, reserved
// ports, temporary files in memory, and the choice between a quick and a full run. It imports nothing
// from Stave.
package testkit

import (
	"cmp"
	"errors"
	"testing"
	"time"
)

// NoError fails the test at once unless err is nil.
func NoError(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// Must unwraps the results of a call, and fails the test at once if the call returned an error:
//
//	data := testkit.Must(os.ReadFile(name))(t)
func Must[T any](value T, err error) func(testing.TB) T {
	return func(t testing.TB) T {
		t.Helper()
		NoError(t, err)
		return value
	}
}

// Poller waits for conditions that offer no notification. In a synctest bubble, it uses virtual time.
type Poller struct {
	// Timeout is how long to wait. The default is Patience.
	Timeout time.Duration
	// Interval is the pause between two checks. The default is 20 ms.
	Interval time.Duration
}

// AwaitNoError calls check until it returns nil. After the timeout, it fails the test with the last
// error. The description completes the sentence "timed out waiting for".
func (p Poller) AwaitNoError(t testing.TB, description string, check func() error) {
	t.Helper()
	timeout := cmp.Or(p.Timeout, Patience)
	interval := cmp.Or(p.Interval, 20*time.Millisecond)

	deadline := time.Now().Add(timeout)
	for {
		err := check()
		if err == nil {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("timed out after %s waiting for %s: %v", timeout, description, err)
		}
		time.Sleep(interval)
	}
}

var errConditionFalse = errors.New("the condition is false")

// Await is like AwaitNoError, but waits until condition returns true.
func (p Poller) Await(t testing.TB, description string, condition func() bool) {
	t.Helper()
	p.AwaitNoError(t, description, func() error {
		if !condition() {
			return errConditionFalse
		}
		return nil
	})
}

// AwaitNoError calls [Poller.AwaitNoError] with the default timeout and interval.
func AwaitNoError(t testing.TB, description string, check func() error) {
	t.Helper()
	Poller{}.AwaitNoError(t, description, check)
}

// AwaitState waits until observe returns true, with the default timeout and interval. If that does not
// happen, it fails the test with the state that observe returned last.
func AwaitState(t testing.TB, description string, observe func() (ok bool, state string)) {
	t.Helper()
	AwaitNoError(t, description, func() error {
		ok, state := observe()
		if !ok {
			return errors.New(state)
		}
		return nil
	})
}
