// Package reserve has the rules for the free space that a tablet server keeps on its volume, and the words with which
// servers and nodes describe a shortage. Its functions are pure.
//
// The upper half of the reserve is for the rows that are in flight when the leaders stop. The lower half is for all
// that it takes to free space: the tablet server's own records, and the log and snapshots of a node on the same volume.
package reserve

import (
	"fmt"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/bytesize"
)

const (
	minDefault = 64 << 20
	// maxDefault is that of a large volume. Its lower half has room for a snapshot of the largest states.
	maxDefault = 4 << 30
)

// Default returns the reserve of a volume: 5% of its size, but 64 MiB to 4 GiB, and never more than a quarter.
func Default(size int64) int64 {
	return min(max(size/20, minDefault), maxDefault, size/4)
}

// Level returns the level of a disk whose Level field is that of the previous measurement. To improve, a disk needs an
// eighth of the reserve more than the threshold, so that a file which comes and goes does not change it every time.
func Level(d catalog.Disk) catalog.DiskLevel {
	for level := catalog.DiskExhausted; level > catalog.DiskOK; level-- {
		if d.Free < required(d, level) {
			return level
		}
	}
	return catalog.DiskOK
}

// required returns the free space that a disk needs to be better than a level.
func required(d catalog.Disk, level catalog.DiskLevel) int64 {
	var margin int64
	if d.Level >= level {
		margin = d.Reserve / 8
	}

	switch level {
	case catalog.DiskLow:
		return d.Reserve + d.Size/10 + margin
	case catalog.DiskFull:
		return d.Reserve + margin
	default:
		return d.Reserve/2 + margin
	}
}

// InFlightLimit returns the bytes of uncommitted rows that a leader may have. They take no space until they are synced,
// so no measurement shows them. The disk also receives the rows of other leaders, and may store each row twice.
func InFlightLimit(d catalog.Disk) int64 { return (d.Free - d.Reserve/2) / 4 }

// IsOutdated reports whether the cluster should learn of a measurement, given the last one that it knows. Filling a
// volume takes a few hundred reports at most.
func IsOutdated(known, latest catalog.Disk) bool {
	drift := max(known.Free-latest.Free, latest.Free-known.Free)
	hasDrifted := drift > max(known.Free, known.Reserve)/50
	return hasDrifted || known.Level != latest.Level
}

// Action is the next step for a disk that is low or full.
const Action = "drop tables or partitions, and free their space with 'stave purge', or enlarge the volume"

// Describe names a disk with its numbers.
func Describe(id catalog.ServerID, d catalog.Disk) string {
	place := "its volume"
	if d.Dir != "" {
		place = "the volume of " + d.Dir
	}

	text := fmt.Sprintf("tablet server %d has %s free on %s", id, bytesize.Format(d.Free), place)
	if d.IsFull() {
		return fmt.Sprintf("%s, but needs %s to be clear of its reserve of %s",
			text, bytesize.Format(required(d, catalog.DiskFull)), bytesize.Format(d.Reserve))
	}
	return fmt.Sprintf("%s, with a reserve of %s", text, bytesize.Format(d.Reserve))
}
