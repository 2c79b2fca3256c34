// Package testinflate derives oversized requests from valid ones by protobuf reflection, so that
// tests of resource limits cover new messages and fields automatically.
package testinflate

import (
	"bytes"
	"fmt"
	"iter"
	"math"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/structpb"
)

// A field that fills the whole message is usually rejected by the first size check. The most
// expensive requests are those that barely pass validation, so these fixed sizes are also tried.
var (
	counts  = []int{16, 128, 256, 2048, 4096, 16_384}
	lengths = []int{200, 4096, 512 << 10}
	depths  = []int{8, 30, 3000}
)

// Variants yields copies of the base message, each with one inflated field. It covers every field
// path of the message type, whether or not the field is set in the base message. Each variant is
// built on demand, and its encoded size does not exceed the limit, which must be somewhat larger
// than the base message. Variants share memory internally and must not be modified.
//
// The name of a variant consists of the field path and the inflation method, such as
// "changes.isr/distinct=256". The methods are:
//
//	empty, same       a list filled with zero elements, or with copies of its first element
//	distinct[=COUNT]  a list or map filled with different elements
//	long[=BYTES]      a padded string or bytes field, or map value
//	deep[=LEVELS]     a google.protobuf.Struct that contains itself
//	max, min, large   a number or enum; large is 4,096
//	true              a boolean
//
// The "distinct" method extends the series formed by the first two elements of the list in the base
// message. A number keeps increasing by the same step, a string that differs gets a suffix, and
// equal fields stay equal. If the list has fewer than two elements, all strings and numbers vary. A
// path that passes through a list follows its first element.
func Variants(base proto.Message, limit int) iter.Seq2[string, proto.Message] {
	return func(yield func(string, proto.Message) bool) {
		for name, build := range Builders(base) {
			m := build(limit)
			if m == nil {
				continue
			}
			if !yield(name, m) {
				return
			}
		}
	}
}

// A Builder returns one variant whose encoded size does not exceed the limit. It returns nil if the
// variant has a fixed size that does not fit.
type Builder func(limit int) proto.Message

// Builders is like Variants, but yields a Builder for each variant. Use it to skip variants or to
// apply a different limit to each one.
func Builders(base proto.Message) iter.Seq2[string, Builder] {
	return func(yield func(string, Builder) bool) {
		for _, p := range paths(base.ProtoReflect().Descriptor(), nil) {
			for _, how := range methods(p[len(p)-1]) {
				builder := func(limit int) proto.Message { return build(base, p, how, limit) }
				if !yield(p.String()+"/"+how.name, builder) {
					return
				}
			}
		}
	}
}

type path []protoreflect.FieldDescriptor

func (p path) String() string {
	names := make([]string, len(p))
	for i, f := range p {
		names[i] = string(f.Name())
	}
	return strings.Join(names, ".")
}

// paths returns the paths of all fields in a message, including nested ones. It follows a recursive
// field only once.
func paths(d protoreflect.MessageDescriptor, parent path) (out []path) {
	for i := range d.Fields().Len() {
		f := d.Fields().Get(i)
		if slices.Contains(parent, f) {
			continue
		}
		p := append(slices.Clip(parent), f)
		out = append(out, p)
		if f.Message() != nil && !f.IsMap() {
			out = append(out, paths(f.Message(), p)...)
		}
	}
	return out
}

// A method is one way to inflate a field. Its apply function inflates field f of m by at most about
// room bytes. The function returns false if the method has a fixed size that does not fit.
type method struct {
	name  string
	apply func(m protoreflect.Message, f protoreflect.FieldDescriptor, room int) bool
}

// sizedMethods returns one inflation method that fills all the available space, and one for each fixed
// size. The grow callback inflates the field and returns the resulting size.
func sizedMethods(
	name string, sizes []int, grow func(m protoreflect.Message, f protoreflect.FieldDescriptor, size, room int) int,
) []method {
	fillRoom := func(m protoreflect.Message, f protoreflect.FieldDescriptor, room int) bool {
		grow(m, f, math.MaxInt, room)
		return true
	}
	out := []method{{name: name, apply: fillRoom}}

	for _, size := range sizes {
		growToSize := func(m protoreflect.Message, f protoreflect.FieldDescriptor, room int) bool {
			if size > room {
				return false
			}
			reached := grow(m, f, size, room)
			return reached >= size
		}
		out = append(out, method{name: fmt.Sprintf("%s=%d", name, size), apply: growToSize})
	}
	return out
}

func methods(f protoreflect.FieldDescriptor) (out []method) {
	switch {
	case f.IsMap():
		out = slices.Concat(sizedMethods("distinct", counts, growMap), sizedMethods("long", lengths, padMap))
		if f.ContainingMessage().FullName() == "google.protobuf.Struct" {
			out = append(out, sizedMethods("deep", depths, nest)...)
		}
		return out
	case f.IsList():
		out = slices.Concat(sizedMethods("empty", nil, repeatEmpty), sizedMethods("same", nil, repeatFirst),
			sizedMethods("distinct", counts, growList))
	}

	set := func(name string, v protoreflect.Value) method {
		return method{name: name, apply: func(m protoreflect.Message, f protoreflect.FieldDescriptor, _ int) bool {
			setFirst(m, f, v)
			return true
		}}
	}

	switch f.Kind() {
	case protoreflect.MessageKind, protoreflect.GroupKind:
		return out
	case protoreflect.StringKind, protoreflect.BytesKind:
		return append(out, sizedMethods("long", lengths, pad)...)
	case protoreflect.BoolKind:
		return append(out, set("true", protoreflect.ValueOfBool(true)))
	default:
		return append(out, set("max", number(f, math.MaxInt64)), set("min", number(f, math.MinInt64)),
			set("large", number(f, 4096)))
	}
}

func build(base proto.Message, p path, how method, limit int) proto.Message {
	out := proto.Clone(base)
	m := out.ProtoReflect()
	for _, f := range p[:len(p)-1] {
		if f.IsList() {
			m = ensureFirst(m, f).Message()
		} else {
			m = m.Mutable(f).Message()
		}
	}

	const header = 16 // a tag and a length or number, for each level of the path
	room := limit - proto.Size(out) - header*(len(p)+1)
	if room < 0 {
		return nil
	}
	if fits := how.apply(m, p[len(p)-1], room); !fits {
		return nil
	}
	return out
}

// ensureFirst returns the value of a singular field, or the first element of a list. If the list is
// empty, it adds an element.
func ensureFirst(m protoreflect.Message, f protoreflect.FieldDescriptor) protoreflect.Value {
	if !f.IsList() {
		return m.Get(f)
	}
	list := m.Mutable(f).List()
	if list.Len() == 0 {
		list.Append(list.NewElement())
	}
	return list.Get(0)
}

func setFirst(m protoreflect.Message, f protoreflect.FieldDescriptor, v protoreflect.Value) {
	if !f.IsList() {
		m.Set(f, v)
		return
	}
	ensureFirst(m, f)
	m.Mutable(f).List().Set(0, v)
}

// number returns the value closest to n that a numeric field can store. Unsigned fields wrap
// around.
func number(f protoreflect.FieldDescriptor, n int64) protoreflect.Value {
	small := int32(max(math.MinInt32, min(n, math.MaxInt32)))
	switch f.Kind() {
	case protoreflect.EnumKind:
		return protoreflect.ValueOfEnum(protoreflect.EnumNumber(small))
	case protoreflect.Int32Kind, protoreflect.Sint32Kind, protoreflect.Sfixed32Kind:
		return protoreflect.ValueOfInt32(small)
	case protoreflect.Uint32Kind, protoreflect.Fixed32Kind:
		return protoreflect.ValueOfUint32(uint32(n))
	case protoreflect.Uint64Kind, protoreflect.Fixed64Kind:
		return protoreflect.ValueOfUint64(uint64(n))
	case protoreflect.FloatKind:
		return protoreflect.ValueOfFloat32(float32(n))
	case protoreflect.DoubleKind:
		return protoreflect.ValueOfFloat64(float64(n))
	default:
		return protoreflect.ValueOfInt64(n)
	}
}

func pad(m protoreflect.Message, f protoreflect.FieldDescriptor, length, room int) int {
	length = min(length, room)
	if f.Kind() == protoreflect.BytesKind {
		setFirst(m, f, protoreflect.ValueOfBytes(bytes.Repeat([]byte{'x'}, length)))
		return length
	}
	s := ensureFirst(m, f).String()
	setFirst(m, f, protoreflect.ValueOfString(s+strings.Repeat("x", max(0, length-len(s)))))
	return length
}

// mapValue returns a value for a map entry. The value contains the given text if its type can store
// text.
func mapValue(m protoreflect.Map, text string) protoreflect.Value {
	v := m.NewValue()
	switch x := v.Interface().(type) {
	case string:
		return protoreflect.ValueOfString(text)
	case []byte:
		return protoreflect.ValueOfBytes([]byte(text))
	case protoreflect.Message:
		if value, ok := x.Interface().(*structpb.Value); ok {
			value.Kind = &structpb.Value_StringValue{StringValue: text}
		}
	}
	return v
}

func mapKey(f protoreflect.FieldDescriptor, i int) protoreflect.MapKey {
	if f.MapKey().Kind() == protoreflect.StringKind {
		return protoreflect.ValueOfString("k" + strconv.FormatInt(int64(i), 36)).MapKey()
	}
	return number(f.MapKey(), int64(i)).MapKey()
}

// padMap pads the value stored under the map's smallest key. It reuses an existing key, because no
// other key may be valid.
func padMap(m protoreflect.Message, f protoreflect.FieldDescriptor, length, room int) int {
	entries := m.Mutable(f).Map()
	key := mapKey(f, 0)
	found := false
	for k := range entries.Range {
		if !found || k.String() < key.String() {
			key = k
			found = true
		}
	}
	length = min(length, room)
	entries.Set(key, mapValue(entries, strings.Repeat("x", length)))
	return length
}

func growMap(m protoreflect.Message, f protoreflect.FieldDescriptor, count, room int) int {
	entries := m.Mutable(f).Map()
	probe := m.New()
	value := mapValue(entries, "v")
	probe.Mutable(f).Map().Set(mapKey(f, room), value) // measure with the longest possible key
	for i := range room / proto.Size(probe.Interface()) {
		if entries.Len() >= count {
			break
		}
		entries.Set(mapKey(f, i), value)
	}
	return entries.Len()
}

func nest(m protoreflect.Message, f protoreflect.FieldDescriptor, depth, room int) int {
	const levelBytes = 18 // three tags with lengths of up to four bytes, and the key
	depth = min(depth, room/levelBytes)
	v := structpb.NewStringValue("")
	for range depth {
		v = structpb.NewStructValue(&structpb.Struct{Fields: map[string]*structpb.Value{"k": v}})
	}
	m.Mutable(f).Map().Set(mapKey(f, 0), protoreflect.ValueOfMessage(v.ProtoReflect()))
	return depth
}
