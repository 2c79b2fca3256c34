//go:build !linux

package world

import "os"

// nextData treats the rest of the file as data.
func nextData(_ *os.File, offset, size int64) (start, end int64, err error) { return offset, size, nil }
