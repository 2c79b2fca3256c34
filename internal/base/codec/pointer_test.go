package codec

import (
	"bytes"
	"testing"

	"github.com/google/go-cmp/cmp"
)

type withPointer struct {
	ID       uint32
	Required *Item
	Added    *Item `since:"1"`
}

func TestPointer_DistinguishesNilFromZero(t *testing.T) {
	hashes := map[uint64]bool{}
	items := []*Item{nil, {}, {Name: "a"}, {Count: 1}}
	for _, required := range items {
		for _, added := range items {
			want := withPointer{Required: required, Added: added}
			var got withPointer
			if err := Unmarshal(mustMarshal(t, &want), &got); err != nil {
				t.Fatal(err)
			}
			if diff := cmp.Diff(want, got); diff != "" || Hash(&got) != Hash(&want) {
				t.Errorf("the value or its hash changed in a round trip (-want +got):\n%s", diff)
			}
			hashes[Hash(&want)] = true
		}
	}

	if want := len(items) * len(items); len(hashes) != want {
		t.Errorf("got %d distinct hashes, want %d", len(hashes), want)
	}
}

func TestPointer_NilKeepsEarlierFormat(t *testing.T) {
	earlier := struct {
		ID       uint32
		Required *Item
	}{ID: 1}
	current := withPointer{ID: 1}
	if got, want := mustMarshal(t, &current), mustMarshal(t, &earlier); !bytes.Equal(got, want) {
		t.Errorf("encoding = %x, want %x", got, want)
	}
	if got, want := Hash(&current), Hash(&earlier); got != want {
		t.Errorf("hash = %x, want %x", got, want)
	}
}

func TestPointer_VersionIncludesTarget(t *testing.T) {
	type target struct {
		Old int32
		New int32 `since:"2"`
	}
	type record struct{ Target *target }

	base := Version(&record{})
	if got := Version(&record{Target: &target{Old: 1}}); got != base {
		t.Errorf("version without the new field = %d, want %d", got, base)
	}
	if got := Version(&record{Target: &target{New: 1}}); got != 2 {
		t.Errorf("version with the new field = %d, want 2", got)
	}
}

func TestPointer_RejectsOtherTargets(t *testing.T) {
	for _, v := range []any{&struct{ P *int32 }{}, &struct{ P **Item }{}, &struct{ P *option }{}} {
		if _, err := Marshal(v); err == nil {
			t.Errorf("%T was encoded, want an error", v)
		}
	}
}
