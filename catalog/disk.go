package catalog

// Disk describes the volume that has a tablet server's directory. It is zero on shared storage, and if the server
// cannot measure the volume.
type Disk struct {
	Level DiskLevel
	// Dir is the server's directory.
	Dir string
	// Size and Free are the total and the available bytes of the volume. Rows stop when Free is below Reserve.
	Size, Free, Reserve int64
}

// IsFull reports whether the disk has reached its reserve.
func (d Disk) IsFull() bool { return d.Level >= DiskFull }

// HasRoomForReshard reports whether the disk is far enough from its reserve for a reshard to write to it. The margin of
// half the reserve lets a reshard give up before any other table's rows are rejected.
func (d Disk) HasRoomForReshard() bool { return d.Free >= d.Reserve+d.Reserve/2 }

// DiskLevel says what a tablet server still does with its free space. The server decides it.
type DiskLevel uint8

// Disk levels, from best to worst. Reads, elections and deletions work at every level.
const (
	DiskOK DiskLevel = iota
	// DiskLow is a warning, and has no other effect.
	DiskLow
	// DiskFull means that the server accepts no rows as a leader, and that new replicas avoid it.
	DiskFull
	// DiskExhausted means that half of the reserve is used as well, so the server also stops copying rows as a follower.
	DiskExhausted
)

// String returns the name of the level, such as "full".
func (l DiskLevel) String() string {
	if l > DiskExhausted {
		return itoa(int64(l))
	}
	return [...]string{"ok", "low", "full", "exhausted"}[l]
}
