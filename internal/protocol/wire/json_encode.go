package wire

import (
	"cmp"
	"encoding/base64"
	"encoding/json/jsontext"
	"fmt"
	"slices"
	"strconv"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// jsonOptions defines the JSON encoding of messages in the HTTP API, the CLI and export files.
var jsonOptions = protojson.MarshalOptions{UseProtoNames: true, EmitUnpopulated: true}

// AppendJSON appends a message as protojson encodes it with proto names and zero values, but without whitespace, and
// with all control characters escaped. Encoding is most of the cost of a list, and protojson takes several times as
// long.
func AppendJSON(dst []byte, m proto.Message) ([]byte, error) {
	e := jsonEncoder{text: dst}
	e.message(m.ProtoReflect())
	return e.text, e.err
}

// AppendJSONField is like AppendJSON for the value of one field.
func AppendJSONField(dst []byte, m protoreflect.Message, f protoreflect.FieldDescriptor) ([]byte, error) {
	e := jsonEncoder{text: dst}
	e.field(m, f)
	return e.text, e.err
}

// jsonEncoder has the text so far, and the first error.
type jsonEncoder struct {
	text []byte
	err  error
}

func (e *jsonEncoder) write(text string) { e.text = append(e.text, text...) }

// close ends an object or a list, in which each element is followed by a comma.
func (e *jsonEncoder) close(bracket byte) {
	if last := len(e.text) - 1; e.text[last] == ',' {
		e.text = e.text[:last]
	}
	e.text = append(e.text, bracket)
}

func (e *jsonEncoder) message(m protoreflect.Message) {
	d := m.Descriptor()
	if d.ParentFile().Package() != "stave.v1" { // well-known types have encodings of their own
		e.foreign(m)
		return
	}

	e.write("{")
	fields := d.Fields()
	for i := range fields.Len() {
		f := fields.Get(i)
		if isAbsent := f.ContainingOneof() != nil && !m.Has(f); isAbsent {
			continue
		}
		e.write(`"`)
		e.write(string(f.Name()))
		e.write(`":`)
		e.field(m, f)
		e.write(",")
	}
	e.close('}')
}

func (e *jsonEncoder) foreign(m protoreflect.Message) {
	text, err := jsonOptions.Marshal(m.Interface())
	value := jsontext.Value(text)
	e.err = cmp.Or(e.err, err, value.Compact())
	e.text = append(e.text, escapeC1(value)...)
}

func (e *jsonEncoder) field(m protoreflect.Message, f protoreflect.FieldDescriptor) {
	switch {
	case f.IsList():
		e.write("[")
		if m.Has(f) { // an empty list would be allocated
			e.elements(m.Get(f).List(), f)
		}
		e.close(']')
	case f.IsMap():
		e.write("{")
		if m.Has(f) {
			e.entries(m.Get(f).Map(), f.MapValue())
		}
		e.close('}')
	case f.Kind() == protoreflect.MessageKind && !m.Has(f):
		e.write("null")
	default:
		e.value(m.Get(f), f)
	}
}

func (e *jsonEncoder) elements(list protoreflect.List, f protoreflect.FieldDescriptor) {
	for i := range list.Len() {
		e.value(list.Get(i), f)
		e.write(",")
	}
}

// entries writes a map whose keys are strings.
func (e *jsonEncoder) entries(m protoreflect.Map, values protoreflect.FieldDescriptor) {
	var keys []string
	for key := range m.Range {
		keys = append(keys, key.String())
	}
	slices.Sort(keys)

	for _, key := range keys {
		e.quote(key)
		e.write(":")
		e.value(m.Get(protoreflect.ValueOfString(key).MapKey()), values)
		e.write(",")
	}
}

func (e *jsonEncoder) value(v protoreflect.Value, f protoreflect.FieldDescriptor) {
	switch f.Kind() {
	case protoreflect.BoolKind:
		e.text = strconv.AppendBool(e.text, v.Bool())
	case protoreflect.Int32Kind:
		e.text = strconv.AppendInt(e.text, v.Int(), 10)
	case protoreflect.Uint32Kind:
		e.text = strconv.AppendUint(e.text, v.Uint(), 10)
	case protoreflect.Int64Kind:
		e.text = append(strconv.AppendInt(append(e.text, '"'), v.Int(), 10), '"')
	case protoreflect.Uint64Kind:
		e.text = append(strconv.AppendUint(append(e.text, '"'), v.Uint(), 10), '"')
	case protoreflect.BytesKind:
		e.text = append(base64.StdEncoding.AppendEncode(append(e.text, '"'), v.Bytes()), '"')
	case protoreflect.StringKind:
		e.quote(v.String())
	case protoreflect.EnumKind:
		e.enum(v.Enum(), f.Enum())
	case protoreflect.MessageKind:
		e.message(v.Message())
	default:
		e.err = cmp.Or(e.err, fmt.Errorf("field %s has the unsupported type %s", f.FullName(), f.Kind()))
	}
}

func (e *jsonEncoder) enum(n protoreflect.EnumNumber, d protoreflect.EnumDescriptor) {
	if known := d.Values().ByNumber(n); known != nil {
		e.quote(string(known.Name()))
		return
	}
	e.text = strconv.AppendInt(e.text, int64(n), 10)
}

func (e *jsonEncoder) quote(s string) {
	start := len(e.text)
	text, err := jsontext.AppendQuote(e.text, s)
	e.text = append(text[:start], escapeC1(text[start:])...)
	e.err = cmp.Or(e.err, err)
}
