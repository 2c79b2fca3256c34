package raftnet

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"time"

	"github.com/hashicorp/raft"
)

// Every log entry takes four appends and responses, so they have their own encoding instead of msgpack. A
// number is an unsigned varint, a boolean is the number 0 or 1, and a byte string follows its length:
//
//	header:    ProtocolVersion ID Addr
//	append:    header Term PrevLogEntry PrevLogTerm LeaderCommitIndex count entry...
//	entry:     Index Term Type Data Extensions AppendedAt
//	response:  header Term LastLog Success NoRetryBackoff
//
// AppendedAt is in Unix nanoseconds, or 0 for the zero time. The deprecated Leader field is not sent.

// entryOverhead is an upper limit for the size of an encoded entry without its data and extensions.
const entryOverhead = 128

func encodeAppend(a *raft.AppendEntriesRequest) []byte {
	size := entryOverhead // for the fields before the entries
	for _, e := range a.Entries {
		size += entryOverhead + len(e.Data) + len(e.Extensions)
	}

	b := appendHeader(make([]byte, 0, size), &a.RPCHeader)
	b = appendNumbers(b, a.Term, a.PrevLogEntry, a.PrevLogTerm, a.LeaderCommitIndex, uint64(len(a.Entries)))
	for _, e := range a.Entries {
		b = appendNumbers(b, e.Index, e.Term, uint64(e.Type))
		b = appendBytes(b, e.Data)
		b = appendBytes(b, e.Extensions)
		b = appendTime(b, e.AppendedAt)
	}
	return b
}

func decodeAppend(b []byte, a *raft.AppendEntriesRequest) error {
	r := fieldReader{rest: b}
	a.RPCHeader = r.header()
	a.Term = r.number()
	a.PrevLogEntry = r.number()
	a.PrevLogTerm = r.number()
	a.LeaderCommitIndex = r.number()
	for count := r.number(); count > 0 && !r.truncated; count-- {
		e := new(raft.Log)
		e.Index = r.number()
		e.Term = r.number()
		e.Type = raft.LogType(r.number())
		e.Data = r.bytes()
		e.Extensions = r.bytes()
		e.AppendedAt = r.time()
		a.Entries = append(a.Entries, e)
	}
	return r.finish()
}

func encodeAppendResponse(a *raft.AppendEntriesResponse) []byte {
	b := appendHeader(make([]byte, 0, entryOverhead), &a.RPCHeader)
	b = appendNumbers(b, a.Term, a.LastLog)
	b = appendBool(b, a.Success)
	return appendBool(b, a.NoRetryBackoff)
}

func decodeAppendResponse(b []byte, a *raft.AppendEntriesResponse) error {
	r := fieldReader{rest: b}
	a.RPCHeader = r.header()
	a.Term = r.number()
	a.LastLog = r.number()
	a.Success = r.number() == 1
	a.NoRetryBackoff = r.number() == 1
	return r.finish()
}

func appendHeader(b []byte, h *raft.RPCHeader) []byte {
	b = appendNumbers(b, uint64(h.ProtocolVersion))
	b = appendBytes(b, h.ID)
	return appendBytes(b, h.Addr)
}

func appendNumbers(b []byte, numbers ...uint64) []byte {
	for _, n := range numbers {
		b = binary.AppendUvarint(b, n)
	}
	return b
}

func appendBytes(b, data []byte) []byte {
	b = appendNumbers(b, uint64(len(data)))
	return append(b, data...)
}

func appendBool(b []byte, v bool) []byte {
	if v {
		return appendNumbers(b, 1)
	}
	return appendNumbers(b, 0)
}

func appendTime(b []byte, t time.Time) []byte {
	if t.IsZero() {
		return appendNumbers(b, 0)
	}
	return appendNumbers(b, uint64(t.UnixNano()))
}

// fieldReader reads the fields of a message. A field that is missing or invalid reads as zero, and makes finish fail.
type fieldReader struct {
	rest      []byte
	truncated bool
}

func (r *fieldReader) number() uint64 {
	n, size := binary.Uvarint(r.rest)
	if size <= 0 {
		r.truncated = true
		return 0
	}
	r.rest = r.rest[size:]
	return n
}

// bytes returns a copy, so that a cached entry does not keep the whole message in memory.
func (r *fieldReader) bytes() []byte {
	size := r.number()
	if size > uint64(len(r.rest)) {
		r.truncated = true
		return nil
	}
	if size == 0 {
		return nil
	}

	data := bytes.Clone(r.rest[:size])
	r.rest = r.rest[size:]
	return data
}

func (r *fieldReader) time() time.Time {
	nanoseconds := r.number()
	if nanoseconds == 0 {
		return time.Time{}
	}
	return time.Unix(0, int64(nanoseconds))
}

func (r *fieldReader) header() (h raft.RPCHeader) {
	h.ProtocolVersion = raft.ProtocolVersion(r.number())
	h.ID = r.bytes()
	h.Addr = r.bytes()
	return h
}

func (r *fieldReader) finish() error {
	if r.truncated {
		return fmt.Errorf("the message is truncated: %w", errMalformed)
	}
	if len(r.rest) > 0 {
		return fmt.Errorf("%d bytes follow the message: %w", len(r.rest), errMalformed)
	}
	return nil
}
