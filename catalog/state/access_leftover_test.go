package state

import (
	"fmt"
	"slices"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/syscmd"
)

// withTeam returns a cluster whose database payroll belongs to owner and analyst. Their grants precede it.
func withTeam(t *testing.T) *history {
	h := createdWith(t, "root")
	h.env.Actor = "root"
	h.must(catalog.Grant{Principal: "owner", Permission: right(catalog.Admin, "payroll")})
	h.must(catalog.Grant{Principal: "analyst", Permission: right(catalog.Reader, "payroll")})
	h.must(catalog.Grant{Principal: "analyst", Permission: right(catalog.Reader, "shop")})
	h.must(catalog.CreateDatabase{Name: "payroll"})
	return h
}

func (h *history) wantReaders(database string, want ...string) {
	h.t.Helper()
	var got []string
	for p := range h.last.Principals() {
		if p.Name != "root" && p.Allows(catalog.Reader, database) {
			got = append(got, p.Name)
		}
	}
	if !slices.Equal(got, want) {
		h.t.Errorf("%v can read %s, want %v", got, database, want)
	}
}

// A later database with the same name was open to the former team.
func TestAtCurrentLevel_PermissionsEndWithTheirDatabase(t *testing.T) {
	var (
		create   = catalog.CreateDatabase{Name: "payroll"}
		drop     = catalog.DropDatabase{Name: "payroll"}
		undrop   = catalog.Undrop{Database: "payroll"}
		purge    = catalog.Purge{Database: "payroll"}
		newcomer = catalog.Grant{Principal: "newcomer", Permission: right(catalog.Admin, "payroll")}
		again    = catalog.Grant{Principal: "analyst", Permission: right(catalog.Reader, "payroll")}
		revoke   = catalog.Revoke{Principal: "analyst", Permission: catalog.Some(again.Permission)}
		imported = syscmd.ImportBatch{
			Import: catalog.ImportID{Revision: 1}, Databases: []catalog.Database{{Name: "payroll"}}, Last: true,
		}
		team = []string{"analyst", "owner"}
	)
	for name, tc := range map[string]struct {
		actor    string
		commands []catalog.Command
		want     []string
	}{
		"dropped":                  {"root", nil, team},
		"created":                  {"root", []catalog.Command{create}, nil},
		"created after a purge":    {"root", []catalog.Command{purge, create}, nil},
		"imported":                 {"root", []catalog.Command{imported}, nil},
		"created by the next team": {"newcomer", []catalog.Command{newcomer, create}, []string{"newcomer"}},
		"recreated by its team":    {"owner", []catalog.Command{create}, team},
		"undropped":                {"root", []catalog.Command{undrop}, team},
		"undropped and replaced":   {"root", []catalog.Command{undrop, drop, create}, nil},
		"granted again":            {"root", []catalog.Command{again, create}, []string{"analyst"}},
		"revoked and undropped":    {"root", []catalog.Command{revoke, undrop}, []string{"owner"}},
		"another name":             {"root", []catalog.Command{catalog.CreateDatabase{Name: "shop"}}, team},
	} {
		t.Run(name, func(t *testing.T) {
			h := withTeam(t)
			h.must(drop)
			h.env.Actor = tc.actor
			for _, cmd := range tc.commands {
				h.must(cmd)
			}
			h.wantReaders("payroll", tc.want...)
			h.wantReaders("shop", "analyst")
		})
	}
}

func TestAtCurrentLevel_PermissionsSkipAnEarlierDatabase(t *testing.T) {
	restore := CommitRestore{Incarnation: catalog.Incarnation{Number: 9, Random: 9}}
	replace := func(h *history) {
		h.must(catalog.DropDatabase{Name: "payroll"})
		h.must(catalog.Grant{Principal: "newcomer", Permission: right(catalog.Reader, "payroll")})
		h.must(catalog.Grant{Principal: "owner", Permission: right(catalog.Admin, "payroll")})
		h.must(catalog.CreateDatabase{Name: "payroll"})
	}

	t.Run("undrop", func(t *testing.T) {
		h := withTeam(t)
		first, _ := h.last.Database("payroll")
		replace(h)
		h.must(catalog.DropDatabase{Name: "payroll"})
		h.must(catalog.Undrop{Database: "payroll", ID: catalog.Some(uint64(first.CreateRevision))})
		h.wantReaders("payroll")
	})
	t.Run("restore", func(t *testing.T) {
		h := withTeam(t)
		backup := h.last
		replace(h)
		h.restoreWith(restore, backup)
		h.wantReaders("payroll", "owner")
	})
	t.Run("restore of the same database", func(t *testing.T) {
		h := withTeam(t)
		backup := h.last
		h.must(catalog.Grant{Principal: "newcomer", Permission: right(catalog.Reader, "payroll")})
		h.must(catalog.DropDatabase{Name: "payroll"})
		h.restoreWith(restore, backup)
		h.wantReaders("payroll", "analyst", "newcomer", "owner")
	})
	t.Run("restore without the database", func(t *testing.T) {
		h := withTeam(t)
		h.restoreWith(restore, createdWith(t, "root").last)
		h.must(catalog.CreateDatabase{Name: "payroll"})
		h.wantReaders("payroll")
	})
}

// An import read all principals for each of its databases.
func TestAtCurrentLevel_ImportReadsPrincipalsOnce(t *testing.T) {
	h := createdWith(t, "root")
	h.quickly(maxPrincipals-1, func(i int) catalog.Command {
		return catalog.Grant{Principal: fmt.Sprint("p", i), Permission: right(catalog.Reader, "shop")}
	})
	batch := syscmd.ImportBatch{Import: catalog.ImportID{Revision: 1}, Last: true}
	for i := range 100 {
		batch.Databases = append(batch.Databases, catalog.Database{Name: fmt.Sprint("d", i)})
	}

	create := catalog.CreateDatabase{Name: "shop"}
	for _, cmd := range []catalog.Command{batch, create, catalog.DropDatabase{Name: "shop"}, create} {
		h.quickly(1, func(int) catalog.Command { return cmd })
		if work := h.tx.Work(); work > maxAtomicWork {
			t.Errorf("the work of %s is %d, want at most %d", cmd.Kind(), work, maxAtomicWork)
		}
	}
}

// One drop rewrote up to 10,000 principals of 1,000 permissions each, and stopped the cluster for seconds.
func TestAtCurrentLevel_HoldersLimitTheWork(t *testing.T) {
	var (
		create   = catalog.CreateDatabase{Name: "payroll"}
		drop     = catalog.DropDatabase{Name: "payroll"}
		undrop   = catalog.Undrop{Database: "payroll"}
		imported = syscmd.ImportBatch{
			Import: catalog.ImportID{Revision: 1}, Databases: []catalog.Database{{Name: "payroll"}}, Last: true,
		}
	)
	const holders, prefixes = 200, 100
	name := func(i int) string { return fmt.Sprint("p", i%holders) }

	for _, cmd := range []catalog.Command{drop, create, undrop, imported} {
		t.Run(cmd.Kind().String(), func(t *testing.T) {
			h := withTeam(t)
			h.quickly(holders, func(i int) catalog.Command {
				return catalog.Grant{Principal: name(i), Permission: right(catalog.Reader, "payroll")}
			})
			if cmd.Kind() != drop.Kind() {
				h.must(drop)
			}
			h.quickly(holders*prefixes, func(i int) catalog.Command {
				return catalog.Grant{Principal: name(i), Permission: catalog.KeyPermission(catalog.Reader, fmt.Sprintf("%256d", i))}
			})
			h.mustReject(catalog.ErrInvalidArgument, cmd, "revoke")

			h.quickly(holders/2, func(i int) catalog.Command {
				return catalog.Revoke{Principal: name(i), Permission: catalog.Some(right(catalog.Reader, "payroll"))}
			})
			h.must(cmd)
			if work := h.tx.Work(); work > maxAtomicWork {
				t.Errorf("the work is %d, want at most %d", work, maxAtomicWork)
			}
		})
	}
}
