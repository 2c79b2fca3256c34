package world

import (
	"errors"
	"os"

	"golang.org/x/sys/unix"
)

// nextData returns the first range of a file, at or after an offset, that is not a hole. If there is none,
// it returns the empty range at the end of the file.
func nextData(f *os.File, offset, size int64) (start, end int64, err error) {
	start, err = f.Seek(offset, unix.SEEK_DATA)
	if errors.Is(err, unix.ENXIO) {
		return size, size, nil
	}
	if err != nil {
		return 0, 0, err
	}

	end, err = f.Seek(start, unix.SEEK_HOLE)
	return start, end, err
}
