package state

import (
	"unicode/utf8"

	"github.com/stavedb/stave/catalog"
)

const (
	maxNameBytes = 256
	maxComment   = 4096
	// maxProperties is the maximum number of properties of one object.
	maxProperties = 256
	// maxPropertyBytes is the maximum size of a property value.
	maxPropertyBytes = 4096
)

func checkString(field, v string, limit int) *catalog.Error {
	if len(v) > limit {
		return rejectLimit(catalog.ErrTooLarge, uint64(limit), uint64(len(v)), "%s has %d bytes, limit %d", field, len(v),
			limit)
	}
	if !utf8.ValidString(v) {
		return reject(catalog.ErrInvalidArgument, "%s %q is not valid UTF-8", field, v)
	}
	return nil
}
