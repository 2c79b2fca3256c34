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

func txnFrom(r *pb.TxnRequest) (catalog.Command, error) {
	t := catalog.Txn{Compares: each(r.GetCompares(), compareFrom), Ops: each(r.GetOps(), opFrom)}
	for _, n := range Nested(r) {
		if n.GetClient() != nil {
			return nil, invalid("client", "set in a transaction's command", "it only in the transaction")
		}

		cmd, err := commandFrom(n)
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

func txnTo(t *catalog.Txn) *pb.TxnRequest {
	out := &pb.TxnRequest{Compares: each(t.Compares, compareTo), Ops: each(t.Ops, opTo)}
	for _, cmd := range t.Commands() {
		switch r := requestFrom(cmd).(type) {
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

func compareFrom(c *pb.TxnCompare) catalog.Compare {
	out := catalog.Compare{
		Key: c.GetKey(), Version: optFrom[uint64](c.Version), Revision: optFrom[catalog.Revision](c.ModRevision),
	}
	if c.Exists != nil {
		out.Exists = catalog.Some(c.GetExists())
	}
	if c.Value != nil {
		out.Value = catalog.Some(c.GetValue())
	}
	return out
}

func compareTo(c catalog.Compare) *pb.TxnCompare {
	out := &pb.TxnCompare{Key: c.Key, Version: optTo[uint64](c.Version), ModRevision: optTo[uint64](c.Revision)}
	if c.Exists.Set {
		out.Exists = new(c.Exists.V)
	}
	if c.Value.Set {
		out.Value = append([]byte{}, c.Value.V...) // nil would mean that it is not set
	}
	return out
}

func opFrom(o *pb.TxnOp) catalog.Op {
	return catalog.Op{
		Key: o.GetKey(), Value: o.GetValue(), Delete: o.GetDelete(), DeletePrefix: o.GetDeletePrefix(),
		Session: catalog.ClientID(o.GetSession()),
	}
}

func opTo(o catalog.Op) *pb.TxnOp {
	return &pb.TxnOp{
		Key: o.Key, Value: slices.Clone(o.Value), Delete: o.Delete, DeletePrefix: o.DeletePrefix, Session: uint64(o.Session),
	}
}
