package catalog

import (
	"strconv"

	"github.com/stavedb/stave/catalog/internal/rowhash"
)

func utoa(v uint64) string { return strconv.FormatUint(v, 10) }
func itoa(v int64) string  { return strconv.FormatInt(v, 10) }

// hashed is embedded in a row to cache its hash.
type hashed = rowhash.Cache
