package syscmd

import (
	"testing"

	"github.com/stavedb/stave/catalog"
)

func TestCreation_DependsOnlyOnCreationOfBucketsOwner(t *testing.T) {
	table := &catalog.Table{CreateRevision: 5, CreateTime: 9}
	want := CreationOf(table, nil)
	cases := map[string]struct {
		table     *catalog.Table
		partition *catalog.Partition
		isEqual   bool
	}{
		"altered table":   {&catalog.Table{CreateRevision: 5, CreateTime: 9, Revision: 7}, nil, true},
		"other revision":  {&catalog.Table{CreateRevision: 6, CreateTime: 9}, nil, false},
		"other time":      {&catalog.Table{CreateRevision: 5, CreateTime: 10}, nil, false},
		"later partition": {table, &catalog.Partition{CreateRevision: 6, CreateTime: 9}, false},
		"only partition":  {&catalog.Table{}, &catalog.Partition{CreateRevision: 5, CreateTime: 9}, true},
	}
	for name, c := range cases {
		if got := CreationOf(c.table, c.partition); (got == want) != c.isEqual {
			t.Errorf("%s: got %x and %x, want equality to be %t", name, got, want, c.isEqual)
		}
	}
}
