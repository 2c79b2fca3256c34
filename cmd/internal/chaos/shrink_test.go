package chaos

import (
	"strings"
	"testing"
)

func TestShrink(t *testing.T) {
	const script = "# seed 1\ncluster 3\nsleep 1s\n\nkill n1\nrecover\n\npause n2\nsleep 2s\ncut n1 n3\nrecover\n\n" +
		"kill n3\nrecover\n\nwipe n2\nslow n1\nrecover\ncheck\n"

	got, err := shrink(script, func(text string) (bool, error) {
		for _, needed := range []string{"cluster", "pause n2", "wipe n2", "check"} {
			if !strings.Contains(text, needed) {
				return false, nil
			}
		}
		return true, nil
	})
	if want := "# seed 1\ncluster 3\npause n2\nrecover\nwipe n2\nrecover\ncheck\n"; got != want || err != nil {
		t.Errorf("shrink = %q, %v; want %q", got, err, want)
	}
}

func TestSymptomOf(t *testing.T) {
	for _, tt := range []struct {
		a, b   string
		isSame bool
	}{
		{"rows: at 1.5 s, bucket 0 had lost 9 rows", "rows: at 12.0 s, bucket 2 had lost 1 row", true},
		{"script: /a/script.txt:12: recover: n1 has no leader", "script: shrunk.txt:3: recover: n3 has no leader", true},
		{"script: s.txt:12: recover: timed out", "script: s.txt:12: await leader: timed out", false},
		{"availability: a client waited from 2 s to 5 s", "availability: the outage is limited, but no workload ran", false},
	} {
		if got := symptomOf(tt.a) == symptomOf(tt.b); got != tt.isSame {
			t.Errorf("%q and %q have the same symptom: %t, want %t", tt.a, tt.b, got, tt.isSame)
		}
	}
}
