package http2frame_test

import (
	"bytes"
	"slices"
	"testing"

	"golang.org/x/net/http2"

	"github.com/stavedb/stave/internal/base/http2frame"
)

var headers = []http2frame.Header{
	{Type: http2.FrameSettings},
	{Type: http2.FrameHeaders, Length: 20, Flags: http2.FlagHeadersEndHeaders, Stream: 1},
	{Type: http2.FrameData, Length: 0x010203, Stream: 1<<31 - 1},
	{Type: http2.FrameData, Flags: http2.FlagDataEndStream, Stream: 1},
	{Type: http2.FrameWindowUpdate, Length: 4},
}

// encode returns a frame for each of the headers, and the offsets at which the frames end.
func encode(t *testing.T) (data []byte, ends []int) {
	t.Helper()
	var out bytes.Buffer
	framer := http2.NewFramer(&out, nil)
	for _, h := range headers {
		payload := bytes.Repeat([]byte{1}, h.Length)
		if err := framer.WriteRawFrame(h.Type, h.Flags, h.Stream, payload); err != nil {
			t.Fatal(err)
		}
		ends = append(ends, out.Len())
	}
	return out.Bytes(), ends
}

func TestScanner_FindsFramesInAnyPieces(t *testing.T) {
	data, ends := encode(t)
	for _, size := range []int{1, 2, http2frame.HeaderBytes, http2frame.HeaderBytes + 1, 1000, len(data)} {
		var s http2frame.Scanner
		var got []http2frame.Header
		offset := 0
		for piece := range slices.Chunk(data, size) {
			got = slices.AppendSeq(got, s.Scan(piece))
			offset += len(piece)
			if want := slices.Contains(ends, offset); s.IsBetweenFrames() != want {
				t.Fatalf("pieces of %d bytes: IsBetweenFrames() = %t at offset %d, want %t", size, !want, offset, want)
			}
		}

		if !slices.Equal(got, headers) {
			t.Errorf("pieces of %d bytes: headers = %v, want %v", size, got, headers)
		}
	}
}

func TestClientScanner_SkipsPreface(t *testing.T) {
	data, _ := encode(t)
	s := http2frame.ClientScanner()

	got := slices.Collect(s.Scan(append([]byte(http2.ClientPreface), data...)))
	if !slices.Equal(got, headers) {
		t.Errorf("headers = %v, want %v", got, headers)
	}
}

func TestParseHeader_IgnoresReservedBit(t *testing.T) {
	h := http2frame.ParseHeader([]byte{0, 0, 0, 0, 0, 0x80, 0, 0, 3})
	if h.Stream != 3 {
		t.Errorf("stream = %d, want 3", h.Stream)
	}
}
