package wire

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"reflect"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/google/go-cmp/cmp"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/testing/protocmp"
	"pgregory.net/rapid"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/syscmd"
)

// dataRowsOfEachKind returns one or more random rows of each kind. If t is nil, it returns rows in
// which every field is set.
func dataRowsOfEachKind(t *rapid.T) []*pb.ExportRow {
	database := filled[catalog.Database](t)
	table := filled[catalog.Table](t)
	return []*pb.ExportRow{
		databaseRow(&database), tableRow(&table, true), partitionRow(filled[syscmd.ImportPartition](t)),
		{Row: &pb.ExportRow_KeyValue{KeyValue: importKeyValueToProto(filled[syscmd.ImportKeyValue](t))}},
		{Row: &pb.ExportRow_KeyValue{
			KeyValue: importKeyValueToProto(syscmd.ImportKeyValue{Key: "binary", Value: []byte{0xff, 0}, Version: 1<<64 - 1}),
		}},
		{Row: &pb.ExportRow_Counter{Counter: importCounterToProto(filled[syscmd.ImportCounter](t))}},
	}
}

func checkLine(t rapid.TB, row *pb.ExportRow) {
	t.Helper()
	var b bytes.Buffer
	if err := WriteJSON(&b, row); err != nil {
		t.Fatal(err)
	}
	if n := strings.Count(b.String(), "\n"); n != 1 || !strings.HasSuffix(b.String(), "\n") {
		t.Fatalf("got %d line feeds in %q, want exactly one, at the end", n, b.String())
	}

	got, err := parseExportLine(b.Bytes())
	if err != nil {
		t.Fatalf("parsing failed with error %v for line %s", err, b.String())
	}
	if diff := cmp.Diff(row, got, protocmp.Transform()); diff != "" {
		t.Fatalf("row changed in line %s(-written +read):\n%s", b.String(), diff)
	}
}

func TestExportLine_RoundTrip(t *testing.T) {
	for _, row := range dataRowsOfEachKind(nil) {
		checkLine(t, row)
	}
	rapid.Check(t, func(rt *rapid.T) {
		for _, row := range dataRowsOfEachKind(rt) {
			checkLine(rt, row)
		}
	})
}

const (
	clusterLine   = `{"cluster":{"format":1,"incarnation":{"number":"5","random":"10"},"revision":"9","counters":{"next_table_id":"2","next_partition_id":"3"}}}`
	partitionLine = `{"partition":{"table_id":"0","partition_id":"18446744073709551615","name":"a","bucket_count":4,"legacy":false,"layout_epoch":"0","createTimeMs":1}}`
	counterLine   = `{"counter":{"name":"c","next":7}}`
	completeFile  = clusterLine + "\n" + partitionLine + "\n" + counterLine + "\n" + `{"end":{"rows":"2"}}`
)

func TestReadExport(t *testing.T) {
	rows, err := ReadExport("f", strings.NewReader(completeFile))
	if err != nil {
		t.Fatal(err)
	}

	req := &pb.ImportRequest{}
	for _, row := range rows {
		AddToImport(req, row)
	}

	want := syscmd.ImportBatch{
		Import:     catalog.ImportID{Incarnation: catalog.Incarnation{Number: 5, Random: 10}, Revision: 9},
		Counters:   catalog.Some(syscmd.ImportCounters{NextTable: 2, NextPartition: 3}),
		Partitions: []syscmd.ImportPartition{{ID: 1<<64 - 1, Name: "a", Buckets: 4, CreateTime: 1}},
		IDCounters: []syscmd.ImportCounter{{Name: "c", Next: 7}},
	}

	if diff := cmp.Diff(want, importFromProto(req), same); diff != "" {
		t.Fatal(diff)
	}
}

func TestReadExport_AsEditorsSaveIt(t *testing.T) {
	for name, saved := range map[string]string{
		"byte order mark": "\ufeff" + completeFile,
		"UTF-16":          "\xff\xfe" + strings.Join(strings.Split(completeFile, ""), "\x00") + "\x00",
		"blank lines":     strings.ReplaceAll(completeFile+"\n\n \n", "\n", "\r\n"),
	} {
		if rows, err := ReadExport("f", strings.NewReader(saved)); len(rows) != 3 || err != nil {
			t.Errorf("%s: ReadExport() = %d rows, %v; want 3", name, len(rows), err)
		}
	}
}

func TestReadExport_RejectsEveryTruncation(t *testing.T) {
	for n := range len(completeFile) {
		_, err := ReadExport("f", strings.NewReader(completeFile[:n]))
		explained := n == 0 || strings.Contains(fmt.Sprint(err), "truncated")
		if !errors.Is(err, catalog.ErrInvalidArgument) || !explained {
			t.Errorf("ReadExport(first %d bytes): error = %v, want INVALID_ARGUMENT that mentions truncation", n, err)
		}
	}
}

func TestReadExport_ReturnsReadError(t *testing.T) {
	in := io.MultiReader(strings.NewReader(completeFile[:20]), iotest.ErrReader(io.ErrClosedPipe))
	if _, err := ReadExport("f", in); !errors.Is(err, io.ErrClosedPipe) {
		t.Errorf("error = %v, want %v", err, io.ErrClosedPipe)
	}
}

func TestReadExport_RejectsDataAfterEnd(t *testing.T) {
	if _, err := ReadExport("f", strings.NewReader(completeFile+"\n"+counterLine)); err == nil ||
		!strings.HasPrefix(err.Error(), "f:5: ") {
		t.Errorf("ReadExport() error = %v, want an error at f:5", err)
	}
}

// The error for an invalid line contains the file name, the line number and the field.
func TestReadExport_InvalidLines(t *testing.T) {
	edit := func(old, by string) string { return strings.Replace(partitionLine, old, by, 1) }
	const invalid = catalog.ErrInvalidArgument
	for _, tt := range []struct {
		name, line string
		code       catalog.Code
		want       string
	}{
		{"spaces", " \t\n", invalid, "the line is blank"},
		{"unknown field", edit(`"name"`, `"nome":1,"name"`), invalid, `invalid row: unknown field "nome"`},
		{"wrong case", edit(`"name"`, `"Name"`), invalid, `unknown field "Name"`},
		{"duplicate field", edit(`"name":"a"`, `"name":"a","name":"b"`), invalid, `duplicate field "name"`},
		{"missing ID", edit(`"table_id":"0",`, ``), invalid, "partition.table_id is missing"},
		{"missing count", edit(`"bucket_count":4,`, ``), invalid, "partition.bucket_count is missing"},
		{"missing epoch", edit(`"layout_epoch":"0",`, ``), invalid, "partition.layout_epoch is missing"},
		{"missing nested field", `{"table":{"table":{"path":"a.b"}}}`, invalid, "table.table.table_id is missing"},
		{"missing table", `{"table":{}}`, invalid, "table.table.path is missing"},
		{"null", edit(`"table_id":"0"`, `"table_id":null`), invalid, "partition.table_id is missing"},
		{"fraction", edit(`"table_id":"0"`, `"table_id":0.5`), invalid, "tableId"},
		{"above 64 bits", edit(`18446744073709551615`, `18446744073709551616`), invalid, "partitionId"},
		{"negative ID", edit(`"table_id":"0"`, `"table_id":-1`), invalid, "tableId"},
		{"two objects", partitionLine + partitionLine, invalid, "unexpected token"},
		{"not an object", `[]`, invalid, "unexpected token"},
		{"empty line", ``, invalid, "the line is blank"},
		{"empty object", `{}`, invalid, "empty row"},
		{"unknown kind", `{"view":{}}`, invalid, `unknown field "view"`},
		{"two values", `{"key_value":{"key":"a","text":"x","value":"eA==","version":1}}`, invalid, "already set"},
		{"no value", `{"key_value":{"key":"a","version":1}}`, invalid, "key_value.text is missing"},
		{"invalid base64", `{"key_value":{"key":"a","value":"?","version":1}}`, invalid, "field value"},
		{"duplicate property", `{"database":{"name":"a","properties":{"k":"1","k":"2"}}}`, invalid, "duplicate map key"},
		{"invalid UTF-8", "{\"counter\":{\"name\":\"\xff\",\"next\":1}}", invalid, "UTF-8"},
		{"unpaired surrogate", `{"counter":{"name":"a\ud800 and more","next":1}}`, invalid, "invalid escape"},
		{"second cluster row", clusterLine, invalid, "only once"},
		{"wrong row count", `{"end":{"rows":1}}`, invalid, "end.rows is 1, but the file contains 0 rows"},
		{"format", strings.Replace(clusterLine, `"format":1`, `"format":2`, 1), catalog.ErrUnsupportedVersion, "format is 2"},
		{"too long", strings.Repeat("x", MaxLineBytes+1), catalog.ErrTooLarge, "longer than"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			_, err := ReadExport("catalog.jsonl", strings.NewReader(clusterLine+"\n"+tt.line+"\n"))
			var at *LineError
			if !errors.As(err, &at) || !strings.HasPrefix(err.Error(), "catalog.jsonl:2: ") {
				t.Fatalf("ReadExport() error = %v, want an error at catalog.jsonl:2", err)
			}
			if api.CodeOf(err) != tt.code || !strings.Contains(err.Error(), tt.want) {
				t.Errorf("error = %v, want %v containing %q", err, tt.code, tt.want)
			}
		})
	}
}

func TestReadExport_NewerFields(t *testing.T) {
	_, err := ReadExport("catalog.jsonl", strings.NewReader(`{"cluster":{"format":2,"region":"eu"}}`+"\n"))
	if !errors.Is(err, catalog.ErrUnsupportedVersion) || !strings.Contains(err.Error(), "from a newer version") {
		t.Errorf("error = %v, want UNSUPPORTED_VERSION", err)
	}
}

// The check for required fields decoded each line a second time, with all of its columns.
func TestParseExportLine_DecodesOnce(t *testing.T) {
	table := &pb.Table{Schemas: []*pb.Schema{{}}}
	for i := range 200 {
		table.Schemas[0].Columns = append(table.Schemas[0].Columns, &pb.Column{Name: fmt.Sprint("c", i), Type: "INT"})
	}
	line, err := jsonOptions.Marshal(&pb.ExportRow{Row: &pb.ExportRow_Table{Table: &pb.ImportTable{Table: table}}})
	if err != nil {
		t.Fatal(err)
	}

	decoding := testing.AllocsPerRun(10, func() { _ = protojson.Unmarshal(line, &pb.ExportRow{}) })
	parsing := testing.AllocsPerRun(10, func() { _, err = parseExportLine(line) })
	if err != nil || parsing > decoding/2 {
		t.Errorf("parsing allocates %v times and returns %v, want at most half of protojson's %v", parsing, err, decoding)
	}
}

// However the schemas are spelled, a line is parsed as protojson parses it.
func TestParseExportLine_SchemasAsProtojson(t *testing.T) {
	for _, schemas := range []string{
		`"schemas":[{"id":1,"columns":[{"id":2,"name":"\u0061","type":"INT","comment":null}]}]`,
		`"schemas": [ {"id":1} , {"id":2,"columns":null} ] `, `"schemas" :[{"id":1}]`, `"schemas":[]`,
		`"schemas":[{"id":"1"}]`, `"schemas":[{"id":1e0}]`, `"schemas":[{"id":-1}]`, `"schemas":[{"ID":1}]`,
		`"schemas":[{"id":1,"id":1}]`, `"schemas":[null]`, `"schemas":[{"columns":[null]}]`,
		`"schemas":[{"columns":[{"name":"\ud800"}]}]`, `"schemas":[{"id":1}],"schemas":[{"id":1}]`,
		`"properties":{"schemas":"a"},"schemas":[{"id":1}]`, `"properties":{"schemas":[{"id":1}]},"schemas":[]`,
		`"comment":"\"schemas\":[{}]","schemas":[{"id":1}]`,
	} {
		line := []byte(`{"table":{"table":{"path":"d.t","table_id":0,"bucket_count":1,"layout_epoch":0,"history":[],` +
			schemas + `,"next_column_id":3}}}`)
		want := &pb.ExportRow{}
		wantErr := protojson.Unmarshal(line, want)
		got, err := parseExportLine(line)
		isSame := err == nil && wantErr == nil && proto.Equal(got, want)
		areBothRejected := err != nil && wantErr != nil
		if !isSame && !areBothRejected {
			t.Errorf("%s: got %v and %v, want %v and %v", schemas, got, err, want, wantErr)
		}
	}
}

// An import can give the columns of an earlier schema other comments.
func TestCompactTableToProto_KeepsEverySchema(t *testing.T) {
	a := catalog.Column{Name: "a"}
	b := catalog.Column{ID: 1, Name: "b"}
	c := catalog.Column{ID: 2, Name: "c"}
	commented := catalog.Column{ID: 1, Name: "b", Comment: "earlier"}
	want := []catalog.Schema{
		{ID: 1, Columns: []catalog.Column{a}},
		{ID: 2, Columns: []catalog.Column{a, commented}},
		{ID: 3, Columns: []catalog.Column{a, b, c}},
	}
	p := CompactTableToProto(&catalog.Table{Schemas: want})
	if got, err := TableFromProto(p); err != nil || !reflect.DeepEqual(got.Schemas, want) {
		t.Errorf("got %+v and %v, want the schemas %+v", got, err, want)
	}

	*p.Schemas[0].ColumnCount = 4
	if _, err := TableFromProto(p); err == nil {
		t.Error("a schema with more columns than the current one was accepted")
	}
}
