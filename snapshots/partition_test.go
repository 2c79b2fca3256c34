package snapshots

import (
	"bytes"
	"testing"

	"github.com/stavedb/stave/catalog"
)

func TestDecodePartition_SharesEqualPlacements(t *testing.T) {
	known := placements{}
	decode := func(buckets int) *catalog.Placement {
		data, _ := appendPartition(nil, &catalog.Partition{Placement: placed(buckets)})
		p, _, err := decodePartition(data, known)
		if err != nil || !p.Placement.Equal(placed(buckets)) {
			t.Fatalf("decoded %+v, error %v; want a placement with %d buckets", p, err, buckets)
		}
		return p.Placement
	}
	if first, _, again := decode(2), decode(3), decode(2); first != again {
		t.Error("equal placements are not shared")
	}
}

// FuzzPartition checks that the packed form is canonical: any accepted input re-encodes to the same
// bytes.
func FuzzPartition(f *testing.F) {
	seed, err := appendPartition(nil, &catalog.Partition{ID: 300, Name: "a", Buckets: 3, Placement: placed(3)})
	if err != nil {
		f.Fatal(err)
	}
	for n := range len(seed) + 1 {
		f.Add(seed[:n])
	}
	f.Add([]byte{allFlags + 1, 0, 0, 0, 0, 0, 0, 0, 0})                 // an unknown flag
	f.Add([]byte{0, 0x80, 0, 0, 0, 0, 0, 0, 0, 0})                      // a non-minimal ID
	f.Add([]byte{0, 0, 0, 0x80, 0x80, 0x80, 0x80, 0x10, 0, 0, 0, 0, 0}) // a bucket count that overflows
	f.Add([]byte{0, 0, 0, 0, 0, 0, 0, 0, 1, 0xff})                      // a name that is not UTF-8
	f.Fuzz(func(t *testing.T, data []byte) {
		p, rest, err := decodePartition(data, placements{})
		if err != nil {
			return
		}
		if again, err := appendPartition(nil, p); err != nil || !bytes.Equal(append(again, rest...), data) {
			t.Errorf("%x re-encodes as %x, error %v", data, again, err)
		}
	})
}
