package raftnet

import (
	"encoding/binary"
	"hash/crc32"
	"io"
	"time"

	"github.com/stavedb/stave/certs"
)

// ProtocolVersion is the version of the format after a frame's magic. Nodes communicate only
// with nodes of the same version.
const ProtocolVersion = 1

// tlsHello is the first byte that a node with certificates sends to a node without.
const tlsHello = 22

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

const (
	// maxMessage bounds the payload of a frame, in bytes.
	maxMessage = 32 << 20
	// frameHead is the length of a frame before its payload.
	frameHead = 30
	// maxBudget is the longest budget of a request.
	maxBudget = 24 * time.Hour
	// payloadStep is how much memory is allocated for a payload before its bytes arrive.
	payloadStep = 64 << 10
)

// frameMagic and the version byte after it begin every frame. Frozen for all protocol
// versions, so that nodes of different versions can recognise each other.
const frameMagic = "STV"

// frameType is the type of a frame.
type frameType uint8

// Frozen: protocol version 1.
const (
	frameRequest  frameType = 1
	frameResponse frameType = 2
	frameError    frameType = 3 // a response whose payload is the text of an error
	framePing     frameType = 4 // its id is the age of the connection at the sender, in nanoseconds
	frameHello    frameType = 5 // first frame of the dialling side
	frameWelcome  frameType = 6
	framePong     frameType = 7 // has the id of its ping
	frameProgress frameType = 8 // a part of a frame has arrived
)

// frame is one message of a connection.
type frame struct {
	typ     frameType
	method  uint8         // of a request
	id      uint64        // a response has the id of its request
	budget  time.Duration // request: how long the caller waits, in microseconds; 0: no bound
	payload []byte
	held    int64 // subtracted from conn.held when the frame is written, see maxHeld; not sent
}

// appendFrameHead appends the frame without its payload.
func appendFrameHead(b []byte, f *frame) []byte {
	at := len(b)
	b = append(append(b, frameMagic...), ProtocolVersion)
	b = binary.BigEndian.AppendUint32(b, uint32(len(f.payload)))
	b = append(b, 0, 0, 0, 0, byte(f.typ), f.method)
	b = binary.BigEndian.AppendUint64(b, f.id)
	b = binary.BigEndian.AppendUint64(b, uint64(f.budget/time.Microsecond))
	binary.BigEndian.PutUint32(b[at+8:], frameSum(b[at:], f.payload))
	return b
}

// frameSum is the CRC-32C over a frame without its own four bytes.
func frameSum(head, payload []byte) uint32 {
	sum := crc32.Checksum(head[:8], castagnoli)
	sum = crc32.Update(sum, castagnoli, head[12:frameHead])
	return crc32.Update(sum, castagnoli, payload)
}

// readFrame reads one frame with a payload of at most limit bytes. The payload is not shared
// with the reader's buffer; memory for it is taken as its bytes arrive. It returns a
// *RefusedError if the data is not a frame of this protocol version.
func readFrame(r io.Reader, limit int) (f frame, err error) {
	var head [frameHead]byte
	if _, err := io.ReadFull(r, head[:4]); err != nil {
		return f, err
	}
	switch {
	case certs.IsAlert(head[:4]):
		return f, refused("", RefusedMalformed, "the other side wants TLS, and this node has no certificates")
	case head[0] == tlsHello:
		return f, refused("", RefusedMalformed, "the other side speaks TLS, and this node has no certificates")
	case string(head[:3]) != frameMagic:
		return f, refused("", RefusedMalformed, "unknown magic %x", head[:3])
	case head[3] != ProtocolVersion:
		return f, refused("", RefusedVersion, "protocol version %d, this node speaks %d", head[3], ProtocolVersion)
	}
	if _, err := io.ReadFull(r, head[4:]); err != nil {
		return f, err
	}
	size, budget := int(binary.BigEndian.Uint32(head[4:])), binary.BigEndian.Uint64(head[22:])
	if size > limit || budget > uint64(maxBudget/time.Microsecond) {
		return f, refused("", RefusedMalformed, "frame of %d bytes, limit %d, budget %d us", size, limit, budget)
	}
	f = frame{typ: frameType(head[12]), method: head[13], id: binary.BigEndian.Uint64(head[14:]), budget: time.Duration(budget) * time.Microsecond}
	for at := 0; at < size; at = len(f.payload) {
		f.payload = append(f.payload, make([]byte, min(size-at, max(at, payloadStep)))...)
		if _, err := io.ReadFull(r, f.payload[at:]); err != nil {
			return f, err
		}
	}
	if frameSum(head[:], f.payload) != binary.BigEndian.Uint32(head[8:]) {
		return f, refused("", RefusedMalformed, "checksum does not match")
	}
	return f, nil
}
