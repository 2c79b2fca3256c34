package server

import (
	"google.golang.org/grpc"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/protocol/wire"
)

func checkDatabase(r *pb.GetDatabaseRequest) error { return catalog.CheckDatabaseName(r.GetName()) }

func getDatabase(v view, r *pb.GetDatabaseRequest) (*pb.DatabaseResponse, error) {
	d, err := findDatabase(v.State, r.GetName())
	if err != nil {
		return nil, err
	}
	return &pb.DatabaseResponse{Header: v.header, Database: wire.DatabaseToProto(d)}, nil
}

func findDatabase(st *state.State, name string) (*catalog.Database, error) {
	d, ok := st.Database(name)
	if !ok {
		return nil, Reject(catalog.ErrDatabaseNotExist, "database %s does not exist", name)
	}
	return d, nil
}

// ListDatabases implements pb.CatalogServer.
func (s *service) ListDatabases(
	r *pb.ListDatabasesRequest, out grpc.ServerStreamingServer[pb.ListDatabasesResponse],
) error {
	v, err := s.readForList(out.Context(), r.GetConsistency())
	if err != nil {
		return err
	}

	list := chunker[*pb.Database]{limit: r.GetLimit(), send: func(rows []*pb.Database, next string) error {
		return out.Send(&pb.ListDatabasesResponse{Header: v.header, Databases: rows, Next: next})
	}}
	perms := CallerPermissions(out.Context())
	for d := range v.Databases() {
		if d.Name < r.GetFrom() || !perms.Allows(catalog.Reader, d.Name) {
			continue
		}
		if !list.add(d.Name, wire.DatabaseToProto(d)) {
			break
		}
	}
	return list.finish()
}
