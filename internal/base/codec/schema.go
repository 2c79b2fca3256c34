package codec

import (
	"encoding"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strconv"
	"sync"
)

// shape is the MessagePack type that represents a Go type.
type shape uint8

const (
	shapeBool shape = iota
	shapeInt
	shapeUint
	shapeString
	shapeBytes
	shapeList   // a slice
	shapeRecord // a struct or an array
)

// schema describes the encoding of a Go type, or of a struct field with its tags.
type schema struct {
	shape shape
	name  string // field name, used in errors
	index []int  // field index, for reflect.Value.FieldByIndex
	limit int    // 0 means no limit
	since uint32 // 0 if the field exists in all versions
	// unhashed is true if the field has the tag hash:"-".
	unhashed bool

	elem   *schema  // element schema of a list
	fields []schema // field schemas of a record
	// required counts the record's fields that exist in all versions.
	required int
	// optional is true if the record's last field has the "presence" tag.
	optional bool
	// pointer is true for a pointer to a record, which may be nil.
	pointer bool
	// qualified is true if the record's last field has the "qualifier" tag.
	qualified bool
	// versioned is true if any field, including a nested field, has a "since" tag above 1.
	versioned bool
}

// isNullable reports whether the type's zero value is encoded as nil.
func (s *schema) isNullable() bool {
	return s.shape == shapeBytes || s.shape == shapeList || s.optional || s.pointer
}

// impliedQualifier returns the qualifier of a value that is encoded without one.
func impliedQualifier(valueIsZero bool) int8 {
	if valueIsZero {
		return 0
	}
	return -1
}

var schemas sync.Map // maps reflect.Type to *schema

// schemaOf returns the schema of v, or of the value that v points to.
func schemaOf(v any) (*schema, error) {
	t := reflect.TypeOf(v)
	if s, ok := schemas.Load(t); ok {
		return s.(*schema), nil // the map has one value type
	}
	if t == nil {
		return nil, errors.New("value is nil")
	}

	elem := t
	if t.Kind() == reflect.Pointer {
		elem = t.Elem()
	}

	s, err := newSchema(elem)
	if err != nil {
		return nil, err
	}

	schemas.Store(t, &s)
	return &s, nil
}

func newSchema(t reflect.Type) (schema, error) {
	if t.Kind() == reflect.Pointer && t.Implements(reflect.TypeFor[encoding.BinaryMarshaler]()) {
		return schema{shape: shapeBytes}, nil
	}

	switch t.Kind() {
	case reflect.Bool:
		return schema{shape: shapeBool}, nil
	case reflect.Int8, reflect.Int16, reflect.Int32, reflect.Int64:
		return schema{shape: shapeInt}, nil
	case reflect.Uint8, reflect.Uint16, reflect.Uint32, reflect.Uint64:
		return schema{shape: shapeUint}, nil
	case reflect.String:
		return schema{shape: shapeString}, nil
	case reflect.Slice:
		if t.Elem() == reflect.TypeFor[byte]() {
			return schema{shape: shapeBytes}, nil
		}
		elem, err := newSchema(t.Elem())
		return schema{shape: shapeList, elem: &elem, versioned: elem.versioned}, err
	case reflect.Array:
		elem, err := newSchema(t.Elem())
		fields := slices.Repeat([]schema{elem}, t.Len())
		return schema{shape: shapeRecord, fields: fields, required: t.Len(), versioned: elem.versioned}, err
	case reflect.Struct:
		s := schema{shape: shapeRecord}
		err := s.addFields(t, nil)
		return s, err
	case reflect.Pointer:
		return newPointerSchema(t)
	default:
		return schema{}, fmt.Errorf("unsupported type %s", t)
	}
}

// newPointerSchema supports pointers to plain structs. The other records have special forms for their zero values.
func newPointerSchema(t reflect.Type) (schema, error) {
	s, err := newSchema(t.Elem())
	if err != nil {
		return schema{}, err
	}
	if t.Elem().Kind() != reflect.Struct || s.optional || s.qualified {
		return schema{}, fmt.Errorf("unsupported type %s", t)
	}

	s.pointer = true
	return s, nil
}

// addFields appends the fields of a struct to the schema. It selects fields by the same rules as
// the MessagePack library.
func (s *schema) addFields(t reflect.Type, parent []int) error {
	for f := range t.Fields() {
		f.Index = slices.Concat(parent, f.Index)
		var err error
		switch {
		case f.Tag.Get("codec") == "-":
			continue
		case f.Anonymous && f.Type.Kind() == reflect.Struct:
			err = s.addFields(f.Type, f.Index)
		case f.IsExported():
			err = s.addField(f)
		}
		if err != nil {
			return fmt.Errorf("%s.%s: %w", t, f.Name, err)
		}
	}
	return nil
}

func (s *schema) addField(f reflect.StructField) error {
	field, err := newSchema(f.Type)
	limit, limitErr := numberTag(f, "limit")
	since, sinceErr := numberTag(f, "since")
	if err := errors.Join(err, limitErr, sinceErr); err != nil {
		return err
	}

	field.name = f.Name
	field.limit = int(limit)
	field.since = since
	field.index = f.Index
	field.unhashed = f.Tag.Get("hash") == "-"
	if n := len(s.fields); n > 0 && since < s.fields[n-1].since {
		return errors.New("field follows a field of a later version")
	}
	if since == 0 {
		s.required++
	}

	_, s.optional = f.Tag.Lookup("presence")
	if s.qualified {
		return errors.New("field follows a qualifier")
	}
	_, s.qualified = f.Tag.Lookup("qualifier")
	isIntegerPair := len(s.fields) == 1 && s.fields[0].shape == shapeInt && field.shape == shapeInt
	if s.qualified && !isIntegerPair {
		return errors.New("a qualifier must be the second of two signed integers")
	}

	s.versioned = s.versioned || field.versioned || since > 1
	s.fields = append(s.fields, field)
	return nil
}

func numberTag(f reflect.StructField, key string) (uint32, error) {
	tag, ok := f.Tag.Lookup(key)
	if !ok {
		return 0, nil
	}
	n, err := strconv.ParseUint(tag, 10, 31)
	return uint32(n), err
}
