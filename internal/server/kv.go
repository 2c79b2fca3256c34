package server

import (
	"strings"
	"unicode/utf8"

	"google.golang.org/grpc"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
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
	v, err := s.readForList(out.Context(), r.GetConsistency())
	if err != nil {
		return err
	}

	list := chunker[*pb.KeyValue]{limit: r.GetLimit(), send: func(rows []*pb.KeyValue, next string) error {
		return out.Send(&pb.ListResponse{Header: v.header, KeyValues: rows, Next: next})
	}}
	prefix := r.GetPrefix()
	for row := range v.KeyValues(max(prefix, r.GetFrom())) {
		if !strings.HasPrefix(row.Key, prefix) {
			break
		}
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
