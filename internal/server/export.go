package server

import (
	"google.golang.org/grpc"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/wire"
)

// Export implements pb.CatalogServer.
func (s *service) Export(r *pb.ExportRequest, out grpc.ServerStreamingServer[pb.ExportResponse]) error {
	v, err := s.readForList(out.Context(), r.GetConsistency())
	if err != nil {
		return err
	}

	for t := range v.Tables("") {
		if t.Returning {
			return Reject(catalog.ErrBusy, "table %s is being undropped, and lacks partitions; retry in a few seconds", t.Path)
		}
	}

	list := chunker[*pb.ExportRow]{send: func(rows []*pb.ExportRow, _ string) error {
		return out.Send(&pb.ExportResponse{Header: v.header, Rows: rows})
	}}
	for row := range wire.ExportRows(v.State) {
		if !list.add("", row) {
			break
		}
	}
	return list.finish()
}
