package server

import (
	"cmp"
	"fmt"
	"iter"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/base/knob"
	"github.com/stavedb/stave/internal/protocol/wire"
)

// fragmentBytes is the approximate size at which a large event is split into several messages. A
// single change is never split.
var fragmentBytes = knob.New("server.fragmentBytes", 128<<10, 1)

// encodeEvent encodes an event as one block, which is a sequence of elements (see element). It
// omits the previous values of updated rows. It returns nil if a row cannot be encoded, which
// indicates a bug.
func (s *Server) encodeEvent(ev *catalog.Event) (all []byte) {
	for block := range s.fragments(ev, false) {
		if block == nil {
			return nil
		}
		if all == nil {
			all = block
		} else {
			all = append(all, block...)
		}
	}
	return all
}

// fragments splits an event into messages, and yields each message as a single-element block. It
// yields nil if a row cannot be encoded. It converts one message at a time, because converting the
// whole event at once would use many times the event's size in memory.
func (s *Server) fragments(ev *catalog.Event, before bool) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		tables := s.tablesOf(ev)
		for rest := ev.Changes; len(rest) > 0; {
			message, n, err := encodeFragment(ev, rest, before, tables)
			if err != nil {
				s.cfg.Logger.Error("failed to encode event", "revision", ev.Revision, "error", err)
				yield(nil)
				return
			}
			rest = rest[n:]
			if !yield(appendElement(nil, message)) {
				return
			}
		}
	}
}

// encodeFragment encodes as many leading changes as fit in one message, and returns the number of
// changes that it encoded.
func encodeFragment(
	ev *catalog.Event, changes []catalog.Change, before bool, tables func(catalog.TableID) *catalog.Table,
) (message []byte, n int, err error) {
	var batch *pb.EventBatch
	part := *ev
	for size := 0; n < len(changes) && size < fragmentBytes.Get(); n++ {
		part.Changes = changes[n : n+1]
		one, err := wire.EventToProto(&part, before, tables)
		if err != nil {
			return nil, 0, err
		}
		size += proto.Size(one.GetChanges()[0])
		if batch == nil {
			batch = one
		} else {
			batch.Changes = append(batch.Changes, one.GetChanges()...)
		}
	}

	batch.More = n < len(changes)
	message, err = proto.Marshal(&pb.WatchResponse{Message: &pb.WatchResponse_Batch{Batch: batch}})
	return message, n, err
}

// tablesOf returns a function that looks up a partition's table. The function searches the event
// first, because the event may have dropped both the table and the partition. It then falls back to
// this node's current state. Any revision of the state will do, because a partition's effective
// bucket count never changes.
func (s *Server) tablesOf(ev *catalog.Event) func(catalog.TableID) *catalog.Table {
	var st *state.State
	var written map[catalog.TableID]*catalog.Table
	return func(id catalog.TableID) *catalog.Table {
		if written == nil { // scan only once, because a failover can change millions of partitions
			written = tablesIn(ev)
		}
		if t, ok := written[id]; ok {
			return t
		}
		if st == nil {
			st = s.node.State()
		}

		t, ok := st.TableByID(id)
		if !ok {
			return nil
		}
		return t
	}
}

// tablesIn returns the first version of each table that an event contains.
func tablesIn(ev *catalog.Event) map[catalog.TableID]*catalog.Table {
	tables := map[catalog.TableID]*catalog.Table{}
	for _, c := range ev.Changes {
		if t, ok := cmp.Or(c.After, c.Before).(*catalog.Table); ok && tables[t.ID] == nil {
			tables[t.ID] = t
		}
	}
	return tables
}

// moreField is the field number of WatchResponse.more.
const moreField = 5

// element is a WatchResponse that has been encoded as an entry of the repeated WatchResponse.more
// field. Without being copied, an element can be sent on its own or appended to another response.
type element struct {
	field []byte
	head  int // offset at which the message starts within the encoded field
}

func (e element) message() []byte { return e.field[e.head:] }

// appendElement appends a message to a block of elements.
func appendElement(block, message []byte) []byte {
	return protowire.AppendBytes(protowire.AppendTag(block, moreField, protowire.BytesType), message)
}

// elements yields the elements of a block without copying them.
func elements(block []byte) iter.Seq2[element, error] {
	return func(yield func(element, error) bool) {
		for len(block) > 0 {
			_, _, tag := protowire.ConsumeTag(block)
			message, n := protowire.ConsumeBytes(block[max(tag, 0):])
			if tag < 0 || n < 0 {
				yield(element{}, fmt.Errorf("truncated message block: %d bytes remaining", len(block)))
				return
			}
			end := tag + n
			if !yield(element{field: block[:end:end], head: end - len(message)}, nil) {
				return
			}
			block = block[end:]
		}
	}
}
