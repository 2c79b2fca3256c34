package wire

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"regexp"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/stavedb/stave/api"
)

// JSONMessage makes encoding/json encode a message as protojson, so that the message can be part
// of a larger document.
type JSONMessage struct{ proto.Message }

// MarshalJSON implements json.Marshaler.
func (m JSONMessage) MarshalJSON() ([]byte, error) { return AppendJSON(nil, m.Message) }

// c1Controls matches the control characters that JSON encoders do not escape. A terminal
// interprets U+009B, for example, as the start of a control sequence.
var c1Controls = regexp.MustCompile("[\u0080-\u009f]")

// escapeC1 escapes the C1 controls in a JSON text.
func escapeC1(text []byte) []byte {
	if bytes.IndexByte(text, 0xC2) < 0 { // the first byte of every C1 control in UTF-8
		return text
	}
	return c1Controls.ReplaceAllFunc(text, func(c []byte) []byte { return fmt.Appendf(nil, `\u%04x`, c[1]) })
}

// WriteJSON writes v as a single line of JSON in which all control characters are escaped. A
// proto.Message is encoded with AppendJSON, and any other value with encoding/json.
func WriteJSON(w io.Writer, v any) error {
	line, err := jsonLine(v)
	if err == nil {
		_, err = w.Write(line)
	}
	if err != nil {
		return fmt.Errorf("write %T as JSON: %w", v, err)
	}
	return nil
}

func jsonLine(v any) ([]byte, error) {
	if m, ok := v.(proto.Message); ok {
		text, err := AppendJSON(nil, m)
		return append(text, '\n'), err
	}

	var b bytes.Buffer
	e := json.NewEncoder(&b)
	e.SetEscapeHTML(false)
	err := e.Encode(v)
	return escapeC1(b.Bytes()), err
}

// Error is the JSON document of an error in the HTTP API and the CLI.
type Error struct {
	Error ErrorBody `json:"error"`
}

// ErrorBody describes an error. The fields after Message are copied from pb.ErrorDetail, and are
// omitted if they do not apply. As in protojson, 64-bit numbers are strings.
type ErrorBody struct {
	// Code is the name of the error code, such as TABLE_NOT_EXIST. The CLI also uses USAGE and
	// LOCAL.
	Code           string  `json:"code"`
	Message        string  `json:"message"`
	Reason         string  `json:"reason,omitempty"`
	Current        uint64  `json:"current,omitempty,string"`
	Existing       uint64  `json:"existing,omitempty,string"`
	RetryAfter     int64   `json:"retry_after_ms,omitempty,string"`
	Limit          uint64  `json:"limit,omitempty,string"`
	Size           uint64  `json:"size,omitempty,string"`
	Row            uint64  `json:"row,omitempty,string"`
	OldestRevision *uint64 `json:"oldest_revision,omitempty,string"`
}

// ErrorJSON returns the JSON document of a non-nil error.
func ErrorJSON(err error) Error {
	code := api.CodeOf(err).String()
	d := api.ErrorToProto(err).GetDetail()
	return Error{ErrorBody{
		Code: code, Message: strings.TrimPrefix(err.Error(), code+": "), Reason: d.GetReason(),
		Current: d.GetCurrent(), Limit: d.GetLimit(), Size: d.GetSize(), Row: d.GetRow(), OldestRevision: d.OldestRevision,
		Existing: d.GetExisting(), RetryAfter: d.GetRetryAfterMs(),
	}}
}
