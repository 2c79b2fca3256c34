package codec

import (
	"fmt"
	"reflect"

	"github.com/cespare/xxhash/v2"
)

// Hash returns a 64-bit, non-cryptographic hash of v and of the given seeds. Values with the same
// encoding have the same hash. A zero field contributes nothing, so adding a field does not change
// the hash of old records. Hash panics if the type of v is not supported.
//
// Hash reads the fields directly, so that applying a command does not have to encode any rows.
func Hash(v any, seeds ...uint64) uint64 {
	s, err := schemaOf(v)
	if err != nil {
		panic(fmt.Sprintf("hash %T: %v", v, err))
	}
	return HashSeeds(s.hash(reflect.Indirect(reflect.ValueOf(v))), seeds...)
}

// The following functions are the steps of Hash. Generated code combines them to compute the same hashes without
// reflection. The hash of an integer is its value.

// HashSeeds returns the result of Hash, given the hash of the value.
func HashSeeds(value uint64, seeds ...uint64) uint64 {
	h := mix(value, 0)
	for _, seed := range seeds {
		h = mix(h, seed)
	}
	return h
}

// HashField returns what field i adds to the hash of its record, given the hash of the field's value.
func HashField(i int, value uint64) uint64 {
	if value == 0 {
		return 0
	}
	return mix(value, uint64(i))
}

// HashElement returns the hash of a list after an element is appended, given the hashes of both.
func HashElement(list, element uint64) uint64 { return mix(list, element) }

// HashBool returns the hash of a boolean.
func HashBool(b bool) uint64 {
	if b {
		return 1
	}
	return 0
}

// HashString returns the hash of a string.
func HashString(s string) uint64 {
	if s == "" {
		return 0
	}
	return xxhash.Sum64String(s)
}

// HashBytes returns the hash of a byte slice.
func HashBytes(b []byte) uint64 {
	if len(b) == 0 {
		return 0
	}
	return xxhash.Sum64(b)
}

// hash returns the hash of v. The hash of a zero value is 0.
func (s *schema) hash(v reflect.Value) (h uint64) {
	switch s.shape {
	case shapeBool:
		h = HashBool(v.Bool())
	case shapeInt:
		h = uint64(v.Int())
	case shapeUint:
		h = v.Uint()
	case shapeString:
		h = HashString(v.String())
	case shapeBytes:
		h = HashBytes(v.Bytes())
	case shapeList:
		for i := range v.Len() {
			h = HashElement(h, s.elem.hash(v.Index(i)))
		}
	case shapeRecord:
		if s.pointer && v.IsNil() {
			return 0
		}
		if s.pointer {
			v = v.Elem()
			h = 1 // a pointer to a zero struct is not nil
		}
		if s.optional && !s.field(v, len(s.fields)-1).Bool() {
			return 0
		}
		if s.qualified {
			value := s.field(v, 0).Int()
			if s.field(v, 1).Int() == int64(impliedQualifier(value == 0)) {
				return uint64(value)
			}
		}
		for i := range s.fields {
			if f := &s.fields[i]; !f.unhashed {
				h += HashField(i, f.hash(s.field(v, i)))
			}
		}
	}
	return h
}

// field returns field i of a struct, or element i of an array.
func (s *schema) field(v reflect.Value, i int) reflect.Value {
	if index := s.fields[i].index; index != nil {
		return v.FieldByIndex(index)
	}
	return v.Index(i)
}

// mix returns the nth output of the SplitMix64 generator with state x (Steele, Lea and Flood, "Fast
// splittable pseudorandom number generators", 2014).
func mix(x, n uint64) uint64 {
	x += (n + 1) * 0x9e3779b97f4a7c15
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}
