package routing

import (
	"errors"
	"fmt"
	"io"
	"testing"

	"github.com/stavedb/stave/catalog"
)

func TestRequest_TextRoundTrip(t *testing.T) {
	for text, want := range map[string]Request{
		"3.7.0.4":                   {TableBucket{3, 7, 0}, 4},
		"0.-.2147483646.2147483647": {TableBucket{0, NoPartition, 1<<31 - 2}, 1<<31 - 1},
	} {
		if got, err := ParseRequest(text); err != nil || got != want || want.String() != text {
			t.Errorf("ParseRequest(%q) = %v, %v; want %v", text, got, err, want)
		}
	}

	for _, text := range []string{"", "3.7.0", "3.7.0.4.1", "3..0.4", "-.7.0.4", "3.7.-1.4", "3.7.0.2147483648"} {
		if _, err := ParseRequest(text); !errors.Is(err, catalog.ErrInvalidArgument) {
			t.Errorf("ParseRequest(%q) error = %v, want %v", text, err, catalog.ErrInvalidArgument)
		}
	}
}

func TestError_TextKeepsCode(t *testing.T) {
	for _, code := range catalog.Codes() {
		if code == catalog.Done {
			continue
		}
		full := &catalog.Error{Code: code, Message: "a: b"}
		for _, err := range []error{code, full, fmt.Errorf("put: %w", full)} {
			if got := ParseError(FormatError(err) + "\n"); !errors.Is(got, code) {
				t.Errorf("error %v was parsed as %v after a round trip, want the same code", err, got)
			}
		}
		if got := ParseError(FormatError(full)); got.Error() != full.Error() {
			t.Errorf("error %v was parsed as %v after a round trip, want the original error", full, got)
		}
	}

	if got := ParseError(FormatError(io.EOF)); !errors.Is(got, catalog.ErrUnknownServerError) {
		t.Errorf("an error without a code was parsed as %v", got)
	}

	for _, text := range []string{"", "502 Bad Gateway", catalog.Done.String()} {
		err := ParseError(text)
		if _, coded := errors.AsType[catalog.Code](err); err == nil || coded {
			t.Errorf("ParseError(%q) = %v, want an error without a code", text, err)
		}
	}
}

func TestLeader_Addr(t *testing.T) {
	for want, listeners := range map[string][]string{"": nil, "a:1": {"a:1", "b:2"}, "[::1]:2": {"CLIENT://[::1]:2"}} {
		if got := (Leader{Listeners: listeners}).Addr(); got != want {
			t.Errorf("Addr() with listeners %q = %q, want %q", listeners, got, want)
		}
	}
}
