package state

import "github.com/stavedb/stave/catalog/internal/tablerules"

// IsUnknownOption reports whether a key has the prefix of table properties, but Stave neither checks its value nor acts
// on it.
func IsUnknownOption(key string) bool { return tablerules.IsUnknownOption(key) }
