package main

import (
	"math"
	"slices"

	"google.golang.org/protobuf/reflect/protoreflect"
)

// direction selects one of the two JSON forms of a message. A response includes every field that is
// not part of a oneof, and uses null for an unset message field. A request can omit fields, and can
// encode a 64-bit integer as a number instead of a string.
type direction bool

const (
	request  direction = false
	response direction = true
)

type generator struct {
	schemas object
	// inResponse is the set of messages that occur in responses.
	inResponse map[protoreflect.FullName]bool
}

// requiredFields lists the required fields of each request message. A request that lacks any of
// them is always rejected.
var requiredFields = map[protoreflect.Name][]string{
	"AllocateIDsRequest":      {"count"},
	"CreateDatabaseRequest":   {"name"},
	"CreatePartitionsRequest": {"partitions"},
	"CreateTableRequest":      {"table", "columns"},
	"NewColumn":               {"name", "type"},
	"RescaleTableRequest":     {"buckets"},
	"RouteRequest":            {"rows"},
	"TxnOp":                   {"key"},
}

func (g *generator) markResponse(m protoreflect.MessageDescriptor) {
	if m == nil || g.inResponse[m.FullName()] {
		return
	}
	g.inResponse[m.FullName()] = true
	for _, f := range toSlice(m.Fields()) {
		g.markResponse(f.Message())
	}
}

func ref(name string) object { return object{"$ref": "#/components/schemas/" + name} }

// messageRef returns a reference to the schema of m, and adds the schema to the document if
// necessary. If a message occurs in both requests and responses, the name of its request schema
// ends with "Input".
func (g *generator) messageRef(m protoreflect.MessageDescriptor, d direction) object {
	name := string(m.Name())
	if d == request && g.inResponse[m.FullName()] {
		name += "Input"
	}
	if _, ok := g.schemas[name]; !ok {
		g.schemas[name] = nil // a message may contain itself
		g.schemas[name] = g.message(m, d, nil)
	}
	return ref(name)
}

// message returns the schema of m, excluding the fields listed in the omitted argument.
func (g *generator) message(m protoreflect.MessageDescriptor, d direction, omitted []string) object {
	properties := object{}
	var required []string
	for _, f := range toSlice(m.Fields()) {
		name := string(f.Name())
		if slices.Contains(omitted, name) {
			continue
		}
		properties[name] = g.field(f, d)
		if isRequired(f, d) {
			required = append(required, name)
		}
	}

	schema := addDescription(object{"type": "object", "properties": properties}, m)
	if d == request { // responses may gain fields in later versions
		schema["additionalProperties"] = false
	}
	if required != nil {
		schema["required"] = required
	}
	return schema
}

func isRequired(f protoreflect.FieldDescriptor, d direction) bool {
	if d == response {
		return f.ContainingOneof() == nil
	}
	return slices.Contains(requiredFields[f.ContainingMessage().Name()], string(f.Name()))
}

// isNullable reports whether a singular field is encoded as null when it is unset. A response's
// header is always set.
func isNullable(f protoreflect.FieldDescriptor) bool {
	return f.Message() != nil && f.ContainingOneof() == nil && f.Message().Name() != "ResponseHeader"
}

func (g *generator) field(f protoreflect.FieldDescriptor, d direction) object {
	var schema object
	switch {
	case f.IsMap():
		schema = object{"type": "object", "additionalProperties": g.value(f.MapValue(), d)}
	case f.IsList():
		schema = object{"type": "array", "items": g.value(f, d)}
	case isNullable(f):
		schema = object{"anyOf": []object{g.value(f, d), {"type": "null"}}}
	default:
		schema = g.value(f, d)
	}
	return addDescription(schema, f)
}

// value returns the schema of a single value of field f. The JSON mapping is specified in
// https://protobuf.dev/programming-guides/json/.
func (g *generator) value(f protoreflect.FieldDescriptor, d direction) object {
	if f.FullName() == "stave.v1.RouteRequest.rows" { // only gRPC encodes rows as strings
		return object{"type": "object", "additionalProperties": true}
	}

	switch f.Kind() {
	case protoreflect.MessageKind:
		if f.Message().FullName() == "google.protobuf.Struct" {
			return object{"type": "object", "additionalProperties": true}
		}
		return g.messageRef(f.Message(), d)
	case protoreflect.EnumKind:
		var names []string
		for _, v := range toSlice(f.Enum().Values()) {
			names = append(names, string(v.Name()))
		}
		g.schemas[string(f.Enum().Name())] = addDescription(object{"type": "string", "enum": names}, f.Enum())
		return ref(string(f.Enum().Name()))
	case protoreflect.BoolKind:
		return object{"type": "boolean"}
	case protoreflect.StringKind:
		return object{"type": "string"}
	case protoreflect.BytesKind:
		return object{"type": "string", "format": "byte", "contentEncoding": "base64"}
	case protoreflect.Int32Kind:
		return object{"type": "integer", "format": "int32", "minimum": math.MinInt32, "maximum": math.MaxInt32}
	case protoreflect.Uint32Kind:
		return object{"type": "integer", "format": "int64", "minimum": 0, "maximum": math.MaxUint32}
	case protoreflect.Int64Kind:
		return wideInteger(object{"format": "int64", "pattern": "^(0|-?[1-9][0-9]{0,18})$"}, d)
	case protoreflect.Uint64Kind, protoreflect.Fixed64Kind:
		return wideInteger(object{"format": "uint64", "pattern": unsignedPattern}, d)
	case protoreflect.DoubleKind:
		return object{"type": "number", "format": "double"}
	}
	panic("field " + string(f.FullName()) + " has the unsupported type " + f.Kind().String())
}

const unsignedPattern = "^(0|[1-9][0-9]{0,19})$"

func wideInteger(schema object, d direction) object {
	schema["type"] = "string"
	if d == request {
		schema["type"] = []string{"string", "integer"}
	}
	return schema
}

// errorSchema describes wire.Error.
func errorSchema() object {
	properties := object{
		"code":    object{"type": "string", "description": "The name of the error, such as TABLE_NOT_EXIST."},
		"message": object{"type": "string", "description": "A description for people. Do not parse it."},
		"reason":  object{"type": "string", "description": "A more specific cause, for some codes."},
	}
	for name, description := range map[string]string{
		"current":         "The current version or epoch, for VERSION_CONFLICT.",
		"limit":           "The limit that was exceeded.",
		"size":            "The requested amount.",
		"row":             "The position, starting at 1, of the row that caused an import batch to be rejected.",
		"oldest_revision": "The oldest revision that a watch can start after, for COMPACTED.",
	} {
		properties[name] = object{
			"type": "string", "format": "uint64", "pattern": unsignedPattern, "description": description,
		}
	}

	return object{"type": "object", "required": []string{"error"}, "properties": object{
		"error": object{"type": "object", "required": []string{"code", "message"}, "properties": properties},
	}}
}
