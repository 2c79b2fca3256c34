package tablerules

import (
	"fmt"
	"unicode/utf8"

	"github.com/stavedb/stave/catalog"
)

// Limits of a table's definition.
const (
	MaxNameBytes    = 256
	MaxCommentBytes = 4096
	// MaxColumns is the maximum number of columns in a table.
	MaxColumns = 2048
	// MaxProperties is the maximum number of properties of one object.
	MaxProperties = 256
	// MaxPropertyBytes is the maximum size of a property value.
	MaxPropertyBytes = 4096
	// MaxReplication is the maximum number of replicas of a bucket. The rules for elections and moves
	// take time quadratic in this number.
	MaxReplication = 128
	// MaxSnapshots is the maximum value of PropSnapshots.
	MaxSnapshots = 16
)

// CheckString rejects a string that has more bytes than the limit, or is not valid UTF-8.
func CheckString(field, v string, limit int) *catalog.Error {
	if len(v) > limit {
		return rejectLimit(catalog.ErrTooLarge, uint64(limit), uint64(len(v)), "%s has %d bytes, limit %d", field, len(v),
			limit)
	}
	if !utf8.ValidString(v) {
		return reject(catalog.ErrInvalidArgument, "%s %q is not valid UTF-8", field, v)
	}
	return nil
}

func reject(c catalog.Code, format string, args ...any) *catalog.Error {
	return &catalog.Error{Code: c, Message: fmt.Sprintf(format, args...)}
}

func rejectLimit(c catalog.Code, limit, size uint64, format string, args ...any) *catalog.Error {
	return &catalog.Error{Code: c, Message: fmt.Sprintf(format, args...), Limit: limit, Size: size}
}
