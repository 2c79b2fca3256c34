//go:build stave_next

package catalog

// This file simulates the next release, which has the next feature level and one additional command
// kind. It is used to test rolling upgrades, mixed-version clusters, and older builds that read an
// unknown entry. It is never shipped.

// CurrentLevel is the feature level of this build.
const CurrentLevel FeatureLevel = 2

// KindNextMarker is the kind that only this build knows.
const KindNextMarker Kind = 0x5f

// NextMarker writes Text to the key "next".
type NextMarker struct{ Text string }

// Kind implements Command.
func (NextMarker) Kind() Kind { return KindNextMarker }

func init() {
	define(func(tx *Txn, m NextMarker) (Result, *Error) {
		return tx.putKV(PutKV{Key: "next", Value: []byte(m.Text)})
	}, 0).level = CurrentLevel
}
