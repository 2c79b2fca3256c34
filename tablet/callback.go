package tablet

import (
	"reflect"
	"runtime"
)

// A callback that calls the Server for its own bucket waits for itself. To the disk monitor, that looks like a hung
// disk, and would cost an election. A call that has waited for some time therefore checks whether it is in a callback.

// maxCallbackDepth is the number of stack frames in which isInCallback looks for a callback.
const maxCallbackDepth = 256

var runCallbackName = runtime.FuncForPC(reflect.ValueOf(runCallback).Pointer()).Name()

// runCallback calls the application. Its stack frame is what isInCallback looks for.
func runCallback(f func() error) error { return f() }

// isInCallback reports whether the calling goroutine is running a callback.
func isInCallback() bool {
	callers := make([]uintptr, maxCallbackDepth)
	n := runtime.Callers(0, callers)
	frames := runtime.CallersFrames(callers[:n])
	for {
		frame, hasMore := frames.Next()
		if frame.Function == runCallbackName {
			return true
		}
		if !hasMore {
			return false
		}
	}
}
