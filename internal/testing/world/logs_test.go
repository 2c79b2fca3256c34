package world_test

import (
	"context"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/logseam"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/world"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/tablet"
)

type logAndTrimmer interface {
	tablet.Log
	tablet.Trimmer
}

// boundsLog is a trimmable log that only has bounds. It outlasts its processes, like a file.
type boundsLog struct {
	logAndTrimmer
	start, applied, end catalog.LogOffset
}

func (l *boundsLog) Start() catalog.LogOffset { return l.start }
func (l *boundsLog) End() catalog.LogOffset   { return l.end }
func (l *boundsLog) Sync() error              { return nil }

func (l *boundsLog) Truncate(end catalog.LogOffset) error {
	if end < l.applied {
		return tablet.ErrStateAhead
	}
	l.end = end
	return nil
}

func (l *boundsLog) Reset(_ context.Context, _ string, start catalog.LogOffset) error {
	*l = boundsLog{start: start, end: start}
	return nil
}

// logUser uses a log on a machine as a tablet server does.
type logUser struct {
	t       *testing.T
	machine *world.Machine
	file    boundsLog
	log     logAndTrimmer
}

// open starts a process that opens the log.
func (u *logUser) open() {
	contexts := make(chan context.Context)
	p := u.machine.Start(func(ctx context.Context, _ *world.Process) error {
		contexts <- ctx
		<-ctx.Done()
		return nil
	})

	wrap := logseam.From[routing.TableBucket, tablet.Log](<-contexts)
	u.log = testkit.Must(wrap(p.Dir, routing.TableBucket{}, &u.file))(u.t).(logAndTrimmer)
}

func (u *logUser) append(records catalog.LogOffset) {
	u.file.end += records
	u.log.End()
}

func (u *logUser) kill() { testkit.NoError(u.t, u.machine.Kill()) }

func TestCrash_TruncatesLogToItsSyncedEnd(t *testing.T) {
	// Each case starts with 10 synced records and 5 unsynced ones, and is followed by a crash.
	for name, tt := range map[string]struct {
		use     func(*testing.T, *logUser)
		wantEnd catalog.LogOffset
	}{
		"nothing": {wantEnd: 10, use: func(*testing.T, *logUser) {}},
		"sync":    {wantEnd: 15, use: func(t *testing.T, u *logUser) { testkit.NoError(t, u.log.Sync()) }},
		"restart": {wantEnd: 10, use: func(t *testing.T, u *logUser) {
			u.kill()
			u.open()
			if end := u.log.End(); end != 15 {
				t.Errorf("after a kill, the log ends at %d, want 15", end)
			}
		}},
		"truncation": {wantEnd: 4, use: func(t *testing.T, u *logUser) {
			testkit.NoError(t, u.log.Truncate(4))
			testkit.NoError(t, u.log.Sync())
			u.append(3)
		}},
		"reset to a lower offset": {wantEnd: 2, use: func(t *testing.T, u *logUser) {
			testkit.NoError(t, u.log.Reset(t.Context(), "", 2))
			u.append(3)
		}},
		"trim":          {wantEnd: 12, use: func(_ *testing.T, u *logUser) { u.file.start = 12 }},
		"derived state": {wantEnd: 15, use: func(_ *testing.T, u *logUser) { u.file.applied = 12 }},
		"deletion": {wantEnd: 0, use: func(_ *testing.T, u *logUser) {
			u.kill()
			u.file = boundsLog{}
			u.open()
			u.append(3)
		}},
		"directory from elsewhere": {wantEnd: 15, use: func(t *testing.T, u *logUser) {
			u.kill()
			testkit.NoError(t, os.RemoveAll(u.machine.Dir()))
		}},
		"copy of the directory": {wantEnd: 10, use: func(t *testing.T, u *logUser) {
			copied := filepath.Join(t.TempDir(), "copy")
			testkit.NoError(t, u.machine.CopyDir(copied))
			testkit.NoError(t, u.log.Sync())
			u.kill()
			u.machine.SetDir(copied)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				_, m := newMachine(t)
				u := &logUser{t: t, machine: m}
				u.open()
				u.append(10)
				testkit.NoError(t, u.log.Sync())
				u.append(5)

				tt.use(t, u)
				testkit.NoError(t, m.Crash())
				u.open()
				if end := u.log.End(); end != tt.wantEnd {
					t.Errorf("the log ends at %d, want %d", end, tt.wantEnd)
				}
			})
		})
	}
}
