package server_test

import (
	"testing"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testserver"
)

func TestCatalog_Lists(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.NewNode(t, nil)
		empty := all(t, testkit.Must(s.Catalog.ListDatabases(s.Ctx(), &pb.ListDatabasesRequest{}))(t), nil)
		if len(empty) != 1 || empty[0].GetHeader().GetRevision() == 0 {
			t.Errorf("empty list = %v, want one message with a header", empty)
		}

		s.OrdersTable(4)
		testkit.Must(s.Catalog.CreatePartitions(s.Ctx(), &pb.CreatePartitionsRequest{
			Table: "shop.orders", Partitions: testserver.Dts("a", "b", "c", "d"),
		}))(t)

		tables := all(t, testkit.Must(s.Catalog.ListTables(s.Ctx(), &pb.ListTablesRequest{Database: "shop"}))(t), nil)
		if n := len(tables[0].GetTables()); n != 1 {
			t.Errorf("got %d tables, want 1", n)
		}

		for _, tt := range []struct {
			name string
			req  *pb.ListPartitionsRequest
			want string
		}{
			{"all", &pb.ListPartitionsRequest{}, "abcd"},
			{"from", &pb.ListPartitionsRequest{From: "b"}, "bcd"},
			{"limit", &pb.ListPartitionsRequest{Limit: 2}, "ab"},
			{"from and limit", &pb.ListPartitionsRequest{From: "c", Limit: 1}, "c"},
			{"filter", &pb.ListPartitionsRequest{Filter: map[string]string{"dt": "d"}}, "d"},
		} {
			tt.req.Table = "shop.orders"
			got := ""
			for _, m := range all(t, testkit.Must(s.Catalog.ListPartitions(s.Ctx(), tt.req))(t), nil) {
				for _, p := range m.GetPartitions() {
					got += p.GetName()
				}
			}
			if got != tt.want {
				t.Errorf("%s: got %q, want %q", tt.name, got, tt.want)
			}
		}

		for _, compact := range []bool{false, true} {
			req := &pb.ListPartitionsRequest{Table: "shop.orders", Compact: compact}
			for _, p := range all(t, testkit.Must(s.Catalog.ListPartitions(s.Ctx(), req))(t), nil)[0].GetPartitions() {
				if (len(p.GetSpec()) == 0) != compact || (p.BucketCount == nil) != compact || p.GetOwnBucketCount() != 4 {
					t.Errorf("with compact = %t, the partition has unexpected fields: %v", compact, p)
				}
			}
		}

		for _, k := range []string{"a/1", "a/2", "b/1"} {
			testkit.Must(s.KV.Put(s.Ctx(), &pb.PutRequest{Key: k, Value: []byte(k)}))(t)
		}

		rows := all(t, testkit.Must(s.KV.List(s.Ctx(), &pb.ListRequest{Prefix: "a/", KeysOnly: true}))(t), nil)[0].GetKeyValues()
		if len(rows) != 2 || rows[0].GetKey() != "a/1" || len(rows[0].GetValue()) != 0 {
			t.Errorf("keys = %v, want 2 keys without values, starting at a/1", rows)
		}
	})
}
