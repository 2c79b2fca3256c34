package wire

import (
	"slices"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
)

// Nested returns the requests that req contains, if it is a transaction.
func Nested(req any) (list []Request) {
	r, ok := req.(*pb.TxnRequest)
	if !ok {
		return nil
	}
	for _, n := range []Request{
		r.GetCreateTable(), r.GetAlterTable(), r.GetRescaleTable(), r.GetDropTable(),
		r.GetCreatePartitions(), r.GetDropPartitions(), r.GetCommitLakeSnapshot(),
	} {
		if n.ProtoReflect().IsValid() {
			list = append(list, n)
		}
	}
	return list
}

func txnFromProto(r *pb.TxnRequest) (catalog.Command, error) {
	t := catalog.Txn{Compares: convertEach(r.GetCompares(), compareFromProto), Ops: convertEach(r.GetOps(), opFromProto)}
	for _, n := range Nested(r) {
		if n.GetClient() != nil {
			return nil, invalid("client", "set in a transaction's command", "it only in the transaction")
		}

		cmd, err := commandFromProto(n)
		if err != nil {
			return nil, err
		}

		switch c := cmd.(type) {
		case catalog.CreateTable:
			t.CreateTable = catalog.Some(c)
		case catalog.AlterTable:
			t.AlterTable = catalog.Some(c)
		case catalog.RescaleTable:
			t.RescaleTable = catalog.Some(c)
		case catalog.DropTable:
			t.DropTable = catalog.Some(c)
		case catalog.CreatePartitions:
			t.CreatePartitions = catalog.Some(c)
		case catalog.DropPartitions:
			t.DropPartitions = catalog.Some(c)
		case catalog.CommitLakeSnapshot:
			t.CommitLakeSnapshot = catalog.Some(c)
		}
	}
	return t, nil
}

func txnToProto(t *catalog.Txn) *pb.TxnRequest {
	out := &pb.TxnRequest{Compares: convertEach(t.Compares, compareToProto), Ops: convertEach(t.Ops, opToProto)}
	for _, cmd := range t.Commands() {
		switch r := commandToProto(cmd).(type) {
		case *pb.CreateTableRequest:
			out.CreateTable = r
		case *pb.AlterTableRequest:
			out.AlterTable = r
		case *pb.RescaleTableRequest:
			out.RescaleTable = r
		case *pb.DropTableRequest:
			out.DropTable = r
		case *pb.CreatePartitionsRequest:
			out.CreatePartitions = r
		case *pb.DropPartitionsRequest:
			out.DropPartitions = r
		case *pb.CommitLakeSnapshotRequest:
			out.CommitLakeSnapshot = r
		}
	}
	return out
}

func compareFromProto(c *pb.TxnCompare) catalog.Compare {
	out := catalog.Compare{
		Key: c.GetKey(), Version: optFromProto[uint64](c.Version), Revision: optFromProto[catalog.Revision](c.ModRevision),
	}
	if c.Exists != nil {
		out.Exists = catalog.Some(c.GetExists())
	}
	if c.Value != nil {
		out.Value = catalog.Some(c.GetValue())
	}
	return out
}

func compareToProto(c catalog.Compare) *pb.TxnCompare {
	out := &pb.TxnCompare{Key: c.Key, Version: optToProto[uint64](c.Version), ModRevision: optToProto[uint64](c.Revision)}
	if c.Exists.Set {
		out.Exists = new(c.Exists.V)
	}
	if c.Value.Set {
		out.Value = append([]byte{}, c.Value.V...) // nil would mean that it is not set
	}
	return out
}

func opFromProto(o *pb.TxnOp) catalog.Op {
	return catalog.Op{
		Key: o.GetKey(), Value: o.GetValue(), Delete: o.GetDelete(), DeletePrefix: o.GetDeletePrefix(),
		Session: catalog.ClientID(o.GetSession()),
	}
}

func opToProto(o catalog.Op) *pb.TxnOp {
	return &pb.TxnOp{
		Key: o.Key, Value: slices.Clone(o.Value), Delete: o.Delete, DeletePrefix: o.DeletePrefix, Session: uint64(o.Session),
	}
}
