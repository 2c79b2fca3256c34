package cli

import (
	"runtime"
	"testing"
)

func TestRaiseProcessors(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(0))

	for _, tc := range []struct {
		variable     string
		before, want int
	}{
		{variable: "", before: 1, want: 2},
		{variable: "", before: 3, want: 3},
		{variable: "1", before: 1, want: 1},
	} {
		runtime.GOMAXPROCS(tc.before)
		raiseProcessors(func(string) (string, bool) { return tc.variable, tc.variable != "" })

		if got := runtime.GOMAXPROCS(0); got != tc.want {
			t.Errorf("with GOMAXPROCS=%q, %d processors became %d, want %d", tc.variable, tc.before, got, tc.want)
		}
	}
}
