package replog

import (
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/tablet"
)

// These constants are upper limits of the encoded sizes, without the rows.
const (
	headerBytes = 64
	itemBytes   = 128 // a reply, or a shipment without its records
	recordBytes = 16
)

// request is a follower's message, or a copy. A follower's message without replies is a poll.
type request struct {
	Leader, Follower catalog.ServerID
	// Session changes whenever a message may have been lost. The leader then stops waiting for replies.
	Session uint64
	// LastPoll is the response.Poll that the follower received last in this session. If the leader has served a later
	// poll, the transport has repeated one, and its response is lost.
	LastPoll uint64
	// Wait is how long a poll may wait for instructions.
	Wait catalog.Millis
	// MaxBytes limits the response. It is lowered after timeouts, so that a narrow link makes progress.
	MaxBytes int32
	Replies  []reply
	// Copy is the only field that is set in a message of a reshard.
	Copy *tablet.CopyBatch `since:"1"`
}

type reply struct {
	Bucket routing.TableBucket
	// Finished is set if the follower has finished an instruction, successfully or not. Otherwise, it sends the
	// position on its own initiative.
	Finished bool
	Position catalog.Opt[tablet.Position]
}

type response struct {
	// Poll is the number that the leader has given to this poll.
	Poll      uint64
	Shipments []shipment
	// CopyError is the result of routing.FormatError if a copy was not committed.
	CopyError string `since:"1"`
	// CopyEnd is the result of tablet.Server.AppendCopy.
	CopyEnd catalog.LogOffset `since:"1"`
}

func (r *response) size() int {
	size := headerBytes
	for i := range r.Shipments {
		size += r.Shipments[i].size()
	}
	return size
}

type shipment struct {
	Instruction tablet.Instruction
	Records     []Record
}

func (s *shipment) size() int {
	size := itemBytes
	for _, r := range s.Records {
		size += r.size()
	}
	return size
}

func (s *shipment) needsReply() bool { return s.Instruction.Action != tablet.ActionCommit }
