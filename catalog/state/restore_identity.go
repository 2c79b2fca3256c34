package state

import (
	"github.com/stavedb/stave/catalog"
)

// ErrAwaitingRestore is the error that applications receive until a cluster has the snapshot that it awaits.
var ErrAwaitingRestore = reject(catalog.ErrUnavailable,
	"this cluster is new and is waiting for a snapshot: run 'stave recover', "+
		"or empty its data directories and create it again without awaiting a restore")

// AwaitsRestore reports whether the cluster was created to receive a snapshot, and has none yet.
func (s *State) AwaitsRestore() bool { return s.cluster.AwaitsRestore }

// CheckNotAwaiting returns ErrAwaitingRestore if cmd must wait for the cluster's snapshot. Only cluster
// commands run before it. Any other command could issue an ID or a lock that the lost cluster has issued too.
func (s *State) CheckNotAwaiting(cmd catalog.Command) *catalog.Error {
	if s.cluster.AwaitsRestore && !hasFlag(cmd.Kind(), allowedWhileAwaiting) {
		return ErrAwaitingRestore
	}
	return nil
}

// IDAfterRestore returns the ID that the cluster has after it restores a snapshot. Only a cluster that awaits a
// restore takes the snapshot's ID, because nothing has recorded its own ID yet.
func (s *State) IDAfterRestore(snapshot *State, asCopy bool) string {
	if s.AwaitsRestore() && !asCopy {
		return snapshot.cluster.ID
	}
	return s.cluster.ID
}

// CheckRestoreSource rejects a restore that suggests a wrong file or a wrong cluster. The result must be a
// copy with another ID if, and only if, the caller has requested one.
func (s *State) CheckRestoreSource(snapshot *State, asCopy bool) *catalog.Error {
	own := s.cluster.ID
	source := snapshot.cluster.ID
	becomesCopy := s.IDAfterRestore(snapshot, asCopy) != source
	switch {
	case snapshot.AwaitsRestore():
		return reject(catalog.ErrInvalidArgument,
			"the snapshot is empty, because its cluster was itself waiting for a restore; use a snapshot of the lost cluster")
	case asCopy && !becomesCopy:
		return reject(catalog.ErrInvalidArgument,
			"this is cluster %s itself, so it cannot become a copy of it; connect to the cluster that is to be the copy", own)
	case becomesCopy && !asCopy:
		return withReason(reject(catalog.ErrInvalidArgument,
			"the snapshot belongs to cluster %s, but this is cluster %s; to recover that cluster, create a new one "+
				"that awaits a restore; to overwrite this cluster, restore the snapshot as a copy", source, own),
			catalog.ReasonCopyRequired)
	}
	return nil
}
