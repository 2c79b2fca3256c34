package server

import (
	"strings"

	"google.golang.org/grpc"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/wire"
)

// writtenTable returns the table that a write changed, or nil if the table has since been dropped.
// If the result or the request has a table ID, the lookup checks that ID, so that it does not
// return a newer table that reuses the path.
func (w writeResult) writtenTable(path string, id *uint64) *pb.Table {
	if w.result.TableId != nil {
		id = w.result.TableId
	}
	t, err := findTable(w.State, path, id)
	if err != nil {
		return nil
	}
	return wire.TableToProto(t)
}

func checkGetTable(r *pb.GetTableRequest) error { return checkTable(r.GetTable(), r.TableId) }

func getTable(v view, r *pb.GetTableRequest) (*pb.TableResponse, error) {
	t, err := findTable(v.State, r.GetTable(), r.TableId)
	if err != nil {
		return nil, err
	}
	if err := v.paceRead(t.Placement.Len()); err != nil {
		return nil, err
	}
	return &pb.TableResponse{
		Header: v.header, Table: tableToProto(t, r.GetCompactSchemas()), LegacyPartitions: uint32(v.LegacyPartitions(t.ID)),
	}, nil
}

// ListTables implements pb.CatalogServer.
func (s *service) ListTables(r *pb.ListTablesRequest, out grpc.ServerStreamingServer[pb.ListTablesResponse]) error {
	name := r.GetDatabase()
	if name != "" {
		if err := catalog.CheckDatabaseName(name); err != nil {
			return err
		}
	}

	v, err := s.readForList(out.Context(), r.GetConsistency())
	if err != nil {
		return err
	}
	if name != "" {
		if _, err := findDatabase(v.State, name); err != nil {
			return err
		}
	}

	list := chunker[*pb.Table]{limit: r.GetLimit(), send: func(rows []*pb.Table, next string) error {
		return out.Send(&pb.ListTablesResponse{Header: v.header, Tables: rows, Next: next})
	}}
	perms := CallerPermissions(out.Context())
	convert := wire.TableToProto
	if r.GetSummary() {
		convert = tableSummary
	}

	for t := range v.Tables(r.GetDatabase()) {
		isSelected := t.Path >= r.GetFrom() && strings.HasPrefix(t.Path, r.GetPrefix())
		if !isSelected || t.Returning || !perms.Allows(catalog.Reader, t.Database()) {
			continue
		}
		if !list.add(t.Path, convert(t)) {
			break
		}
	}
	return list.finish()
}

// tableSummary converts a table without the fields that grow with its columns, its buckets and its age.
func tableSummary(t *catalog.Table) *pb.Table {
	short := *t
	short.Schemas = nil
	short.History = nil
	short.Properties = nil
	short.CustomProperties = nil
	short.Placement = nil
	return wire.TableToProto(&short)
}

// tableToProto converts a table for a request that has the field compact_schemas.
func tableToProto(t *catalog.Table, compactSchemas bool) *pb.Table {
	if compactSchemas {
		return wire.CompactTableToProto(t)
	}
	return wire.TableToProto(t)
}

// withoutHistory is like tableToProto, but omits the layout history. It is used in partition responses, where the
// history of a frequently rescaled table would make up most of the message.
func withoutHistory(t *catalog.Table, compactSchemas bool) *pb.Table {
	short := *t
	short.History = nil
	return tableToProto(&short, compactSchemas)
}
