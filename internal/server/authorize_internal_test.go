package server

import (
	"slices"
	"testing"

	"github.com/stavedb/stave/catalog"
)

func TestIncludes_ComparesEveryPermission(t *testing.T) {
	wide := &catalog.Principal{
		Permissions: []catalog.Permission{{Role: catalog.Writer, Database: catalog.AllDatabases}},
	}
	narrow := &catalog.Principal{
		Permissions: []catalog.Permission{{Role: catalog.Reader, Database: "a"}, {Role: catalog.Writer, Database: "b"}},
	}

	got := []bool{includes(wide, narrow), includes(narrow, wide), includes(narrow, nil)}
	if want := []bool{true, false, true}; !slices.Equal(got, want) {
		t.Errorf("includes(wide, narrow), (narrow, wide) and (narrow, nil) = %v, want %v", got, want)
	}
}
