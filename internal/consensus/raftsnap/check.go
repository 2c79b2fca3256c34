package raftsnap

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"hash/crc64"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/hashicorp/raft"

	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/consensus/failpoint"
	"github.com/stavedb/stave/internal/consensus/raftlog"
)

// quarantineDir is the subdirectory of the snapshot directory to which corrupt snapshots are moved.
const quarantineDir = "damaged"

// foundSnapshot describes a snapshot based on its directory name. hashicorp/raft orders snapshots
// by their meta files, but a corrupt meta file must not determine which snapshot is the newest.
type foundSnapshot struct {
	id          string
	term, index uint64
	ms          int64
	err         error // nil if the snapshot is intact
}

// Choose selects the snapshot to start from. It runs before hashicorp/raft reads any snapshot.
// Normally it selects the newest snapshot. If that snapshot is corrupt, Choose quarantines it and
// falls back to the previous snapshot. The previous snapshot must be intact, and the log must
// contain all entries between the two snapshots. Otherwise, Choose returns an error, because the
// state would be missing entries.
func (s *Store) Choose(stores *raftlog.Stores) error {
	found, err := s.reap()
	if err != nil || len(found) == 0 {
		return err
	}

	for i := range found {
		found[i].err = s.check(found[i])
	}

	newest := found[0]
	if newest.err != nil {
		if err := checkFallback(stores, found); err != nil {
			return fmt.Errorf("%w: newest snapshot %s: %w; %w",
				raftlog.ErrCorrupt, s.pathOf(newest.id), newest.err, err)
		}
	}

	for _, f := range found {
		if f.err == nil {
			continue
		}
		to := filepath.Join(s.dir, quarantineDir, f.id)
		if err := s.quarantine(f.id, to); err != nil {
			return fmt.Errorf("quarantine corrupt snapshot: %w", err)
		}
		s.log.Error("snapshot is corrupt", "snapshot", f.id, "action", "moved to "+to, "error", f.err)
	}

	_, err = s.reap()
	return err
}

// find lists the snapshots, newest first.
func (s *Store) find() ([]foundSnapshot, error) {
	entries, err := os.ReadDir(filepath.Join(s.dir, Subdirectory))
	if err != nil {
		return nil, fmt.Errorf("list snapshots: %w", err)
	}

	var out []foundSnapshot
	for _, e := range entries {
		if !e.IsDir() || strings.HasSuffix(e.Name(), unfinished) {
			continue
		}

		f := foundSnapshot{id: e.Name()}
		_, err := fmt.Sscanf(f.id, "%d-%d-%d", &f.term, &f.index, &f.ms)
		if err != nil || f.id != fmt.Sprintf("%d-%d-%d", f.term, f.index, f.ms) {
			if _, err := os.Stat(filepath.Join(s.pathOf(f.id), metaFile)); err == nil {
				return nil, fmt.Errorf("%w: %s is not a valid snapshot name", raftlog.ErrCorrupt, s.pathOf(f.id))
			}
			continue // not a snapshot, so hashicorp/raft also ignores it
		}
		out = append(out, f)
	}

	slices.SortFunc(out, func(a, b foundSnapshot) int {
		return cmp.Or(cmp.Compare(b.term, a.term), cmp.Compare(b.index, a.index), cmp.Compare(b.ms, a.ms))
	})
	return out, nil
}

// check reads an entire snapshot and returns an error if it is corrupt.
func (s *Store) check(f foundSnapshot) error {
	dir := s.pathOf(f.id)
	m, err := readMeta(dir)
	if err != nil {
		return fmt.Errorf("%s: %w", metaFile, err)
	}
	if m.ID != f.id || m.Term != f.term || m.Index != f.index {
		return fmt.Errorf("%s does not match the directory name: it has ID %s, term %d, index %d", metaFile,
			m.ID, m.Term, m.Index)
	}

	sum, err := os.ReadFile(filepath.Join(dir, metaSum))
	if err != nil {
		return fmt.Errorf("%s: %w", metaSum, err)
	}
	if !bytes.Equal(sum, m.sum()) {
		return fmt.Errorf("checksum mismatch in %s", metaFile)
	}

	file, err := os.Open(filepath.Join(dir, contentFile))
	if err != nil {
		return fmt.Errorf("%s: %w", contentFile, err)
	}
	defer file.Close() //nolint:errcheck // read-only

	hash := crc64.New(crc64.MakeTable(crc64.ECMA))
	size, err := io.Copy(hash, file)
	switch {
	case err != nil:
		return fmt.Errorf("%s: %w", contentFile, err)
	case size != m.Size:
		return fmt.Errorf("%s is %d bytes, expected %d", contentFile, size, m.Size)
	case !bytes.Equal(hash.Sum(nil), m.CRC):
		return fmt.Errorf("checksum mismatch in %s", contentFile)
	}
	return nil
}

// checkFallback returns an error unless the newest snapshot can be rebuilt. The previous snapshot
// must be intact, and the log must contain all entries between the two.
func checkFallback(stores *raftlog.Stores, found []foundSnapshot) error {
	newest := found[0]
	if len(found) < 2 {
		return errors.New("there is no older snapshot")
	}

	old := found[1]
	if old.err != nil {
		return fmt.Errorf("the older snapshot %s is also corrupt: %w", old.id, old.err)
	}

	first, err := stores.FirstIndex()
	if err != nil {
		return fmt.Errorf("read first log index: %w", err)
	}

	last, err := stores.LastIndex()
	if err != nil {
		return fmt.Errorf("read last log index: %w", err)
	}
	if first == 0 || first > old.index+1 || last < newest.index {
		return fmt.Errorf("the older snapshot ends at index %d, but the log contains only entries %d to %d",
			old.index, first, last)
	}

	for _, f := range []foundSnapshot{old, newest} {
		switch l, err := stores.Get(f.index); {
		case errors.Is(err, raft.ErrLogNotFound):
			continue // the log may start just after the older snapshot
		case err != nil:
			return fmt.Errorf("read log entry %d: %w", f.index, err)
		case l.Term != f.term:
			return fmt.Errorf("log entry %d has term %d, but snapshot %s has term %d", f.index, l.Term, f.id, f.term)
		}
	}
	return nil
}

// quarantine moves a corrupt snapshot to a directory that hashicorp/raft does not read.
func (s *Store) quarantine(id, to string) error {
	if err := os.MkdirAll(filepath.Dir(to), 0o700); err != nil {
		return err
	}
	if err := os.Rename(s.pathOf(id), to); err != nil {
		return err
	}

	failpoint.Hit(failpoint.SnapshotAside)
	for _, dir := range []string{s.dir, filepath.Dir(to), filepath.Join(s.dir, Subdirectory)} {
		if err := platform.SyncDir(dir); err != nil {
			return err
		}
	}
	return nil
}

// ListQuarantined returns the paths of the quarantined snapshots.
func (s *Store) ListQuarantined() []string {
	list, err := glob(filepath.Join(s.dir, quarantineDir), "*")
	if err != nil {
		return nil // Glob fails only if the pattern is malformed
	}
	return list
}
