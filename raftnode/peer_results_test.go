package raftnode

import (
	"errors"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/codec"
	"github.com/stavedb/stave/internal/consensus/raftnet"
)

// If the results do not fit in one response, the results that fit are returned and the rest are
// replaced with an unknown outcome. The replacements must never imply that nothing was changed,
// because the commands were executed.
func TestEncodeResults_TooLarge(t *testing.T) {
	results := make([]catalog.Result, maxForwarded)
	for i := range results {
		for j := range uint64(40) {
			results[i].Partitions = append(results[i].Partitions, catalog.IDRange{First: 1<<40 + 9*j, Count: 1 << 33})
		}
	}

	data, err := encodeResults(results)
	if err != nil || len(data) > raftnet.MaxPayload {
		t.Fatalf("encodeResults returned %d bytes and error %v, want at most MaxPayload bytes", len(data), err)
	}

	var got []catalog.Result
	if err := codec.Unmarshal(data, &got); err != nil || len(got) != maxForwarded {
		t.Fatalf("decoded %d results with error %v, want maxForwarded results", len(got), err)
	}

	returned := 0
	for returned < len(got) && got[returned].Rejection.Code == catalog.Done && len(got[returned].Partitions) == 40 {
		returned++
	}

	if returned < maxForwarded/4 || returned == maxForwarded {
		t.Errorf("unexpected number of results returned: %d of %d", returned, maxForwarded)
	}

	for _, r := range got[returned:] {
		if !errors.Is(r.Err(), catalog.ErrOutcomeUnknown) {
			t.Fatalf("an omitted result has error %v, want an unknown outcome", r.Err())
		}
	}
}
