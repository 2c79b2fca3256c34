package rpc

import (
	"testing"
	"testing/synctest"

	"github.com/stavedb/stave/internal/server"
)

// A scan that sends nothing gives up its slot after each turn.
func TestScan_TakesTurns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &Server{scans: scanSlots{reads: make(chan struct{}, 1)}}
		long := &Call{server: s}
		short := &Call{server: s}
		if err := long.Pace(t.Context(), server.FreeWork); err != nil {
			t.Fatal(err)
		}

		served := make(chan error, 1)
		go func() {
			served <- short.startScan(t.Context())
			short.stopScan()
		}()

		synctest.Wait()
		for _, tt := range []struct{ work, served int }{{server.TurnWork - 1, 0}, {1, 1}} {
			if err := long.Pace(t.Context(), tt.work); err != nil || len(served) != tt.served {
				t.Errorf("pace(%d) = %v, and %d other scans ran; want %d", tt.work, err, len(served), tt.served)
			}
		}
		long.stopScan()
	})
}
