package javahash

import (
	"testing"
	"unicode/utf16"

	"pgregory.net/rapid"
)

// The string hash runs over UTF-16 code units, as Java's does.
func TestString_AgainstUTF16(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		s := rapid.String().Draw(t, "text")
		var want int32
		for _, unit := range utf16.Encode([]rune(s)) {
			want = 31*want + int32(unit)
		}
		if got := String(s); got != want {
			t.Fatalf("String(%q) = %d, want %d", s, got, want)
		}
	})
}
