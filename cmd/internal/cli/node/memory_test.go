package node

import (
	"runtime"
	"testing"
)

func TestGCPercent_KeepsHeadroom(t *testing.T) {
	for _, c := range []struct{ live, headroom uint64 }{
		{0, minHeadroom},
		{1 << 20, minHeadroom},
		{16 << 20, minHeadroom},
		{256 << 20, minHeadroom},
		{1 << 30, 512 << 20},
		{64 << 30, 32 << 30},
	} {
		percent := uint64(heapStats{live: c.live}.gcPercent())
		if got := max(c.live, runtimeMinHeap) * percent / 100; got != c.headroom {
			t.Errorf("a live heap of %d bytes has a headroom of %d at GOGC=%d, want %d", c.live, got, percent, c.headroom)
		}
	}
}

func TestGCPercent_GrowsWithStacks(t *testing.T) {
	fleet := heapStats{live: 256 << 20, stacks: 128 << 20}

	const want = minHeadroom + stackWeight*128<<20
	if got := fleet.live * uint64(fleet.gcPercent()) / 100; got != want {
		t.Errorf("%+v has a headroom of %d, want %d", fleet, got, want)
	}
}

func TestShouldRelease_OnlyWhenIdleAndWorthwhile(t *testing.T) {
	for name, c := range map[string]struct {
		live, spare, allocated uint64
		want                   bool
	}{
		"after a burst":         {8 << 20, 100 << 20, 100 << 10, true},
		"under load":            {8 << 20, 100 << 20, 50 << 20, false},
		"little to free":        {8 << 20, 1 << 20, 0, false},
		"little for large heap": {4 << 30, 100 << 20, 0, false},
		"much for large heap":   {4 << 30, 1 << 30, 0, true},
	} {
		var d idleDetector
		var got bool
		for sample := range uint64(idleSamples + 1) {
			if got {
				t.Errorf("%s: the heap is released after a pause of %d samples", name, sample-1)
			}
			got = d.shouldRelease(heapStats{live: c.live, spare: c.spare, allocated: 1<<30 + sample*c.allocated})
		}
		if got != c.want {
			t.Errorf("%s: shouldRelease = %v, want %v", name, got, c.want)
		}
	}
}

func TestNextGC_ReportsCycle(t *testing.T) {
	const size = 32 << 20
	kept := make([]byte, size)
	collected := nextGC()
	runtime.GC()
	<-collected
	if h := readHeap(); h.live < size || h.allocated < size {
		t.Errorf("heap is %+v, want at least %d live bytes", h, size)
	}
	runtime.KeepAlive(kept)
}
