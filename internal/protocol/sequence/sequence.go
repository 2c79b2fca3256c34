// Package sequence numbers the commands of a registered client.
package sequence

import (
	"github.com/stavedb/stave/internal/syscmd"
)

// Window assigns sequence numbers on the client side, and tracks the watermark up to which all
// outcomes are known. Each command carries the watermark, so that the cluster can discard older
// results (Raft dissertation, section 6.3). The zero value is ready for a newly registered client.
// It is not safe for concurrent use.
type Window struct {
	// last is the highest sequence number that Next has returned.
	last uint64
	// ack is the watermark: each command up to it either has a known outcome or was never sent. The
	// invariant is:
	//
	//	ack <= last <= ack + syscmd.ClientWindow
	ack uint64
	// complete[s % syscmd.ClientWindow] is valid for s in (ack, last].
	complete [syscmd.ClientWindow]bool
}

// Next returns the next sequence number. It returns false if syscmd.ClientWindow sequence numbers are
// already outstanding.
func (s *Window) Next() (seq uint64, ok bool) {
	if s.last-s.ack == syscmd.ClientWindow {
		return 0, false
	}
	s.last++
	s.complete[s.last%syscmd.ClientWindow] = false
	return s.last, true
}

// Complete records that a command's outcome is known, or that the command was never sent. It
// reports whether the watermark advanced.
func (s *Window) Complete(seq uint64) (moved bool) {
	if seq <= s.ack || seq > s.last {
		return false
	}
	s.complete[seq%syscmd.ClientWindow] = true
	for s.ack < s.last && s.complete[(s.ack+1)%syscmd.ClientWindow] {
		s.ack++
		moved = true
	}
	return moved
}

// Ack returns the watermark.
func (s *Window) Ack() uint64 { return s.ack }

// Open returns the number of sequence numbers above the watermark.
func (s *Window) Open() uint64 { return s.last - s.ack }
