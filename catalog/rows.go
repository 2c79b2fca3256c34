package catalog

import (
	"strconv"

	"github.com/stavedb/stave/catalog/internal/rowhash"
)

// All rows except clients and RemoteStorage are written through the functions in this file. They
// keep the rolling hash, the usage, the indexes and the list of changes consistent.

func utoa(v uint64) string { return strconv.FormatUint(v, 10) }
func itoa(v int64) string  { return strconv.FormatInt(v, 10) }

// hashed is embedded in a row to cache its hash.
type hashed = rowhash.Cache
