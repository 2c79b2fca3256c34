// Package http2frame finds the frame headers in one direction of an HTTP/2 connection, without copying or
// decoding the payloads. The format is that of RFC 9113, section 4.1.
package http2frame

import (
	"encoding/binary"
	"iter"

	"golang.org/x/net/http2"
)

const (
	// HeaderBytes is the size of a frame header.
	HeaderBytes = 9
	// MaxPayload is the size of the largest payload, unless the peers agree on more, which gRPC does not.
	MaxPayload = 16 << 10
)

// Header is a frame header.
type Header struct {
	Length int // of the payload, in bytes
	Type   http2.FrameType
	Flags  http2.Flags
	Stream uint32
}

// ParseHeader decodes the first HeaderBytes of b. Unlike http2.ReadFrameHeader, it needs no io.Reader.
func ParseHeader(b []byte) Header {
	return Header{
		Length: int(b[0])<<16 | int(b[1])<<8 | int(b[2]),
		Type:   http2.FrameType(b[3]),
		Flags:  http2.Flags(b[4]),
		Stream: binary.BigEndian.Uint32(b[5:]) & (1<<31 - 1),
	}
}

// IsData reports whether the frame is a DATA frame.
func (h Header) IsData() bool { return h.Type == http2.FrameData }

// IsHeaders reports whether the frame is a HEADERS frame.
func (h Header) IsHeaders() bool { return h.Type == http2.FrameHeaders }

// EndsStream reports whether a DATA or HEADERS frame is the last one in its direction.
func (h Header) EndsStream() bool { return h.Flags.Has(http2.FlagDataEndStream) }

// Scanner follows a sequence of frames that arrives in arbitrary pieces. The zero value is at the start of a
// frame. A Scanner is not safe for concurrent use.
type Scanner struct {
	header    [HeaderBytes]byte
	headerLen int // number of header bytes collected so far
	payload   int // bytes of the current payload that have not been scanned yet
}

// ClientScanner returns a Scanner for all that a client sends, which starts with the connection preface.
func ClientScanner() Scanner { return Scanner{payload: len(http2.ClientPreface)} }

// Scan consumes the next bytes, and yields each header that ends in them. The caller must finish the iteration.
func (s *Scanner) Scan(p []byte) iter.Seq[Header] {
	return func(yield func(Header) bool) {
		for len(p) > 0 {
			if s.payload > 0 {
				skip := min(s.payload, len(p))
				s.payload -= skip
				p = p[skip:]
				continue
			}

			copied := copy(s.header[s.headerLen:], p)
			s.headerLen += copied
			p = p[copied:]
			if s.headerLen < HeaderBytes {
				return
			}

			h := ParseHeader(s.header[:])
			s.headerLen = 0
			s.payload = h.Length
			if !yield(h) {
				return
			}
		}
	}
}

// IsBetweenFrames reports whether the bytes so far end with a complete frame.
func (s *Scanner) IsBetweenFrames() bool { return s.headerLen == 0 && s.payload == 0 }
