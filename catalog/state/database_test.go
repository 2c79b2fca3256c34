package state

import (
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/stavedb/stave/catalog"
)

// Creating an existing database is rejected, or has no effect with IfNotExists.
func TestCreateDatabase_Duplicate(t *testing.T) {
	h := newHistory(t)
	h.must(catalog.CreateDatabase{Name: "d", Comment: "first", Properties: []catalog.Property{{Key: "k", Value: "1"}}})
	h.mustReject(catalog.ErrDatabaseAlreadyExist, catalog.CreateDatabase{Name: "d", Comment: "second"},
		"database d already exists")
	h.mustNotChange(catalog.CreateDatabase{Name: "d", Comment: "second", IfNotExists: true})
	d, _ := h.last.Database("d")
	if d.Comment != "first" || !cmp.Equal(d.Properties, []catalog.Property{{Key: "k", Value: "1"}}) {
		t.Errorf("database = %+v, want its original comment and properties", d)
	}
}

// A database that contains tables can be dropped only with Cascade.
func TestDropDatabase_NotEmpty(t *testing.T) {
	h := newHistory(t)
	h.orders(2)
	h.create("shop.orders", "p1")
	h.mustReject(catalog.ErrDatabaseNotEmpty, catalog.DropDatabase{Name: "shop"}, "shop", "1 table")
	h.table("shop.orders")
	h.must(catalog.DropDatabase{Name: "shop", Cascade: true})
	if c := h.last.Counts(); c.Databases+c.Tables+c.Partitions != 0 {
		t.Errorf("rows remain that should have been removed: %+v", c)
	}
}

// There is no default database. The rejection identifies the missing database.
func TestDatabase_Missing(t *testing.T) {
	h := newHistory(t)
	h.mustReject(catalog.ErrDatabaseNotExist, catalog.DropDatabase{Name: "fluss"}, "fluss")
	h.mustNotChange(catalog.DropDatabase{Name: "fluss", IfExists: true})
	h.must(catalog.CreateDatabase{Name: "fluss"})
	h.must(catalog.DropDatabase{Name: "fluss"})
	h.mustReject(catalog.ErrDatabaseNotExist, plainTable("fluss.t", 1), "fluss")
	h.mustReject(catalog.ErrDatabaseNotExist,
		catalog.AlterDatabase{Name: "fluss", Set: []catalog.Property{{Key: "k", Value: "v"}}})
	h.mustNotChange(catalog.AlterDatabase{Name: "fluss", IfExists: true})
}
