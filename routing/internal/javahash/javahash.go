// Package javahash computes Java's String.hashCode, on which Hudi buckets and channels depend.
package javahash

import "unicode/utf8"

// String returns the result of Java's String.hashCode for s, which computes h = 31*h + unit
// over the UTF-16 code units with 32-bit wraparound. Invalid UTF-8 bytes are treated as U+FFFD.
func String(s string) int32 {
	var h uint32
	for i := 0; i < len(s); i++ {
		if s[i] >= utf8.RuneSelf {
			return runes(h, s[i:])
		}
		h = 31*h + uint32(s[i])
	}
	return int32(h)
}

func runes(h uint32, s string) int32 {
	for _, r := range s {
		if r >= 0x10000 { // a surrogate pair
			r -= 0x10000
			h = 31*h + 0xd800 + uint32(r>>10)
			r = 0xdc00 + r&0x3ff
		}
		h = 31*h + uint32(r)
	}
	return int32(h)
}

// ASCII is String for bytes known to be ASCII.
func ASCII(b []byte) int32 {
	var h uint32
	for _, c := range b {
		h = 31*h + uint32(c)
	}
	return int32(h)
}
