// Package raftsnap is the snapshot store of a replica. It wraps the file store of hashicorp/raft, which trusts its meta
// files, syncs a snapshot only at the end, and deletes old snapshots before anyone has read the new one.
//
//	s, err := raftsnap.Open(dir, log, raftLog)
//	err = s.Choose(stores) // before Raft starts
//	r, err := raft.NewRaft(config, machine, logs, stable, s, transport)
//
// The store keeps two snapshots. A new one displaces the older only after it has been read back and, if it came from a
// leader, loaded; see MarkOwn and Store.FinishInstall. If the newest snapshot is corrupt at startup, Store.Choose falls
// back to the previous one, provided that the log has the entries between them. If it is found to be corrupt later,
// Store.Broken reports that. The fallback needs a log, so its tests are in raftnode/corruption_test.go.
//
// The directory has this layout:
//
//	snapshots/TERM-INDEX-MS/       a complete snapshot
//	    state.bin                  the content, which this package does not interpret
//	    meta.json                  written by hashicorp/raft, with the size and CRC of the content
//	    meta.sum                   the checksum of the other fields of meta.json
//	snapshots/TERM-INDEX-MS.tmp/   a snapshot that is being written or removed
//	damaged/TERM-INDEX-MS/         a corrupt snapshot, which is kept for the operator
package raftsnap
