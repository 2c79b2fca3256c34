package catalog

import "testing"

// PutKVv2 is PutKV as a later release might define it.
type PutKVv2 struct {
	PutKV
	Suffix string `since:"2"`
}

// UpgradePutKV replaces PutKV with PutKVv2 in the command table until the test ends. The test must
// not be parallel.
func UpgradePutKV(t *testing.T) {
	old := commands[KindPutKV]
	t.Cleanup(func() { commands[KindPutKV] = old })
	define(func(tx *Txn, c PutKVv2) (Result, *Error) {
		c.Key += c.Suffix
		return tx.putKV(c.PutKV)
	}, old.flags)
}
