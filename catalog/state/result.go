package state

import (
	"slices"
	"strings"

	"github.com/stavedb/stave/catalog"
)

func addID(r *catalog.Result, id uint64) {
	if n := len(r.Partitions); n > 0 && r.Partitions[n-1].First+r.Partitions[n-1].Count == id {
		r.Partitions[n-1].Count++
		return
	}
	r.Partitions = append(r.Partitions, catalog.IDRange{First: id, Count: 1})
}

// maxRanges and maxMessage keep an encoded result within 1 KiB.
const (
	maxRanges  = 40
	maxMessage = 400
)

// trimResult truncates the IDs and the message, so that a stored result does not exceed 1 KiB.
func trimResult(r *catalog.Result) {
	if len(r.Partitions) > maxRanges {
		r.Partitions = slices.Clone(r.Partitions[:maxRanges]) // a subslice would keep the whole array in memory
		r.Truncated = true
	}

	// The message may quote a rejected name that is not valid UTF-8, which could not be encoded.
	r.Rejection.Message = strings.ToValidUTF8(r.Rejection.Message, "\uFFFD")
	if len(r.Rejection.Message) > maxMessage {
		r.Rejection.Message = truncate(r.Rejection.Message, maxMessage)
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
