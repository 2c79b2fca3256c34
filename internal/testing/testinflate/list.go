package testinflate

import (
	"encoding/binary"
	"strconv"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

func repeatEmpty(m protoreflect.Message, f protoreflect.FieldDescriptor, _, room int) int {
	list := m.Mutable(f).List()
	return repeat(list, f, list.NewElement(), room)
}

func repeatFirst(m protoreflect.Message, f protoreflect.FieldDescriptor, _, room int) int {
	return repeat(m.Mutable(f).List(), f, ensureFirst(m, f), room)
}

func repeat(list protoreflect.List, f protoreflect.FieldDescriptor, v protoreflect.Value, room int) int {
	for range room / elementSize(f, v) {
		list.Append(v)
	}
	return list.Len()
}

func growList(m protoreflect.Message, f protoreflect.FieldDescriptor, count, room int) int {
	list := m.Mutable(f).List()
	a := ensureFirst(m, f)
	var b protoreflect.Value
	if list.Len() > 1 {
		b = list.Get(1)
	}

	next := series(f, a, b)
	for list.Len() < count {
		v := next(list.Len())
		room -= elementSize(f, v)
		if room < 0 {
			break
		}
		list.Append(v)
	}
	return list.Len()
}

// elementSize returns the encoded size of a list element, or slightly more.
func elementSize(f protoreflect.FieldDescriptor, v protoreflect.Value) int {
	tag := protowire.SizeTag(f.Number())
	n := binary.MaxVarintLen64
	switch f.Kind() {
	case protoreflect.MessageKind:
		n = protowire.SizeBytes(proto.Size(v.Message().Interface()))
	case protoreflect.StringKind:
		n = protowire.SizeBytes(len(v.String()))
	case protoreflect.BytesKind:
		n = protowire.SizeBytes(len(v.Bytes()))
	case protoreflect.Int32Kind, protoreflect.Int64Kind:
		n = protowire.SizeVarint(uint64(v.Int()))
	case protoreflect.Uint32Kind, protoreflect.Uint64Kind:
		n = protowire.SizeVarint(v.Uint())
	case protoreflect.EnumKind:
		n = protowire.SizeVarint(uint64(v.Enum()))
	default:
	}

	if f.IsPacked() {
		return n
	}
	return tag + n
}

// series returns a function that computes element i of a series. The first two elements are the
// arguments a and b, which are single values of field f. If b is invalid, the other elements are
// derived from the first by varying all of its strings and numbers.
func series(f protoreflect.FieldDescriptor, a, b protoreflect.Value) func(i int) protoreflect.Value {
	constant := func(int) protoreflect.Value { return a }
	if b.IsValid() && a.Equal(b) {
		return constant
	}

	step := int64(1)
	switch a.Interface().(type) {
	case string:
		return func(i int) protoreflect.Value {
			return protoreflect.ValueOfString(a.String() + strconv.FormatInt(int64(i), 36))
		}
	case int32, int64:
		if b.IsValid() {
			step = b.Int() - a.Int()
		}
		return func(i int) protoreflect.Value { return number(f, a.Int()+step*int64(i)) }
	case uint32, uint64:
		if b.IsValid() {
			step = int64(b.Uint() - a.Uint())
		}
		return func(i int) protoreflect.Value { return number(f, int64(a.Uint())+step*int64(i)) }
	case protoreflect.Message:
		return messageSeries(a.Message(), b)
	}
	return constant
}

func messageSeries(a protoreflect.Message, second protoreflect.Value) func(i int) protoreflect.Value {
	var setters []func(m protoreflect.Message, i int)
	for j := range a.Descriptor().Fields().Len() {
		f := a.Descriptor().Fields().Get(j)
		var b protoreflect.Value
		if second.IsValid() {
			b = second.Message().Get(f)
		}

		v := a.Get(f)
		// A scalar without presence is unset when it is zero, but can still start a series.
		plainScalar := !f.HasPresence() && !f.IsList() && !f.IsMap()
		constant := b.IsValid() && v.Equal(b)
		variesFromZero := plainScalar && !constant
		if !a.Has(f) && !variesFromZero {
			continue
		}

		switch {
		case f.IsList():
			setters = append(setters, func(m protoreflect.Message, _ int) { m.Set(f, v) })
		case f.IsMap():
			for key, value := range v.Map().Range {
				var other protoreflect.Value
				if b.IsValid() {
					other = b.Map().Get(key)
				}
				next := series(f.MapValue(), value, other)
				setters = append(setters, func(m protoreflect.Message, i int) { m.Mutable(f).Map().Set(key, next(i)) })
			}
		default:
			next := series(f, v, b)
			setters = append(setters, func(m protoreflect.Message, i int) { m.Set(f, next(i)) })
		}
	}

	return func(i int) protoreflect.Value {
		m := a.New()
		for _, set := range setters {
			set(m, i)
		}
		return protoreflect.ValueOfMessage(m)
	}
}
