package server_test

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/wire"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testserver"
)

// A cluster that imports another cluster's export produces an identical export.
func TestCatalog_ExportImport(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		a := testserver.NewNode(t, nil)
		a.OrdersTable(4)
		testkit.Must(a.Catalog.CreatePartitions(a.Ctx(), &pb.CreatePartitionsRequest{
			Table: "shop.orders", Partitions: testserver.Dts("a", "b"),
		}))(t)

		testkit.Must(a.KV.Put(a.Ctx(), &pb.PutRequest{Key: "k", Value: []byte("v")}))(t)
		testkit.Must(a.KV.AllocateIDs(a.Ctx(), &pb.AllocateIDsRequest{Counter: "n", Count: 5}))(t)
		rows := exported(t, a)
		b := testserver.NewNode(t, nil)
		batch := &pb.ImportRequest{}
		for _, r := range rows {
			wire.AddToImport(batch, r)
		}

		testkit.Must(b.Catalog.Import(b.Ctx(), &pb.ImportRequest{
			Import: batch.Import, Counters: batch.Counters, Databases: batch.Databases, Tables: batch.Tables,
		}))(t)

		_, err := b.Catalog.GetLayout(b.Ctx(), &pb.GetLayoutRequest{Table: "shop.orders"})
		wantCode(t, err, catalog.ErrTableImporting)
		batch.Skip = uint64(len(batch.Databases) + len(batch.Tables))
		batch.Last = true
		batch.Databases = nil
		batch.Tables = nil
		testkit.Must(b.Catalog.Import(b.Ctx(), batch))(t)
		again := exported(t, b)
		if d := cmp.Diff(texts(t, rows[1:]), texts(t, again[1:])); d != "" {
			t.Errorf("the importing cluster's export differs from the original: %s", d)
		}
	})
}

func exported(t *testing.T, s *testserver.Node) []*pb.ExportRow {
	t.Helper()
	var out []*pb.ExportRow
	for _, m := range all(t, testkit.Must(s.Catalog.Export(s.Ctx(), &pb.ExportRequest{}))(t), nil) {
		out = append(out, m.GetRows()...)
	}
	return out
}

func texts(t *testing.T, rows []*pb.ExportRow) []string {
	t.Helper()
	var out []string
	for _, r := range rows {
		var b strings.Builder
		if err := wire.WriteJSON(&b, r); err != nil {
			t.Fatal(err)
		}
		out = append(out, b.String())
	}
	return out
}
