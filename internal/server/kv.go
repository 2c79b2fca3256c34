package server

import (
	"iter"
	"slices"
	"strings"
	"unicode/utf8"

	"google.golang.org/grpc"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/protocol/wire"
)

func checkKey(r *pb.GetRequest) error {
	if r.GetKey() == "" {
		return Reject(catalog.ErrInvalidArgument, "key is empty, must be 1 to %d bytes", catalog.MaxKeyBytes)
	}
	return nil
}

func getKey(v view, r *pb.GetRequest) (*pb.GetResponse, error) {
	row, ok := v.KeyValue(r.GetKey())
	if !ok {
		return nil, Reject(catalog.ErrKeyNotExist, "key %q does not exist", r.GetKey())
	}
	return &pb.GetResponse{Header: v.header, KeyValue: keyValue(row, r.GetText())}, nil
}

// List implements pb.KVServer.
func (s *service) List(r *pb.ListRequest, out grpc.ServerStreamingServer[pb.ListResponse]) error {
	if err := checkQueueList(r); err != nil {
		return err
	}
	v, err := s.readForList(out.Context(), r.GetConsistency())
	if err != nil {
		return err
	}

	list := chunker[*pb.KeyValue]{limit: r.GetLimit(), send: func(rows []*pb.KeyValue, next string) error {
		return out.Send(&pb.ListResponse{Header: v.header, KeyValues: rows, Next: next})
	}}
	rows := keysWithPrefix(v.State, r.GetPrefix(), r.GetFrom())
	if r.QueueToken != nil {
		rows = slices.Values(queueNeighbors(v.State, r.GetPrefix(), catalog.Revision(r.GetQueueToken())))
	}
	for row := range rows {
		if r.GetKeysOnly() {
			bare := *row
			bare.Value = nil
			row = &bare
		}
		if !list.add(row.Key, keyValue(row, r.GetText())) {
			break
		}
	}
	return list.finish()
}

// keysWithPrefix yields the keys that have a prefix, starting at the given key or the next higher one.
func keysWithPrefix(st *state.State, prefix, from string) iter.Seq[*catalog.KeyValue] {
	return func(yield func(*catalog.KeyValue) bool) {
		for row := range st.KeyValues(max(prefix, from)) {
			if !strings.HasPrefix(row.Key, prefix) || !yield(row) {
				return
			}
		}
	}
}

func checkQueueList(r *pb.ListRequest) error {
	if r.QueueToken == nil {
		return nil
	}
	if queue, ok := state.QueueOf(r.GetPrefix()); !ok || queue != r.GetPrefix() {
		return Reject(catalog.ErrInvalidArgument,
			"prefix is %.64q, must be lock/NAME/ or election/NAME/ if queue_token is set", r.GetPrefix())
	}
	if r.GetFrom() != "" {
		return Reject(catalog.ErrInvalidArgument, "from is %.64q, must be empty if queue_token is set", r.GetFrom())
	}
	return nil
}

// queueNeighbors returns the head of a queue, the entry before the given revision, and the entries that
// were created at that revision.
func queueNeighbors(st *state.State, queue string, token catalog.Revision) []*catalog.KeyValue {
	head := st.QueueHead(queue)
	if head == nil {
		return nil
	}

	rows := []*catalog.KeyValue{head}
	if before := st.QueueEntryBefore(queue, token); before != nil {
		rows = append(rows, before)
	}
	for row := range st.QueueEntries(queue, token) {
		if row.CreateRevision > token {
			break
		}
		rows = append(rows, row)
	}
	return slices.Compact(rows)
}

// keyValue converts a row to its protobuf form. If the text argument is true and the value is valid
// UTF-8, the value is returned in the Text field.
func keyValue(row *catalog.KeyValue, text bool) *pb.KeyValue {
	out := wire.KeyValueToProto(row)
	if text && utf8.Valid(row.Value) {
		s := string(row.Value)
		out.Text = &s
		out.Value = nil
	}
	return out
}
