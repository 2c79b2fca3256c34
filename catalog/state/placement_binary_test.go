package state

import (
	"bytes"
	"encoding/binary"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"pgregory.net/rapid"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testkit"
)

func bucketsOf(p *catalog.Placement) (out []catalog.Bucket) {
	for _, b := range p.Buckets() {
		out = append(out, b)
	}
	return out
}

func replicaLists(p *catalog.Placement) (out [][]catalog.ServerID) {
	for _, b := range p.Buckets() {
		out = append(out, b.Replicas)
	}
	return out
}

// A placement behaves like a slice of buckets, even after it is edited or encoded.
func TestPlacement_MatchesSlice(t *testing.T) {
	testkit.Slow(t)
	bucket := rapid.Custom(func(t *rapid.T) catalog.Bucket {
		b := rapid.Make[catalog.Bucket]().Draw(t, "bucket")
		if rapid.Bool().Draw(t, "full ISR") {
			b.ISR = b.Replicas
		}
		return b
	})

	rapid.Check(t, func(t *rapid.T) {
		want := rapid.SliceOf(bucket).Draw(t, "buckets")
		p := catalog.NewPlacement(want)
		var edits []catalog.BucketEdit
		var servers []catalog.ServerID
		for i := range want {
			if rapid.Bool().Draw(t, "edit") {
				replicas := want[i].Replicas
				want[i] = bucket.Draw(t, "new")
				if rapid.Bool().Draw(t, "same replicas") {
					want[i].Replicas = replicas
				}
				edits = append(edits, catalog.BucketEdit{ID: catalog.BucketID(i), Bucket: want[i]})
			}
			servers = append(servers, want[i].Replicas...)
		}

		slices.Reverse(edits)
		if len(edits) > 0 { // a later edit of the same bucket overrides this one
			edits = slices.Insert(edits, 0, catalog.BucketEdit{ID: edits[0].ID})
		}

		original := p
		p = p.With(edits)
		sameReplicas := slices.EqualFunc(bucketsOf(original), want, func(a, b catalog.Bucket) bool {
			return slices.Equal(a.Replicas, b.Replicas)
		})
		if got := p.SameReplicas(original); got != sameReplicas {
			t.Fatalf("SameReplicas = %t, want %t", got, sameReplicas)
		}
		if d := cmp.Diff(want, bucketsOf(p), cmpopts.EquateEmpty()); d != "" {
			t.Fatalf("unexpected buckets (-want +got):\n%s", d)
		}
		if got := slices.Collect(p.Servers); !slices.Equal(got, servers) || p.ReplicaCount() != len(servers) {
			t.Fatalf("%d replicas on %v, want %v", p.ReplicaCount(), got, servers)
		}

		for _, id := range append(ids(0, 1, 64), servers...) {
			if got := p.HostsAny(id); got != slices.Contains(servers, id) {
				t.Fatalf("HostsAny(%d) = %v with replicas on %v", id, got, servers)
			}
		}

		for i, b := range want {
			leader, epoch := p.Leader(i)
			if leader != b.Leader || epoch != b.LeaderEpoch || p.Hosts(i, 1) != slices.Contains(b.Replicas, 1) {
				t.Fatalf("bucket %d has leader %d at epoch %d, hosted on 1: %v; want %+v", i, leader, epoch, p.Hosts(i, 1), b)
			}
		}

		data, _ := p.MarshalBinary()
		decoded := new(catalog.Placement)
		if err := decoded.UnmarshalBinary(data); err != nil || !decoded.Equal(p) || !p.Equal(catalog.NewPlacement(want)) {
			t.Fatalf("equal buckets produce different placements, error %v", err)
		}
	})
}

// FuzzPlacement checks that the encoding is canonical: any accepted input re-encodes to the same
// bytes.
func FuzzPlacement(f *testing.F) {
	seed, err := catalog.NewPlacement([]catalog.Bucket{
		{
			BucketState: catalog.BucketState{Leader: 1, Ready: true, ISR: ids(1, 2, 300)},
			Replicas:    ids(1, 2, 300),
		},
		{
			BucketState: catalog.BucketState{Leader: catalog.NoServer, LeaderEpoch: 1 << 30, CoordinatorEpoch: 1 << 40},
			Replicas:    ids(2),
		},
	}).MarshalBinary()
	if err != nil {
		f.Fatal(err)
	}

	for n := range len(seed) + 1 {
		f.Add(seed[:n])
	}

	f.Add([]byte{0xfe, 0xff, 0xff, 0xff, 0x0f})                      // claims two billion buckets
	f.Add([]byte{2, 2, 0, 0, 0, 0, 2, 2, 2, 2, 0})                   // an ISR that repeats the replicas
	f.Add([]byte{2, 4, 0, 0, 0, 0, 0, 0})                            // an unknown flag
	f.Add([]byte{2, 0, 0x80, 0x80, 0x80, 0x80, 0x10, 0, 0, 0, 0, 0}) // a leader that overflows
	f.Add([]byte{0x80, 0})                                           // a non-minimal encoding of zero
	f.Fuzz(func(t *testing.T, data []byte) {
		var p catalog.Placement
		if p.UnmarshalBinary(data) != nil || hasRetiredList(data, &p) {
			return
		}
		if again, err := catalog.NewPlacement(bucketsOf(&p)).MarshalBinary(); err != nil || !bytes.Equal(again, data) {
			t.Errorf("%x re-encodes as %x, error %v", data, again, err)
		}
	})
}

// hasRetiredList reports whether an encoded placement lists standby replicas, which only old snapshots do.
func hasRetiredList(data []byte, p *catalog.Placement) bool {
	sizeOf := func(b catalog.Bucket) int { return len(catalog.NewPlacement([]catalog.Bucket{b}).Packed()) }
	_, start := binary.Varint(data)
	for _, b := range p.Buckets() {
		// The list is the last field of a bucket without optional fields.
		required := catalog.Bucket{Replicas: b.Replicas, BucketState: catalog.BucketState{
			Leader: b.Leader, LeaderEpoch: b.LeaderEpoch, BucketEpoch: b.BucketEpoch, CoordinatorEpoch: b.CoordinatorEpoch,
			ISR: b.ISR, MinISR: int32(len(b.Replicas)/2 + 1),
		}}
		if data[start+sizeOf(required)-1] != 0 {
			return true
		}
		start += sizeOf(b)
	}
	return false
}

// The hash of an old snapshot covers its standby replicas.
func TestPlacement_KeepsAndSkipsRetiredList(t *testing.T) {
	old := []byte{2, 9, 2, 0, 0, 0, 4, 2, 4, 2, 4, 14} // standby [2], followed by assignment epoch 7
	var p catalog.Placement
	if err := p.UnmarshalBinary(old); err != nil {
		t.Fatal(err)
	}

	want := catalog.BucketState{Ready: true, Leader: 1, ISR: ids(1, 2), MinISR: 2, AssignmentEpoch: 7}
	wantEqual(t, "bucket", p.Bucket(0), catalog.Bucket{BucketState: want, Replicas: ids(1, 2)})
	wantEqual(t, "hashed bytes", p.Packed(), string(old[1:]))
	wantEqual(t, "has the list", hasRetiredList(old, &p), true)
}
