package codec

import (
	"bytes"
	"slices"
	"testing"
)

type position struct {
	Offset int64
	Epoch  int32 `qualifier:""`
}

func TestQualifier_ReplacesInteger(t *testing.T) {
	offsets := []int64{0, 7, -1, 1 << 40}
	want := []position{{}, {7, -1}, {-1, -1}, {1 << 40, -1}}
	old, err := Marshal(offsets)
	if err != nil {
		t.Fatal(err)
	}

	var got []position
	if err := Unmarshal(old, &got); err != nil || !slices.Equal(got, want) {
		t.Errorf("Unmarshal() = %v, %v; want %v", got, err, want)
	}
	if data, err := Marshal(want); err != nil || !bytes.Equal(data, old) {
		t.Errorf("Marshal() = %x, %v; want %x", data, err, old)
	}
	if Hash(want) != Hash(offsets) {
		t.Error("unknown qualifiers change the hash")
	}
}

func TestQualifier_KeepsKnownValues(t *testing.T) {
	want := []position{{7, 0}, {7, -1}, {7, 255}, {0, -1}, {}, {0, 3}}
	data, err := Marshal(want)
	if err != nil {
		t.Fatal(err)
	}

	var got []position
	if err := Unmarshal(data, &got); err != nil || !slices.Equal(got, want) {
		t.Errorf("Unmarshal() = %v, %v; want %v", got, err, want)
	}
	if Hash(want[0]) == Hash(want[1]) || Hash(want[0]) == Hash(want[2]) {
		t.Error("the hash ignores a qualifier")
	}
	if err := Unmarshal([]byte{fixArray | 2, 7, 0xff}, new(position)); err == nil {
		t.Error("Unmarshal() accepted an implied qualifier, which is a second encoding of the value")
	}
}
