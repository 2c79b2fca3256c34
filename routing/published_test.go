package routing

import (
	"bytes"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"flag"
	"fmt"
	"math"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/datatype"
)

var update = flag.Bool("update", false, "rewrite docs/reference/hashing.json")

// publishedVector is one line of docs/reference/hashing.json: a bucket key, and its encoding and buckets in one format.
type publishedVector struct {
	Format  string            `json:"format"`
	Types   []string          `json:"types"`
	Values  []json.RawMessage `json:"values"`
	Key     string            `json:"key,omitempty"`
	Hash    *int32            `json:"hash,omitempty"`
	Buckets []int32           `json:"buckets,omitempty"`
}

// docs/reference/hashing.json contains the valid keys from key_encoders.json, encoded by this
// package, and the keys that a lake format rejects. The values use the format that RowFromJSON
// accepts.
func TestPublishedVectors(t *testing.T) {
	const published = "../docs/reference/hashing.json"
	file := readVectors[encoderRow](t, "key_encoders.json", 264)
	var accepted, rejected [][]byte
	for _, r := range file.Rows {
		if strings.HasPrefix(r.Group, "random") || r.Group == "null_in_not_null_column" {
			continue
		}

		cols := r.columns(t)
		row := make([]Value, len(cols))
		v := publishedVector{}
		for i, c := range cols {
			row[i] = vectorValue(t, c.Type, r.Values[i])
			v.Types = append(v.Types, string(c.Type))
			v.Values = append(v.Values, valueJSON(t, &c, row[i]))
		}

		for _, f := range []Format{FormatFluss, FormatPaimon, FormatIceberg, FormatHudi} {
			e, err := NewKeyEncoder(f, cols)
			if err != nil || e.checkLakeTypes() != nil {
				continue // the format does not support this key type
			}

			v.Format = f.String()
			v.Key = ""
			v.Hash = nil
			v.Buckets = nil
			for _, count := range file.NumBuckets {
				b, key, err := e.Bucket(nil, row, count)
				if err != nil {
					break
				}
				_, hash := f.describeHash(key)
				v.Key = hex.EncodeToString(key)
				v.Hash = &hash
				v.Buckets = append(v.Buckets, b)
			}

			if v.Buckets != nil {
				accepted = append(accepted, mustJSON(t, v))
			} else if f.hasLakeBuckets() {
				rejected = append(rejected, mustJSON(t, v))
			}
		}
	}

	var out bytes.Buffer
	fmt.Fprintf(&out, "{\"counts\": %s, \"vectors\": [\n%s\n], \"rejected\": [\n%s\n]}\n", mustJSON(t, file.NumBuckets),
		bytes.Join(accepted, []byte(",\n")), bytes.Join(rejected, []byte(",\n")))
	if *update {
		if err := os.WriteFile(published, out.Bytes(), 0o644); err != nil {
			t.Fatal(err)
		}
	}

	want, err := os.ReadFile(published)
	if err != nil {
		t.Fatal(err)
	}
	if d := cmp.Diff(string(want), out.String()); d != "" {
		t.Errorf("docs/reference/hashing.json is out of date; run 'make golden' (-file +code):\n%s", d)
	}
}

func mustJSON(t *testing.T, v any) []byte {
	t.Helper()
	var b bytes.Buffer
	e := json.NewEncoder(&b)
	e.SetEscapeHTML(false)
	if err := e.Encode(v); err != nil {
		t.Fatal(err)
	}
	return bytes.TrimSpace(b.Bytes())
}

// valueJSON converts one value to JSON. It is the inverse of RowFromJSON.
func valueJSON(t *testing.T, c *catalog.Column, v Value) json.RawMessage {
	t.Helper()
	at := time.UnixMilli(v.num).Add(time.Duration(v.extra)).UTC()
	var out any
	switch {
	case v.IsNull():
	case c.Type.Root() == datatype.Boolean:
		out = v.num != 0
	case c.Type.Root() == datatype.BigInt:
		out = strconv.FormatInt(v.num, 10)
	case c.Type.Root() == datatype.Float || c.Type.Root() == datatype.Double:
		out = floatJSON(c, v)
	case c.Type.Root() == datatype.Decimal:
		_, scale := c.Type.Params()
		out = string(v.int128().appendPlain(nil, scale))
	case c.Type.Root() == datatype.Date:
		out = time.Unix(v.num*86400, 0).UTC().Format("2006-01-02")
	case c.Type.Root() == datatype.Time:
		out = at.Format("15:04:05.999")
	case c.Type.Root() == datatype.Timestamp:
		out = at.Format("2006-01-02T15:04:05.999999999")
	case c.Type.Root() == datatype.TimestampLTZ:
		out = at.Format("2006-01-02T15:04:05.999999999Z")
	case c.Type.Root() == datatype.String || c.Type.Root() == datatype.Char:
		out = v.str
	case c.Type.Root() == datatype.Bytes || c.Type.Root() == datatype.Binary:
		out = base64.StdEncoding.EncodeToString(v.bytes)
	default:
		out = v.num
	}

	text := mustJSON(t, out)
	row, err := RowFromJSON([]catalog.Column{*c}, fmt.Appendf(nil, "{%q:%s}", c.Name, text))
	if err != nil || !row[0].Equal(v) {
		t.Fatalf("JSON %s of type %s: got %#v, %v; want %#v", text, c.Type, row, err, v)
	}
	return text
}

// floatJSON always writes a number with a decimal point or an exponent, so that no reader parses
// -0.0 as an integer.
func floatJSON(c *catalog.Column, v Value) any {
	f := math.Float64frombits(uint64(v.num))
	bits := 64
	if c.Type.Root() == datatype.Float {
		f = float64(math.Float32frombits(uint32(v.num)))
		bits = 32
	}

	switch {
	case math.IsNaN(f):
		return "NaN"
	case math.IsInf(f, 0):
		return strings.TrimPrefix(strconv.FormatFloat(f, 'g', -1, bits), "+") + "inity"
	}

	text := strconv.FormatFloat(f, 'g', -1, bits)
	if !strings.ContainsAny(text, ".e") {
		text += ".0"
	}
	return json.RawMessage(text)
}
