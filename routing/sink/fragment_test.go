package sink

import (
	"bytes"
	"math"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/stavedb/stave/routing"
)

// The encoding of a fragment never changes, because checkpoints contain it.
func TestFragment_Bytes(t *testing.T) {
	f := &Fragment{TableID: 7, Offsets: []BucketOffset{
		{routing.TableBucket{Table: 7, Partition: routing.NoPartition, Bucket: 3}, 10},
		{routing.TableBucket{Table: 7, Partition: 258, Bucket: 1}, math.MaxInt64},
	}}
	want := mustHex(t, "00000002"+"0000000000000007"+"00000002"+
		"00"+"00000003"+"000000000000000a"+
		"01"+"0000000000000102"+"00000001"+"7fffffffffffffff")
	got, err := AppendFragment([]byte("x"), f)
	if err != nil || !bytes.Equal(got[1:], want) || got[0] != 'x' {
		t.Fatalf("AppendFragment() = %x, %v; want the prefix followed by %x", got, err, want)
	}

	back, err := DecodeFragment(want)
	if diff := cmp.Diff(f, back); err != nil || diff != "" {
		t.Errorf("error = %v; result (-want +got):\n%s", err, diff)
	}

	for n := range want {
		if _, err := DecodeFragment(want[:n]); err == nil {
			t.Errorf("DecodeFragment accepted the first %d of %d bytes", n, len(want))
		}
	}

	_, err = DecodeFragment(append(bytes.Clone(want), 0))
	wantError(t, err, ErrRestoreState)
	for _, want[3] = range []byte{1, 3} { // other versions
		_, err = DecodeFragment(want)
		wantError(t, err, ErrRestoreState)
	}
}

// AppendFragment rejects fragments that DecodeFragment could not read.
func TestAppendFragment_Errors(t *testing.T) {
	for name, f := range map[string]*Fragment{
		"table": {TableID: 7, Offsets: []BucketOffset{{routing.TableBucket{Table: 8}, 1}}},
		"partition": {
			TableID: 7, Offsets: []BucketOffset{{routing.TableBucket{Table: 7, Partition: 1 << 63}, 1}},
		},
	} {
		got, err := AppendFragment([]byte("x"), f)
		if !wantError(t, err, ErrRestoreState) || string(got) != "x" {
			t.Errorf("%s: buffer = %q after an error, want its original contents", name, got)
		}
	}
}

// If an input can be decoded, the resulting fragment re-encodes to the same bytes and does not
// alias the input.
func FuzzDecodeFragment(f *testing.F) {
	f.Add(mustHex(f, "00000002000000000000000700000000"))
	f.Add(mustHex(f, "000000020000000000000007000000010100000000000001020000000100000000000000ff"))
	f.Add(mustHex(f, "0000000200000000000000077fffffff00"))
	f.Fuzz(func(t *testing.T, data []byte) {
		fragment, err := DecodeFragment(data)
		if err != nil {
			wantError(t, err, ErrRestoreState)
			return
		}

		original := bytes.Clone(data)
		for i := range data {
			data[i] ^= 0xff
		}

		again, err := AppendFragment(nil, fragment)
		if err != nil || !bytes.Equal(again, original) {
			t.Errorf("input %x was re-encoded as %x (error %v)", original, again, err)
		}
	})
}
