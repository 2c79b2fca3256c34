package bytesize

import (
	"math"
	"testing"
)

func TestParse(t *testing.T) {
	valid := map[string]int64{"1": 1, "7b": 7, "2GB": 2e9, "512MiB": 512 << 20, " 3 tib ": 3 << 40, "010KiB": 10 << 10}
	for text, want := range valid {
		if got, err := Parse(text); got != want || err != nil {
			t.Errorf("Parse(%q) = %d, %v; want %d", text, got, err, want)
		}
	}

	invalid := []string{"", "0", "0GiB", "-1", "+1", "1.5GiB", "GiB", "1G", "1 1", "8388608TiB", "9223372036854775808"}
	for _, text := range invalid {
		if got, err := Parse(text); err == nil {
			t.Errorf("Parse(%q) = %d, want an error", text, got)
		}
	}
}

func TestFormat(t *testing.T) {
	for bytes, want := range map[int64]string{
		0: "0 B", 1023: "1023 B", 1536: "1.5 KiB", 1<<20 - 1: "1 MiB", 640 << 20: "640 MiB", math.MaxInt64: "8 EiB",
	} {
		if got := Format(bytes); got != want {
			t.Errorf("Format(%d) = %q, want %q", bytes, got, want)
		}
	}
}
