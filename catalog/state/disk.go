package state

import (
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/syscmd"
)

// A tablet server reports its disk, and enforces its reserve by itself. The cluster only keeps new replicas and
// leadership away from a full server; see balance.IsAssignable and serverPool.

func checkDisk(d catalog.Disk) *catalog.Error {
	if d.Level > catalog.DiskExhausted {
		return reject(catalog.ErrInvalidArgument, "unknown disk level %d, want 0..%d", d.Level, catalog.DiskExhausted)
	}
	if min(d.Size, d.Free, d.Reserve) < 0 {
		return reject(catalog.ErrInvalidArgument, "disk has size %d, free space %d and reserve %d, want 0 or more bytes",
			d.Size, d.Free, d.Reserve)
	}
	return checkString("directory", d.Dir, syscmd.MaxDirBytes)
}

// ShortDisks returns the live tablet servers whose disks are low, and those whose disks have reached the reserve, in ID
// order. It visits every server.
func (s *State) ShortDisks() (low, full []*catalog.Server) {
	for v := range s.Servers() {
		switch {
		case !v.Live: // its report is outdated
		case v.Disk.IsFull():
			full = append(full, v)
		case v.Disk.Level == catalog.DiskLow:
			low = append(low, v)
		}
	}
	return low, full
}
