package tablet

import (
	"errors"
	"fmt"
	"runtime"
	"testing"
	"testing/synctest"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testkit"
)

var (
	errOtherStorage = fmt.Errorf("another bucket: %w", catalog.ErrStorage)
	errPanicked     = errors.New("the call panicked")
	errExited       = errors.New("the goroutine exited")
)

// mistake is a way in which a callback fails although its disk works.
type mistake struct {
	callback func() error
	want     error
}

func mistakes() map[string]mistake {
	return map[string]mistake{
		"error":         {func() error { return errInjected }, errInjected},
		"storage error": {func() error { return errOtherStorage }, errOtherStorage},
		"panic":         {func() error { panic(errPanicked) }, errPanicked},
		"exit": {func() error {
			runtime.Goexit()
			return nil
		}, errExited},
	}
}

// outcomeOf returns the result of a call that may panic with an error, or exit its goroutine.
func outcomeOf(call func() error) error {
	result := make(chan error)
	go func() {
		err := errExited
		defer func() {
			if cause, ok := recover().(error); ok {
				err = cause
			}
			result <- err
		}()
		err = call()
	}()

	err := <-result
	synctest.Wait()
	return err
}

// wantUnharmed checks that the replica is online, and that the server requests nothing from the cluster.
func (s *isolated) wantUnharmed() {
	s.t.Helper()
	s.wantPhase(online)
	wantEqual(s.t, "commands", s.runISRRounds(), nil)
	wantEqual(s.t, "replica failures", s.counters.replicaFailures.Load(), 0)
}

// commitRecord appends a record on a leader, which must get the given offset.
func (s *isolated) commitRecord(offset catalog.LogOffset) {
	s.t.Helper()
	appending := s.startAppend(1)
	wantEqual(s.t, "end", s.stored.End(), offset+1)
	s.acknowledgeUpTo(2, offset+1)
	s.acknowledgeUpTo(3, offset+1)
	appending.wantResult(nil)
}

// writer appends a record with a callback on a leader or a follower.
type writer struct {
	setUp func(*isolated)
	write func(s *isolated, callback func() error) error
	// succeed writes one record correctly.
	succeed func(*isolated)
	// failure is the error after a failed write.
	failure error
}

// writers start with one record in epoch 5. A follower expects at most two more.
func writers() map[string]writer {
	return map[string]writer{
		"Append": {
			setUp: func(s *isolated) {
				s.leadInSync()
				s.commitRecord(0)
			},
			write: func(s *isolated, callback func() error) error {
				_, err := s.Append(s.t.Context(), testRequest, func(Log, catalog.LeaderEpoch) error { return callback() })
				return err
			},
			succeed: func(s *isolated) { s.commitRecord(1) },
			failure: catalog.ErrOutcomeUnknown,
		},
		"Apply": {
			setUp: func(s *isolated) {
				s.stored.records = epochs{5}
				s.follow(1)
			},
			write: func(s *isolated, callback func() error) error {
				in := s.instruction(ActionAppend)
				in.RecordEpoch = 5
				in.Until = 3
				_, err := s.Apply(s.t.Context(), in, func(Log) error { return callback() })
				return err
			},
			succeed: func(s *isolated) { wantEqual(s.t, "end", testkit.Must(s.copyRecords(1, 1))(s.t).End, 2) },
			failure: catalog.ErrStorage,
		},
	}
}

// isolateWriters runs a subtest for each writer and case.
func isolateWriters[C any](t *testing.T, cases map[string]C, test func(*testing.T, *isolated, writer, C)) {
	for name, w := range writers() {
		t.Run(name, func(t *testing.T) {
			isolateEach(t, Config{}, cases, func(t *testing.T, s *isolated, c C) {
				w.setUp(s)
				s.stored.takeCalls()
				test(t, s, w, c)
			})
		})
	}
}

func TestCallback_FailedWriteIsUndone(t *testing.T) {
	isolateWriters(t, mistakes(), func(t *testing.T, s *isolated, w writer, m mistake) {
		wantError(t, outcomeOf(func() error { return w.write(s, m.callback) }), m.want)
		s.stored.wantCalls()

		failLater := func() error {
			_ = s.stored.add("append", 5)
			return m.callback()
		}
		wantError(t, outcomeOf(func() error { return w.write(s, failLater) }), m.want)
		s.stored.wantCalls("append", "truncate", "sync")

		s.wantUnharmed()
		w.succeed(s)
	})
}

func TestCallback_InvalidRecordsAreRemoved(t *testing.T) {
	cases := map[string]epochs{"no record": nil, "earlier epoch": {4}, "later epoch": {6}}
	isolateWriters(t, cases, func(t *testing.T, s *isolated, w writer, records epochs) {
		err := w.write(s, func() error { return s.stored.add("append", records...) })
		wantError(t, err, catalog.ErrInvalidArgument)
		s.wantUnharmed()
		w.succeed(s)
	})
}

func TestCallback_FollowerRejectsExtraRecords(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		w := writers()["Apply"]
		w.setUp(s)
		wantError(t, w.write(s, func() error { return s.stored.add("append", 5, 5, 5) }), catalog.ErrInvalidArgument)
		s.wantWarnings(1)
		s.wantUnharmed()
		w.succeed(s)
	})
}

func TestCallback_FailedDiskIsDamageOnWrite(t *testing.T) {
	type failure struct {
		operation string
		result    error // of the callback
	}
	cases := map[string]failure{
		"returned error":  {"append", errInjected},
		"swallowed error": {"append", nil},
		"undo fails":      {"truncate", errInjected},
		"undo is lost":    {"sync", errInjected},
	}
	isolateWriters(t, cases, func(t *testing.T, s *isolated, w writer, c failure) {
		s.stored.fail(c.operation, errInjected)
		err := w.write(s, func() error {
			_ = s.stored.add("append", 5)
			return c.result
		})
		wantError(t, err, w.failure)
		s.wantPhase(failed)
	})
}

func TestAppend_DetectsWriteOutsideOfCallback(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		s.leadInSync()
		testkit.NoError(t, s.stored.add("append", 5))
		s.startAppend(1).wantResult(catalog.ErrOutcomeUnknown)
		s.wantPhase(failed)
		wantEqual(t, "end", s.stored.End(), 1)
	})
}

// readers read the first record on a leader. Server 3 lacks it.
func readers() map[string]func(*isolated, ReadFunc) error {
	return map[string]func(*isolated, ReadFunc) error{
		"Read": func(s *isolated, f ReadFunc) error {
			return s.Read(s.t.Context(), testRequest, catalog.LogPosition{}, f)
		},
		"ReadReplica": func(s *isolated, f ReadFunc) error {
			return s.ReadReplica(s.t.Context(), testBucket, catalog.LogPosition{}, f)
		},
		"Prepare": func(s *isolated, f ReadFunc) error {
			_, err := s.Prepare(s.t.Context(), testBucket, 3, f)
			return err
		},
	}
}

// readCall returns the outcome of a read with a callback.
type readCall func(callback func() error) error

// isolateReaders runs a subtest for each reader and case.
func isolateReaders[C any](t *testing.T, cases map[string]C, test func(*testing.T, *isolated, readCall, C)) {
	for name, reader := range readers() {
		t.Run(name, func(t *testing.T) {
			isolateEach(t, Config{}, cases, func(t *testing.T, s *isolated, c C) {
				s.leadInSync()
				s.commitRecord(0)
				s.acknowledgeUpTo(3, 0)

				read := func(callback func() error) error {
					f := func(Log, catalog.LogOffset, catalog.LogOffset) error { return callback() }
					return outcomeOf(func() error { return reader(s, f) })
				}
				test(t, s, read, c)
			})
		})
	}
}

func TestCallback_FailedReadIsNotDamage(t *testing.T) {
	isolateReaders(t, mistakes(), func(t *testing.T, s *isolated, read readCall, m mistake) {
		wantError(t, read(m.callback), m.want)
		s.wantUnharmed()
		s.wantWarnings(0)
		s.commitRecord(1)
	})
}

func TestCallback_FailedDiskIsDamageOnRead(t *testing.T) {
	cases := mistakes()
	cases["swallowed error"] = mistake{callback: func() error { return nil }}
	isolateReaders(t, cases, func(t *testing.T, s *isolated, read readCall, m mistake) {
		err := read(func() error {
			_ = s.stored.recordIOError(errInjected)
			return m.callback()
		})
		if err == nil {
			t.Error("the read succeeded")
		}
		s.wantPhase(failed)
	})
}

func TestCallback_SlowConsumerIsHungOnlyIfAppendsWait(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		s.wg.Go(s.watchDisk)
		s.leadInSync()
		s.commitRecord(0)

		release := make(chan error)
		defer close(release)
		consume := func(Log, catalog.LogOffset, catalog.LogOffset) error { return <-release }
		for _, name := range []string{"Read", "ReadReplica"} {
			inBackground(t, func() error { return readers()[name](s, consume) })
		}
		pass(10 * defaultMaxLag)
		wantEqual(t, "offline replicas of an idle bucket", s.Metrics().OfflineReplicas, 0)
		s.wantWarnings(0)

		s.startAppend(1)
		pass(defaultMaxLag*3/4 - roundInterval)
		wantEqual(t, "offline replicas before the limit", s.Metrics().OfflineReplicas, 0)
		pass(2 * roundInterval)
		wantEqual(t, "offline replicas", s.Metrics().OfflineReplicas, 1)
	})
}
