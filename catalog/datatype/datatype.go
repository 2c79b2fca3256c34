package datatype

import (
	"fmt"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/stavedb/stave/internal/base/ident"
)

// Type is the canonical form of a column type, such as "DECIMAL(10,2) NOT NULL". Values
// returned by [Parse] can be compared with ==.
type Type string

// Root is a type without its parameters.
type Root uint8

// Type roots.
const (
	Invalid Root = iota
	Boolean
	TinyInt
	SmallInt
	Int
	BigInt
	Float
	Double
	Decimal
	Char
	String
	Binary
	Bytes
	Date
	Time
	Timestamp
	TimestampLTZ
	Array
	Map
	Row
)

var typeNames = [...]string{
	"INVALID", "BOOLEAN", "TINYINT", "SMALLINT", "INT", "BIGINT", "FLOAT", "DOUBLE", "DECIMAL", "CHAR", "STRING",
	"BINARY", "BYTES", "DATE", "TIME", "TIMESTAMP", "TIMESTAMP_LTZ", "ARRAY", "MAP", "ROW",
}

// String returns the SQL name of the type root.
func (r Root) String() string { return typeNames[r] }

// typeAliases maps Flink SQL's alternative type names to type roots.
var typeAliases = map[string]Root{
	"INTEGER": Int, "DEC": Decimal, "NUMERIC": Decimal, "CHARACTER": Char, "VARCHAR": String,
	"VARBINARY": Bytes, "TIMESTAMP_NTZ": Timestamp,
}

func rootOf(name string) Root {
	for i := 1; i < len(typeNames); i++ {
		if typeNames[i] == name {
			return Root(i)
		}
	}
	return typeAliases[name]
}

const (
	notNull      = " NOT NULL"
	maxTypeBytes = 4096
	maxTypeDepth = 16
	maxLength    = 1<<31 - 1
)

// Root returns the type's root, which omits the parameters and the nullability.
func (t Type) Root() Root {
	s := string(t)
	if i := strings.IndexAny(s, "(< "); i >= 0 {
		s = s[:i]
	}
	return rootOf(s)
}

// Nullable reports whether a column of the type may hold null.
func (t Type) Nullable() bool { return !strings.HasSuffix(string(t), notNull) }

// NotNull returns the NOT NULL variant of the type.
func (t Type) NotNull() Type {
	if !t.Nullable() {
		return t
	}
	return t + notNull
}

// Params returns the type's parameters: either the length, or the precision and scale. A missing
// parameter is returned as 0.
func (t Type) Params() (first, second int) {
	s := string(t)
	open := strings.IndexByte(s, '(')
	angle := strings.IndexByte(s, '<')
	belongsToElement := angle >= 0 && angle < open
	if open < 0 || belongsToElement {
		return 0, 0
	}
	inner, _, _ := strings.Cut(s[open+1:], ")")
	a, b, _ := strings.Cut(inner, ",")
	first, _ = strconv.Atoi(a) // a canonical type has a number here, and anything else yields 0
	second, _ = strconv.Atoi(b)
	return first, second
}

// Parse parses a type, ignoring case and spacing, and returns its canonical form. Omitted
// parameters get the SQL defaults: DECIMAL(10,0), CHAR(1), BINARY(1), TIME(0), TIMESTAMP(6),
// TIMESTAMP_LTZ(6).
//
// It also accepts the synonyms of Flink SQL, such as NUMERIC, DOUBLE PRECISION, INT ARRAY and
// TIMESTAMP(3) WITH LOCAL TIME ZONE. VARCHAR(n) is STRING and VARBINARY(n) is BYTES; their maximum
// length is not stored.
func Parse(text string) (Type, error) {
	if len(text) > maxTypeBytes {
		return "", fmt.Errorf("type has %d bytes, limit %d", len(text), maxTypeBytes)
	}

	p := typeParser{input: text}
	out, err := p.parse(0)
	if err != nil {
		return "", err
	}

	p.peek() // skips trailing spaces
	if p.offset < len(text) {
		return "", p.errorf("end of the type")
	}

	// Adding default parameters makes the canonical form longer than the input. The canonical form
	// must remain parsable, even after NOT NULL is appended for a key column.
	if len(out)+len(notNull) > maxTypeBytes {
		return "", fmt.Errorf("type has %d bytes in canonical form, limit %d", len(out), maxTypeBytes-len(notNull))
	}
	if p.suffixed { // each ARRAY suffix adds a level that the parser did not count
		return Parse(out)
	}
	return Type(out), nil
}

type typeParser struct {
	input    string
	offset   int
	suffixed bool // true if the input uses the suffix form "T ARRAY"
}

func (p *typeParser) errorf(want string) error {
	return fmt.Errorf("type %q: at byte %d: want %s", p.input, p.offset, want)
}

func (p *typeParser) peek() byte {
	for p.offset < len(p.input) && strings.IndexByte(" \t\r\n", p.input[p.offset]) >= 0 {
		p.offset++
	}
	if p.offset == len(p.input) {
		return 0
	}
	return p.input[p.offset]
}

func (p *typeParser) accept(c byte) bool {
	if p.peek() != c {
		return false
	}
	p.offset++
	return true
}

func (p *typeParser) readWord() string {
	p.peek()
	from := p.offset
	for p.offset < len(p.input) && ident.IsWordByte(p.input[p.offset]) {
		p.offset++
	}
	return p.input[from:p.offset]
}

// acceptKeywords consumes the given words and returns true if they come next. Otherwise, it consumes
// nothing.
func (p *typeParser) acceptKeywords(words ...string) bool {
	at := p.offset
	for _, w := range words {
		if !strings.EqualFold(p.readWord(), w) {
			p.offset = at
			return false
		}
	}
	return true
}

func (p *typeParser) parse(depth int) (string, error) {
	if depth > maxTypeDepth {
		return "", fmt.Errorf("type %q: nested deeper than %d", p.input, maxTypeDepth)
	}

	root, err := p.parseRoot()
	if err != nil {
		return "", err
	}

	args, err := p.parseArgs(root, depth)
	if err != nil {
		return "", err
	}

	switch {
	case root == Timestamp && p.acceptKeywords("WITH", "LOCAL", "TIME", "ZONE"):
		root = TimestampLTZ
	case root == Timestamp, root == Time:
		p.acceptKeywords("WITHOUT", "TIME", "ZONE")
	}

	for out := root.String() + args; ; out = "ARRAY<" + out + ">" {
		if p.acceptKeywords("NOT") {
			if !p.acceptKeywords("NULL") {
				return "", p.errorf("NULL after NOT")
			}
			out += notNull
		} else {
			p.acceptKeywords("NULL")
		}
		if !p.acceptKeywords("ARRAY") {
			return out, nil
		}
		p.suffixed = true
	}
}

// parseRoot parses a type name. For a variable-length type, it also skips the maximum length.
func (p *typeParser) parseRoot() (Root, error) {
	at := p.offset
	name := strings.ToUpper(p.readWord())
	root := rootOf(name)
	switch {
	case root == Invalid:
		p.offset = at
		return root, p.errorf("a type name such as INT, STRING or DECIMAL(10,2)")
	case root == Double:
		p.acceptKeywords("PRECISION")
		return root, nil
	case root == Char && p.acceptKeywords("VARYING"):
		root = String
	case root == Binary && p.acceptKeywords("VARYING"):
		root = Bytes
	case name != "VARCHAR" && name != "VARBINARY":
		return root, nil
	}

	_, err := p.parseParameter(0, 1, maxLength)
	return root, err
}

func (p *typeParser) parseArgs(root Root, depth int) (string, error) {
	switch root {
	case Decimal:
		return p.parseDecimal()
	case Char, Binary:
		n, err := p.parseParameter(1, 1, maxLength)
		return fmt.Sprintf("(%d)", n), err
	case Time:
		n, err := p.parseParameter(0, 0, 9)
		return fmt.Sprintf("(%d)", n), err
	case Timestamp, TimestampLTZ:
		n, err := p.parseParameter(6, 0, 9)
		return fmt.Sprintf("(%d)", n), err
	case Array:
		return p.parseList(1, false, depth)
	case Map:
		return p.parseList(2, false, depth)
	case Row:
		return p.parseList(-1, true, depth)
	default:
		return "", nil
	}
}

// parseParameter parses an optional "(n)", where n must be in the given range. If the input has no "(n)",
// the result is def.
func (p *typeParser) parseParameter(def, low, high int) (int, error) {
	if !p.accept('(') {
		return def, nil
	}
	n, err := p.parseNumber(low, high)
	if err != nil {
		return 0, err
	}
	if !p.accept(')') {
		return 0, p.errorf("')'")
	}
	return n, nil
}

func (p *typeParser) parseNumber(low, high int) (int, error) {
	p.peek()
	at := p.offset
	n, err := strconv.Atoi(p.readWord())
	if err != nil || n < low || n > high {
		p.offset = at
		return 0, p.errorf(fmt.Sprintf("a number in %d..%d", low, high))
	}
	return n, nil
}

func (p *typeParser) parseDecimal() (string, error) {
	precision, scale := 10, 0
	if p.accept('(') {
		var err error
		precision, err = p.parseNumber(1, 38)
		if err != nil {
			return "", err
		}
		if p.accept(',') {
			scale, err = p.parseNumber(0, precision)
			if err != nil {
				return "", err
			}
		}
		if !p.accept(')') {
			return "", p.errorf("')'")
		}
	}
	return fmt.Sprintf("(%d,%d)", precision, scale), nil
}

// parseList parses a list in angle brackets. If the want argument is negative, the list
// consists of any number of "name T" fields, and may be enclosed in parentheses instead. If want is
// positive, the list must have exactly that many types, as in "<K, V>".
func (p *typeParser) parseList(want int, named bool, depth int) (string, error) {
	end := byte('>')
	if named && p.accept('(') {
		end = ')'
	} else if !p.accept('<') {
		return "", p.errorf("'<'")
	}

	var parts []string
	for {
		name := ""
		if named {
			name = p.parseFieldName()
			if name == "" {
				return "", p.errorf("a field name")
			}
			name += " "
		}

		t, err := p.parse(depth + 1)
		if err != nil {
			return "", err
		}

		parts = append(parts, name+t)
		if !p.accept(',') {
			break
		}
	}

	if !p.accept(end) {
		return "", p.errorf("'" + string(end) + "'")
	}
	if want > 0 && len(parts) != want {
		return "", p.errorf(fmt.Sprintf("%d types between '<' and '>'", want))
	}
	return "<" + strings.Join(parts, ", ") + ">", nil
}

// parseFieldName parses the name of a ROW field, and returns "" if there is none. The result is in
// backticks only if it needs them.
func (p *typeParser) parseFieldName() string {
	if p.peek() != '`' {
		return p.readWord()
	}

	name, rest, ok := CutQuotedName(p.input[p.offset:])
	if !ok || !utf8.ValidString(name) {
		return ""
	}

	quoted := p.input[p.offset : len(p.input)-len(rest)]
	p.offset += len(quoted)
	if (&typeParser{input: name}).readWord() == name {
		return name
	}
	return quoted
}

// CutQuotedName removes a name in backticks from the start of s, and returns the name and the
// remaining text. As in Flink SQL, two consecutive backticks inside the name stand for one. It
// returns false if s does not start with a quoted name.
//
// Unstable: only Stave's own packages may use this function.
func CutQuotedName(s string) (name, rest string, ok bool) {
	if !strings.HasPrefix(s, "`") {
		return "", s, false
	}

	for i := 1; i < len(s); i++ {
		if s[i] != '`' {
			continue
		}
		if !strings.HasPrefix(s[i:], "``") {
			return strings.ReplaceAll(s[1:i], "``", "`"), s[i+1:], true
		}
		i++
	}
	return "", s, false
}
