package client_test

import (
	"fmt"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/stavetest"
)

func TestList_Pages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		c := stavetest.NewCluster(t, 1).Client()
		spec := client.TableSpec{
			Columns:       []catalog.NewColumn{{Name: "day", Type: "STRING"}, {Name: "id", Type: "INT"}},
			PartitionKeys: []string{"day"}, BucketKeys: []string{"id"}, Buckets: 1,
		}
		for i := range 5 {
			name := fmt.Sprint("x", i)
			testkit.Must(c.Put(ctx, name, []byte("value")))(t)
			testkit.Must(c.Do(ctx, catalog.CreateDatabase{Name: name}))(t)
			testkit.Must(c.Do(ctx, syscmd.RegisterServer{
				ID: catalog.ServerID(i), DirectoryID: name, Listeners: []string{name + ":1"}, TTL: 60_000,
			}))(t)
			if err := c.CreateTable(ctx, name+".t", spec); err != nil {
				t.Fatal(err)
			}
			if err := c.CreatePartition(ctx, "x0.t", name); err != nil {
				t.Fatal(err)
			}
		}

		lists := map[string]func(...client.ReadOption) (int, client.Meta, error){
			"keys":      func(o ...client.ReadOption) (int, client.Meta, error) { return count(c.KeyValues(ctx, "x", o...)) },
			"databases": func(o ...client.ReadOption) (int, client.Meta, error) { return count(c.Databases(ctx, o...)) },
			"tables":    func(o ...client.ReadOption) (int, client.Meta, error) { return count(c.Tables(ctx, "", o...)) },
			"servers":   func(o ...client.ReadOption) (int, client.Meta, error) { return count(c.Servers(ctx, o...)) },
			"partitions": func(o ...client.ReadOption) (int, client.Meta, error) {
				got, meta, err := c.Partitions(ctx, "x0.t", o...)
				return len(got.Partitions), meta, err
			},
		}
		for name, list := range lists {
			var sizes []int
			for next := ""; len(sizes) == 0 || next != ""; {
				size, meta, err := list(client.From(next), client.Limit(2))
				if err != nil || len(sizes) > 5 {
					t.Fatalf("%s: got pages of %v rows, and then error %v", name, sizes, err)
				}
				sizes = append(sizes, size)
				next = meta.Next
			}
			if want := []int{2, 2, 1}; !slices.Equal(sizes, want) {
				t.Errorf("%s: got pages of %v rows, want %v", name, sizes, want)
			}
		}

		keys, _, err := c.KeyValues(ctx, "x", client.KeysOnly(), client.From("x4"))
		if err != nil || len(keys) != 1 || keys[0].Key != "x4" || len(keys[0].Value) > 0 {
			t.Errorf("KeysOnly from x4 returned %v, %v", keys, err)
		}

		layout := testkit.Must(c.CompleteLayout(ctx, "x0.t", client.Limit(1), client.From("x3")))(t)
		if partitions := testkit.Must(layout.Partitions())(t); len(partitions) != 5 {
			t.Errorf("the complete layout has %d partitions, want 5 despite the options", len(partitions))
		}
	})
}

func count[T any](rows []T, meta client.Meta, err error) (int, client.Meta, error) {
	return len(rows), meta, err
}
