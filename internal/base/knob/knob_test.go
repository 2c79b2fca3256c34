package knob_test

import (
	"testing"

	"github.com/stavedb/stave/internal/base/knob"
)

func valueAt(k *knob.Knob[int], seed uint64, except ...string) int {
	setting := knob.Shrink(seed, except...)
	defer setting.Restore()
	return k.Get()
}

func TestShrink_CoversTheRange(t *testing.T) {
	const standard, least = 1000, 2
	k := knob.New("test.batch", standard, least)

	seen := map[int]bool{}
	for seed := range uint64(100) {
		value := valueAt(k, seed)
		seen[value] = true
		if value < least || value > standard {
			t.Errorf("seed %d: the value is %d, want %d to %d", seed, value, least, standard)
		}
		if again := valueAt(k, seed); again != value {
			t.Errorf("seed %d: got %d, and then %d", seed, value, again)
		}
		if exempt := valueAt(k, seed, "test."); exempt != standard {
			t.Errorf("seed %d: an exempt knob is %d, want %d", seed, exempt, standard)
		}
		if restored := k.Get(); restored != standard {
			t.Errorf("seed %d: a restored knob is %d, want %d", seed, restored, standard)
		}
	}

	if !seen[least] || !seen[standard] || len(seen) < 10 {
		t.Errorf("got the values %v, want both limits and some between them", seen)
	}
}
