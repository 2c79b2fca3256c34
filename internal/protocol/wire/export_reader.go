package wire

import (
	"bufio"
	"bytes"
	"cmp"
	"encoding/json"
	"encoding/json/jsontext"
	jsonv2 "encoding/json/v2"
	"errors"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/reflect/protoreflect"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/plural"
	"github.com/stavedb/stave/internal/base/textfile"
)

// MaxLineBytes is the maximum length of a line in an export file.
const MaxLineBytes = 8 << 20

// LineError is an error in one line of a file.
type LineError struct {
	File string
	Line int
	Err  error
}

// Error returns "file:line: cause".
func (e *LineError) Error() string { return fmt.Sprintf("%s:%d: %s", e.File, e.Line, e.Err) }

// Unwrap returns the cause.
func (e *LineError) Unwrap() error { return e.Err }

// ReadExport reads an export file, in which each line is a pb.ExportRow as JSON. The last line may
// lack its line feed, or be followed by blank lines. ReadExport returns every row except the end record,
// so rows[0] is the cluster row and rows[i] is from line i+1.
//
// A malformed line is reported as a *LineError. ReadExport also returns a *LineError if the end
// record is missing or specifies the wrong number of rows, which catches truncation at a line
// boundary. Errors from r are returned unchanged.
func ReadExport(name string, r io.Reader) (rows []*pb.ExportRow, err error) {
	in := bufio.NewScanner(textfile.Decode(r))
	in.Buffer(make([]byte, 64<<10), MaxLineBytes+len("\n"))
	line, ended := 1, false
	fail := func(err error) ([]*pb.ExportRow, error) { return nil, &LineError{File: name, Line: line, Err: err} }

	// After a read error, Scan still returns the partial line. Check in.Err so that this line is
	// not reported as malformed.
	for ; in.Scan() && in.Err() == nil; line++ {
		isBlank := len(bytes.TrimSpace(in.Bytes())) == 0
		switch {
		case ended && isBlank:
			continue
		case ended:
			return fail(invalidf("unexpected data after the end record"))
		case isBlank:
			return fail(invalidf("the line is blank; remove it, because an export has one row on each line"))
		}

		isFirstLine := line == 1
		if isFirstLine {
			if err := checkNotNewer(in.Bytes()); err != nil {
				return fail(err)
			}
		}

		row, err := parseExportLine(in.Bytes())
		if err != nil {
			if !json.Valid(in.Bytes()) {
				hasNextLine := in.Scan()
				if !hasNextLine {
					err = fmt.Errorf("%w; the file may be truncated", err)
				}
			}
			return fail(err)
		}

		isClusterRow := row.GetCluster() != nil
		switch {
		case isClusterRow != isFirstLine:
			return fail(invalidf("the cluster row must be on the first line, and only once"))
		case row.GetEnd() == nil:
			rows = append(rows, row)
		case row.GetEnd().GetRows() != uint64(len(rows)-1):
			return fail(invalidf("end.rows is %d, but the file contains %s; if you added or removed rows, update end.rows",
				row.GetEnd().GetRows(), plural.Count(len(rows)-1, "row")))
		default:
			ended = true
		}
	}

	switch err := in.Err(); {
	case errors.Is(err, bufio.ErrTooLong):
		return fail(&catalog.Error{
			Code: catalog.ErrTooLarge, Limit: MaxLineBytes,
			Message: fmt.Sprintf("the line is longer than %d bytes", MaxLineBytes),
		})
	case err != nil:
		return nil, err
	case line == 1:
		return fail(invalidf("the file is empty"))
	case !ended:
		return fail(invalidf("the end record is missing: the file is truncated"))
	}
	return rows, nil
}

func invalidf(format string, args ...any) error {
	return &catalog.Error{Code: catalog.ErrInvalidArgument, Message: fmt.Sprintf(format, args...)}
}

// protojsonPrefix matches the prefix and position in an error from protojson. The position is
// relative to the line, so it would contradict the line number of the LineError.
var protojsonPrefix = regexp.MustCompile(`^proto:\pZ| ?\(line \d+:\d+\)`)

// checkNotNewer returns an error if the first line of an export has a newer format, whose fields may be unknown.
func checkNotNewer(text []byte) error {
	var first struct{ Cluster struct{ Format uint32 } }
	_ = json.Unmarshal(text, &first) // parseExportLine reports a malformed line
	if first.Cluster.Format <= ExportFormat {
		return nil
	}
	return &catalog.Error{
		Code: catalog.ErrUnsupportedVersion,
		Message: fmt.Sprintf("cluster.format is %d, want %d: the export is from a newer version",
			first.Cluster.Format, ExportFormat),
	}
}

// parseExportLine parses one line. It rejects unknown, duplicate and missing fields with
// catalog.ErrInvalidArgument, and an unknown format with catalog.ErrUnsupportedVersion.
func parseExportLine(text []byte) (*pb.ExportRow, error) {
	text, schemas := cutSchemas(text)
	row := &pb.ExportRow{}
	if err := protojson.Unmarshal(text, row); err != nil {
		return nil, invalidf("invalid row: %s", strings.TrimLeft(protojsonPrefix.ReplaceAllString(err.Error(), ""), ": "))
	}
	if row.GetRow() == nil {
		return nil, invalidf("empty row, want one of cluster, database, table, partition, key_value, counter or end")
	}

	if table := row.GetTable().GetTable(); table != nil && schemas != nil {
		table.Schemas = schemas
	}

	// A decoded message does not distinguish a missing field from a zero value.
	present, err := presentFields(text, row.ProtoReflect().Descriptor())
	if err != nil {
		return nil, invalidf("invalid row: %s", err)
	}

	prefix, names := requiredFields(row)
	for _, name := range names {
		if path := prefix + "." + name; !present[path] {
			if path == "key_value.text" {
				path = "key_value.value or key_value.text"
			}
			return nil, invalidf("required field %s is missing", path)
		}
	}

	if c := row.GetCluster(); c != nil && c.GetFormat() != ExportFormat {
		return nil, &catalog.Error{
			Code:    catalog.ErrUnsupportedVersion,
			Message: fmt.Sprintf("cluster.format is %d, want %d", c.GetFormat(), ExportFormat),
		}
	}
	return row, nil
}

// cutSchemas decodes the schemas of a table, and returns the line with an empty list in their place. They are most of a
// wide table, and protojson takes several times as long. It leaves any unusual spelling or mistake to protojson.
func cutSchemas(text []byte) (rest []byte, schemas []*pb.Schema) {
	const key = `"schemas":` // no other field with this name can have a list as its value
	before, after, _ := bytes.Cut(text, []byte(key))
	in := jsontext.NewDecoder(bytes.NewBuffer(after))
	err := jsonv2.UnmarshalDecode(in, &schemas, jsonv2.RejectUnknownMembers(true))

	hasNull := func(s *pb.Schema) bool { return s == nil || slices.Contains(s.GetColumns(), nil) }
	if err != nil || len(schemas) == 0 || slices.ContainsFunc(schemas, hasNull) {
		return text, nil
	}
	return slices.Concat(before, []byte(key+"[]"), after[in.InputOffset():]), schemas
}

// requiredFields returns the paths of the fields that a row must specify. The paths are relative to
// the returned prefix. These fields must not default to zero, because that would silently change
// the row's meaning. For example, 0 is a valid table ID.
func requiredFields(row *pb.ExportRow) (prefix string, names []string) {
	switch r := row.GetRow().(type) {
	case *pb.ExportRow_Cluster:
		return "cluster", []string{
			"format", "incarnation", "revision", "counters.next_table_id", "counters.next_partition_id",
		}
	case *pb.ExportRow_Database:
		return "database", []string{"name"}
	case *pb.ExportRow_Table:
		return "table.table", []string{
			"path", "table_id", "bucket_count", "layout_epoch", "history", "schemas", "next_column_id",
		}
	case *pb.ExportRow_Partition:
		names = []string{"table_id", "partition_id", "name", "legacy"}
		if !r.Partition.GetLegacy() {
			names = slices.Concat(names, []string{"bucket_count", "layout_epoch"})
		}
		return "partition", names
	case *pb.ExportRow_KeyValue:
		if r.KeyValue.GetContent() == nil {
			return "key_value", []string{"key", "version", "text"}
		}
		return "key_value", []string{"key", "version"}
	case *pb.ExportRow_Counter:
		return "counter", []string{"name", "next"}
	}
	return "end", []string{"rows"}
}

// presentFields returns the paths of the fields that are not null in a JSON object, which protojson has accepted as a
// message of type m. A path consists of proto field names separated by dots. It does not look into lists and maps.
func presentFields(text []byte, m protoreflect.MessageDescriptor) (map[string]bool, error) {
	present := map[string]bool{}
	err := addPresentFields(present, jsontext.NewDecoder(bytes.NewBuffer(text), jsontext.AllowDuplicateNames(true)), m, "")
	return present, err
}

func addPresentFields(
	present map[string]bool, in *jsontext.Decoder, m protoreflect.MessageDescriptor, prefix string,
) error {
	if _, err := in.ReadToken(); err != nil { // the opening brace
		return err
	}

	for {
		token, err := in.ReadToken()
		if err != nil || token.Kind() == '}' {
			return err
		}
		name := token.String()
		field := cmp.Or(m.Fields().ByTextName(name), m.Fields().ByJSONName(name))
		path := prefix + field.TextName()
		present[path] = in.PeekKind() != 'n'

		if isMessage := in.PeekKind() == '{' && !field.IsMap(); isMessage {
			err = addPresentFields(present, in, field.Message(), path+".")
		} else {
			_, err = in.ReadValue()
		}
		if err != nil {
			return err
		}
	}
}
