package state

import (
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/opcode"
)

// PutKVv2 is PutKV as a later release might define it.
type PutKVv2 struct {
	catalog.PutKV
	Suffix string `since:"2"`
}

// UpgradePutKV replaces PutKV with PutKVv2 in the command table until the test ends. The test must
// not be parallel.
func UpgradePutKV(t *testing.T) {
	old := commands[opcode.PutKV]
	t.Cleanup(func() { commands[opcode.PutKV] = old })
	define(func(tx *Txn, c PutKVv2) (catalog.Result, *catalog.Error) {
		c.Key += c.Suffix
		return tx.putKV(c.PutKV)
	}, old.flags)
}

// The generated hash functions.
var (
	HashKeyValue = hashKeyValue
	HashResult   = hashResult
	HashClient   = hashClient
)
