package state

import (
	"slices"
	"strings"

	"github.com/stavedb/stave/catalog"
)

func addID(r *catalog.Result, id uint64) {
	if n := len(r.IDs); n > 0 && r.IDs[n-1].First+r.IDs[n-1].Count == id {
		r.IDs[n-1].Count++
		return
	}
	r.IDs = append(r.IDs, catalog.IDRange{First: id, Count: 1})
}

// maxRanges and maxMessage keep an encoded result within 1 KiB.
const (
	maxRanges  = 40
	maxMessage = 400
)

// trimResult truncates the IDs and the message, so that a stored result does not exceed 1 KiB.
func trimResult(r *catalog.Result) {
	if len(r.IDs) > maxRanges {
		r.IDs, r.More = slices.Clone(r.IDs[:maxRanges]), true // a subslice would keep the whole array in memory
	}
	// The message may quote a rejected name that is not valid UTF-8, which could not be encoded.
	r.Message = strings.ToValidUTF8(r.Message, "\uFFFD")
	if len(r.Message) > maxMessage {
		r.Message = truncate(r.Message, maxMessage)
	}
}

// truncate cuts s at a character boundary and appends "...", so that the result has at most n
// bytes.
func truncate(s string, n int) string {
	n -= len("...")
	for n > 0 && s[n]&0xC0 == 0x80 {
		n--
	}
	return s[:n] + "..."
}
