package raftlog

import (
	"bytes"
	"encoding/binary"
	"hash/crc32"
)

// These constants describe the part of the raft-wal segment format that is needed to validate the
// tail. A segment is a header followed by frames. Each frame has an 8-byte header and a payload
// padded to a multiple of 8 bytes.
//
//	 0      1      2      3      4      5      6      7      8
//	+------+------+------+------+------+------+------+------+
//	| type | reserved           | length, or CRC of a commit |
//	+------+------+------+------+------+------+------+------+
//
// A batch consists of one or more entry frames, an index frame if the batch seals the segment, and
// a commit frame with the CRC-32C of everything since the previous commit. The first batch includes
// the segment header.
const (
	walHeader = 32
	walFrame  = 8

	frameEntry  = 1
	frameIndex  = 2
	frameCommit = 3

	// A disk writes whole sectors, and the kernel splits writes at page boundaries.
	sectorSize = 512
	pageSize   = 4096
)

// tail describes the content of an unsealed segment.
type tail struct {
	// end is the offset just past the consecutive intact batches at the start of the segment.
	end int
	// lastStart is the offset at which the last intact batch starts.
	lastStart int
	// entries is the number of entries in the intact batches.
	entries uint64
	// indexStart is the offset of the index if the intact batches seal the segment, and 0
	// otherwise.
	indexStart uint64
	// dirtyEnd is the offset just past the last non-zero byte. It equals the end offset if
	// only zeros follow the intact batches.
	dirtyEnd int
	// corrupt is set if the bytes that follow the intact batches were once completely
	// written, and so may have been acknowledged. Otherwise, those bytes come from an interrupted
	// write.
	corrupt bool
}

// scanTail parses a segment. It never reads beyond b.
func scanTail(b []byte) tail {
	var t tail
	for t.indexStart == 0 {
		batch, ok := scanBatch(b, t.end)
		if !ok {
			break
		}
		t.lastStart = t.end
		t.end = batch.end
		t.indexStart = batch.indexStart
		t.entries += batch.entries
	}

	// Most of a preallocated segment is zero, so skip it in blocks.
	var zeros [4096]byte
	for t.dirtyEnd = len(b); bytes.HasSuffix(b[t.end:t.dirtyEnd], zeros[:]); {
		t.dirtyEnd -= len(zeros)
	}

	for t.dirtyEnd > t.end && b[t.dirtyEnd-1] == 0 {
		t.dirtyEnd--
	}

	if t.dirtyEnd > t.end {
		t.dirtyEnd = min(len(b), alignToFrame(t.dirtyEnd))
		t.corrupt = hasValidBatchAfter(b[:t.dirtyEnd], t.end) || isCompleteWrite(b[:t.dirtyEnd], t.end)
	}
	return t
}

type batch struct {
	end        int
	entries    uint64
	indexStart uint64
	crc        bool // whether the checksum in the commit frame matches
}

// scanBatch reads the batch at the given offset. It reports whether the batch is complete and its
// checksum matches.
func scanBatch(b []byte, start int) (batch, bool) {
	out, ok := walkBatch(b, start)
	return out, ok && out.crc
}

// walkBatch follows the frames of the batch at the given offset up to its commit frame.
func walkBatch(b []byte, start int) (batch, bool) {
	var out batch
	pos := start
	if start == 0 {
		pos = walHeader
	}

	for pos+walFrame <= len(b) {
		n := int(binary.LittleEndian.Uint32(b[pos+4:]))
		switch b[pos] {
		case frameEntry:
			out.entries++
		case frameIndex:
			out.indexStart = uint64(pos) + walFrame
		case frameCommit:
			if out.entries == 0 && out.indexStart == 0 {
				return out, false // an empty batch has checksum 0, so any payload could be mistaken for an empty batch
			}
			out.end = pos + walFrame
			out.crc = crc32.Checksum(b[start:pos], castagnoli) == uint32(n)
			return out, true
		default:
			return out, false
		}
		pos += walFrame + alignToFrame(n)
	}
	return out, false
}

// hasValidBatchAfter reports whether an intact batch follows the invalid data at the given offset. A
// batch is written only after the previous one is durable, so no batch can follow an interrupted
// write.
func hasValidBatchAfter(b []byte, end int) bool {
	for p := max(end, walHeader-walFrame) + walFrame; p+2*walFrame <= len(b); p += walFrame {
		startsBatch := b[p] == frameEntry || b[p] == frameIndex
		reserved := b[p+1] | b[p+2] | b[p+3]
		if !startsBatch || reserved != 0 {
			continue
		}
		if _, ok := scanBatch(b, p); ok {
			return true
		}
	}
	return false
}

// isCompleteWrite reports whether the last write, in b[end:], was completed even though its checksum
// does not match. A crash or power loss leaves whole sectors unwritten, and unwritten sectors in a
// new file contain only zeros. If there is no all-zero sector and the write ends with a commit
// frame, the write was completed and later corrupted. A payload that itself contains an all-zero
// sector makes the write look interrupted.
func isCompleteWrite(b []byte, end int) bool {
	if len(b)-end < 2*walFrame || len(b)%walFrame != 0 {
		return false
	}

	last := b[len(b)-walFrame:]
	if crc32.Checksum(b[end:len(b)-walFrame], castagnoli) == binary.LittleEndian.Uint32(last[4:]) {
		return true // only the type of the commit frame is corrupt
	}
	if last[0] != frameCommit || last[1]|last[2]|last[3] != 0 {
		return false
	}

	for lo := end; lo < len(b); {
		hi := min((lo/sectorSize+1)*sectorSize, len(b))
		if allZero(b[lo:hi]) {
			return false
		}
		lo = hi
	}

	if len(b)%pageSize != 0 && binary.LittleEndian.Uint32(last[4:]) != 0 {
		return true
	}

	// The data ends either at a page boundary, where the kernel may have split a longer write, or
	// in an incomplete frame. Payload bytes can look like a commit frame, so follow the frames from
	// the start of the batch and require that they end exactly here.
	w, ok := walkBatch(b, end)
	return ok && w.end == len(b)
}

func allZero(b []byte) bool {
	for _, c := range b {
		if c != 0 {
			return false
		}
	}
	return true
}

// alignToFrame rounds n up to a multiple of walFrame.
func alignToFrame(n int) int { return (n + walFrame - 1) &^ (walFrame - 1) }
