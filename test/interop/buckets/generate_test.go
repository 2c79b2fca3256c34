package buckets

import (
	"encoding/hex"
	"fmt"
	"math"
	"math/big"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/datatype"
	"github.com/stavedb/stave/routing"
)

// table is a random table definition. Its columns are named c0, c1 and so on, and its keys are lists
// of column indexes.
type table struct {
	format      string // "fluss" or a lake format
	storage     string // the log format
	count       int32
	types       []datatype.Type // the declared types, in which primary key columns may be nullable
	partitioned bool            // if true, c0 is the partition key, and its value is always partitionName
	primary     []int
	bucket      []int
	implicit    bool // if true, the table uses the default bucket key instead of declaring one
}

const partitionName = "p"

// cell is one value of a row.
type cell struct {
	value routing.Value
	text  string    // the input for Buckets.java
	data  string    // the content of a string or binary value
	at    time.Time // a date, time or timestamp
}

var null = cell{text: "null"}

type generator struct{ *rand.Rand }

func pick[T any](g generator, values ...T) T { return values[g.IntN(len(values))] }

func (g generator) oneIn(n int) bool { return g.IntN(n) == 0 }

func (g generator) table(format string) *table {
	t := &table{
		format: format, storage: pick(g, "arrow", "arrow", "compacted", "indexed"),
		count: pick(g, 2+g.Int32N(15), 2+g.Int32N(4095), 2+g.Int32N(4095), 4096), partitioned: g.oneIn(3),
	}
	keys := pick(g, 1, 1, 1, 2, 2, 3, 5)
	if format == "iceberg" && !g.oneIn(20) {
		keys = 1
	} else if g.oneIn(25) {
		keys = 54 + g.IntN(14) // with 57 or more columns, Paimon's null bitmap needs a second word
	}
	if t.partitioned {
		t.types = append(t.types, "STRING")
	}

	first := len(t.types)
	for _, i := range g.Perm(keys + g.IntN(3)) {
		t.types = append(t.types, g.dataType())
		t.primary = append(t.primary, first+i)
	}

	t.bucket = slices.Clone(t.primary[:keys])
	for _, i := range t.primary[keys:] {
		t.types[i] = pick[datatype.Type](g, "STRING", "BIGINT")
	}

	t.primary = t.primary[:keys+g.IntN(len(t.primary)-keys+1)]
	t.implicit = len(t.primary) == keys && g.oneIn(2)
	if !t.implicit && g.oneIn(2) {
		g.Shuffle(len(t.primary), func(i, j int) { t.primary[i], t.primary[j] = t.primary[j], t.primary[i] })
	}
	if t.partitioned {
		t.primary = slices.Insert(t.primary, g.IntN(len(t.primary)+1), 0)
	}
	if g.oneIn(2) {
		t.primary = nil
		t.implicit = false
	}
	return t
}

func (g generator) dataType() datatype.Type {
	precision := 1 + g.IntN(38)
	text := pick(g, "BOOLEAN", "TINYINT", "SMALLINT", "INT", "BIGINT", "FLOAT", "DOUBLE", "STRING", "STRING", "BYTES",
		"DATE", fmt.Sprintf("CHAR(%d)", 1+g.IntN(20)), fmt.Sprintf("BINARY(%d)", 1+g.IntN(20)),
		fmt.Sprintf("DECIMAL(%d,%d)", precision, g.IntN(precision+1)), fmt.Sprintf("DECIMAL(%d,0)", 18+g.IntN(2)),
		fmt.Sprintf("TIME(%d)", g.IntN(10)), fmt.Sprintf("TIMESTAMP(%d)", g.IntN(10)),
		fmt.Sprintf("TIMESTAMP(%d)", 6+g.IntN(4)), fmt.Sprintf("TIMESTAMP_LTZ(%d)", g.IntN(10)))
	if g.oneIn(4) {
		text += " NOT NULL"
	}
	return datatype.Type(text)
}

// row returns a random row. On average, one row in three has an irregular value, which may be null
// or may not fit its type. Most rows are therefore valid, even if the key has many columns.
func (g generator) row(t *table) []cell {
	row := make([]cell, len(t.types))
	for i, typ := range t.types {
		irregular := slices.Contains(t.bucket, i) && g.oneIn(3*len(t.bucket))
		switch {
		case t.partitioned && i == 0:
			row[i] = stringCell(partitionName)
		case irregular && g.oneIn(3):
			row[i] = null
		case !slices.Contains(t.bucket, i) && typ.Root() == datatype.String:
			// Hudi 1.0.2 loops forever if a trailing column outside the bucket key has a colon but no comma.
			row[i] = stringCell(pick(g, "", "a", "b", "c", "d", "e", "f", "a,b", "a,"+names(t.bucket[:1])[0]+":b"))
		default:
			row[i] = g.cell(typ, irregular)
		}
	}
	return row
}

func (g generator) cell(typ datatype.Type, irregular bool) cell {
	size, _ := typ.Params()
	number := func(v routing.Value, n int64) cell { return cell{value: v, text: strconv.FormatInt(n, 10)} }
	switch root := typ.Root(); root {
	case datatype.Boolean:
		n := g.Int64N(2)
		return number(routing.Boolean(n == 1), n)
	case datatype.TinyInt:
		n := g.integer(8)
		return number(routing.TinyInt(int8(n)), n)
	case datatype.SmallInt:
		n := g.integer(16)
		return number(routing.SmallInt(int16(n)), n)
	case datatype.Int:
		n := g.integer(32)
		return number(routing.Int(int32(n)), n)
	case datatype.BigInt:
		n := g.integer(64)
		return number(routing.BigInt(n), n)
	case datatype.Float: // the constants are -0.0, NaN, another NaN and infinity
		bits := pick(g, g.Uint32(), uint32(g.integer(32)), pick[uint32](g, 1<<31, 0x7fc00000, 0xffc00123, 0x7f800000))
		return number(routing.Float(math.Float32frombits(bits)), int64(int32(bits)))
	case datatype.Double:
		bits := pick(g, g.Uint64(), uint64(g.integer(64)), pick[uint64](g, 1<<63, 0x7ff8<<48, 0xfff8<<48|0x123, 0x7ff0<<48))
		return number(routing.Double(math.Float64frombits(bits)), int64(bits))
	case datatype.Decimal:
		return g.decimal(size)
	case datatype.Char, datatype.String:
		return stringCell(g.text(size, irregular))
	case datatype.Binary, datatype.Bytes:
		if root == datatype.Bytes || irregular {
			size = g.length()
		}
		data := make([]byte, size)
		for i := range data {
			data[i] = pick(g, 0, 0xff, byte(g.Uint32()), byte(g.Uint32()))
		}
		return cell{value: routing.Bytes(data), text: hex.EncodeToString(data), data: string(data)}
	default:
		return g.temporal(root, size, irregular)
	}
}

// integer returns a random signed integer of the given width. All magnitudes are equally likely.
// The boundary values at which an encoding gets longer are also generated.
func (g generator) integer(bits int) int64 {
	shift := 64 - bits + g.IntN(bits)
	return pick(g, g.Int64(), ^g.Int64(), math.MaxInt64, math.MinInt64) >> shift
}

func (g generator) length() int { return pick(g, g.IntN(10), g.IntN(10), g.IntN(40), 120+g.IntN(16)) }

func (g generator) decimal(precision int) cell {
	limit := new(big.Int).Exp(big.NewInt(10), big.NewInt(int64(precision)), nil)
	n := new(big.Int)
	switch g.IntN(4) {
	case 0:
		n.Sub(limit, big.NewInt(1))
	case 1: // close to a power of two, where the two's complement gets longer
		n.Lsh(big.NewInt(1), uint(g.IntN(limit.BitLen()))).Sub(n, big.NewInt(g.Int64N(2)))
	default:
		n.SetUint64(g.Uint64()).Lsh(n, 64).Add(n, new(big.Int).SetUint64(g.Uint64())).Rsh(n, uint(g.IntN(128)))
	}

	n.Mod(n, limit)
	if g.oneIn(2) {
		n.Neg(n)
	}

	v, err := routing.BigDecimal(n)
	if err != nil {
		panic(err)
	}
	return cell{value: v, text: n.String()}
}

func stringCell(s string) cell {
	return cell{value: routing.String(s), text: hex.EncodeToString([]byte(s)), data: s}
}

// text returns a random string. If size is not zero and irregular is false, the string has at most
// size characters.
func (g generator) text(size int, irregular bool) string {
	if irregular && g.oneIn(2) {
		return pick(g, "", "__null__", "__empty__", "null", "a,b", "a:b,c", "a,c1:b", ",")
	}

	length := g.length()
	if size > 0 && !irregular {
		length = pick(g, size, g.IntN(size+1))
	}

	alphabet := []rune(pick(g, "abcXYZ019", "ab :\x00",
		"a\u00e9\u07ff\u0800\u4e16\ufffd\uffff\U00010000\U0001f600\U0010ffff"))
	var s strings.Builder
	for range length {
		s.WriteRune(pick(g, alphabet...))
	}
	return s.String()
}

func startOf(year int) int64 { return time.Date(year, 1, 1, 0, 0, 0, 0, time.UTC).UnixMilli() }

const millisPerDay = 86_400_000

// temporal returns a date, time or timestamp. If irregular is true, the value may be extremely far
// from 1970, or have more digits than the precision allows.
func (g generator) temporal(root datatype.Root, precision int, irregular bool) cell {
	from := startOf(0)
	to := startOf(10000)
	if precision > 6 || g.oneIn(2) {
		from = startOf(1678)
		to = startOf(2262)
	}

	millis := pick(g, from+g.Int64N(to-from), from+g.Int64N(to-from), g.integer(20), from, to-1)
	far := irregular && g.oneIn(2)
	if far {
		millis = pick(g, g.integer(64), g.integer(32)*millisPerDay, from-1, to)
	} else if irregular {
		precision = 9
	}

	at := time.UnixMilli(millis).Add(time.Duration(g.IntN(1e6))).UTC()
	at = at.Add(-time.Duration(at.Nanosecond() % int(math.Pow10(9-pick(g, precision, g.IntN(precision+1))))))
	millis = at.UnixMilli()
	nanos := int32(at.Nanosecond() % 1e6)
	switch root {
	case datatype.Date:
		days := int32(millis / millisPerDay)
		return cell{value: routing.Date(days), text: fmt.Sprint(days), at: time.Unix(int64(days)*86_400, 0).UTC()}
	case datatype.Time:
		millis = (millis%millisPerDay + millisPerDay) % millisPerDay
		return cell{value: routing.TimeOfDay(int32(millis)), text: fmt.Sprint(millis), at: time.UnixMilli(millis).UTC()}
	case datatype.Timestamp:
		return cell{value: routing.Timestamp(millis, nanos), text: fmt.Sprint(millis, ":", nanos), at: at}
	default:
		return cell{value: routing.TimestampLTZ(millis, nanos), text: fmt.Sprint(millis, ":", nanos), at: at}
	}
}

func names(columns []int) []string {
	var out []string
	for _, i := range columns {
		out = append(out, "c"+strconv.Itoa(i))
	}
	return out
}

// command returns the command that creates t as d.t.
func (t *table) command() catalog.CreateTable {
	c := catalog.CreateTable{
		Table: "d.t", PrimaryKey: names(t.primary), Buckets: catalog.Some(t.count),
		Properties: []catalog.Property{{Key: "table.log.format", Value: t.storage}},
	}
	for i, typ := range t.types {
		c.Columns = append(c.Columns, catalog.NewColumn{Name: "c" + strconv.Itoa(i), Type: typ})
	}

	if !t.implicit {
		c.BucketKeys = names(t.bucket)
	}
	if t.partitioned {
		c.PartitionKeys = []string{"c0"}
	}
	if t.format != "fluss" {
		c.Properties = append(c.Properties, catalog.Property{Key: catalog.PropLakeFormat, Value: t.format})
	}
	if t.storage == "indexed" {
		c.Properties = append(c.Properties, catalog.Property{Key: "table.kv.format", Value: t.storage})
	}
	return c
}
