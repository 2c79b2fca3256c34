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
	h := mix(s.hash(reflect.Indirect(reflect.ValueOf(v))), 0)
	for _, seed := range seeds {
		h = mix(h, seed)
	}
	return h
}

// hash returns the hash of v. The hash of a zero value is 0.
func (s *schema) hash(v reflect.Value) (h uint64) {
	switch s.shape {
	case shapeBool:
		if v.Bool() {
			h = 1
		}
	case shapeInt:
		h = uint64(v.Int())
	case shapeUint:
		h = v.Uint()
	case shapeString:
		if v.Len() > 0 {
			h = xxhash.Sum64String(v.String())
		}
	case shapeBytes:
		if v.Len() > 0 {
			h = xxhash.Sum64(v.Bytes())
		}
	case shapeList:
		for i := range v.Len() {
			h = mix(h, s.elem.hash(v.Index(i)))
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
				if x := f.hash(s.field(v, i)); x != 0 {
					h += mix(x, uint64(i))
				}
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
