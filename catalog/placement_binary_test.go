package catalog

import (
	"bytes"
	"testing"
)

// FuzzPlacement checks that the encoding is canonical: any accepted input re-encodes to the same
// bytes.
func FuzzPlacement(f *testing.F) {
	seed, err := (&Placement{
		Replicas: [][]ServerID{{1, 2, 300}, {2}},
		Buckets: []BucketState{
			{Leader: 1, Ready: true, ISR: []ServerID{1, 2, 300}, Standby: []ServerID{2}},
			{Leader: NoServer, LeaderEpoch: 1 << 30, CoordinatorEpoch: 1 << 40},
		},
	}).MarshalBinary()
	if err != nil {
		f.Fatal(err)
	}
	for n := range len(seed) + 1 {
		f.Add(seed[:n])
	}
	f.Add([]byte{0xfe, 0xff, 0xff, 0xff, 0x0f}) // claims two billion buckets
	f.Add([]byte{0x80, 0})                      // a non-minimal encoding of zero
	f.Fuzz(func(t *testing.T, data []byte) {
		var p Placement
		if p.UnmarshalBinary(data) != nil {
			return
		}
		if again, err := p.MarshalBinary(); err != nil || !bytes.Equal(again, data) {
			t.Errorf("%x re-encodes as %x, error %v", data, again, err)
		}
	})
}
