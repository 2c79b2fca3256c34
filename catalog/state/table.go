package state

import (
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/tablerules"
	"github.com/stavedb/stave/catalog/internal/tree"
)

// findTable looks up a table by path. If id is set, a table with a different ID is treated as
// missing.
func (tx *Txn) findTable(path string, id catalog.Opt[catalog.TableID]) (*catalog.Table, *catalog.Error) {
	t, ok := tree.Get(&tx.state.tables, path)
	if !ok {
		if _, _, err := catalog.SplitPath(path); err != nil {
			return nil, asError(err)
		}
		return nil, reject(catalog.ErrTableNotExist, "table %s does not exist", path)
	}
	if id.Set && id.V != t.ID {
		return nil, reject(catalog.ErrTableNotExist, "table %s with ID %d does not exist; the current ID is %d", path, id.V,
			t.ID)
	}
	return t, nil
}

// checkMutablePartitioned rejects a table that is not partitioned or is being imported.
func (tx *Txn) checkMutablePartitioned(t *catalog.Table) *catalog.Error {
	if !t.Partitioned() {
		return reject(catalog.ErrTableNotPartitioned, "table %s is not partitioned", t.Path)
	}
	tx.addWork(int64(stringsSize(t.PartitionKeys))) // an error message may list the keys
	return tablerules.CheckMutable(t)
}
