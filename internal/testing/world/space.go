package world

import "sync/atomic"

// VolumeBytes is the size of a machine's volume, as a tablet server measures it.
const VolumeBytes = 100 << 30

// Volume is the space that a tablet server finds on a machine. It does not depend on the files, and no write fails
// because of it. The zero value is empty. Its methods are safe for concurrent use.
type Volume struct{ used atomic.Int64 }

// SetFree sets the available bytes, from 0 to VolumeBytes.
func (v *Volume) SetFree(bytes int64) { v.used.Store(VolumeBytes - bytes) }

// Free returns the available bytes.
func (v *Volume) Free() int64 { return VolumeBytes - v.used.Load() }

// Use takes bytes from the available ones, as far as there are any.
func (v *Volume) Use(bytes int64) { v.used.Add(bytes) }

// measure implements logseam.Space.
func (v *Volume) measure(string) (free, size uint64) { return uint64(max(v.Free(), 0)), VolumeBytes }
