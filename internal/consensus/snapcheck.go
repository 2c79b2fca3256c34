package consensus

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"hash/crc64"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/hashicorp/raft"

	"github.com/stavedb/stave/internal/consensus/raftlog"
	"github.com/stavedb/stave/internal/failpoint"
)

// damagedDir is where damaged snapshots are set aside, below the snapshots.
const damagedDir = "damaged"

// foundSnapshot is a snapshot as the name of its directory describes it. Raft orders
// snapshots by their meta files, but a damaged meta file must not decide which
// snapshot is the newest.
type foundSnapshot struct {
	id          string
	term, index uint64
	ms          int64
	err         error // its fault; nil: it is intact
}

// choose decides which snapshot the node starts from, before raft reads any: the
// newest one. If that is damaged, it is set aside if the previous snapshot is intact
// and the log has all entries between the two. Otherwise choose returns an error,
// because the state would lack entries.
func (s *snapshotStore) choose(stores *raftlog.Stores, log *slog.Logger) error {
	found, err := s.reap()
	if err != nil || len(found) == 0 {
		return err
	}
	for i := range found {
		found[i].err = s.check(found[i])
	}
	newest := found[0]
	if newest.err != nil {
		if err := reachesBack(stores, found); err != nil {
			return fmt.Errorf("%w: newest snapshot %s: %w; %w", ErrCorrupt, s.folder(newest.id), newest.err, err)
		}
	}
	for _, f := range found {
		if f.err == nil {
			continue
		}
		to := filepath.Join(s.dir, damagedDir, f.id)
		if err := s.setAside(f.id, to); err != nil {
			return fmt.Errorf("set damaged snapshot aside: %w", err)
		}
		log.Error("snapshot is damaged", "snapshot", f.id, "action", "set aside as "+to, "error", f.err)
	}
	_, err = s.reap()
	return err
}

// find lists the snapshots, newest first.
func (s *snapshotStore) find() ([]foundSnapshot, error) {
	entries, err := os.ReadDir(filepath.Join(s.dir, raftSnapshots))
	if err != nil {
		return nil, fmt.Errorf("list snapshots: %w", err)
	}
	var out []foundSnapshot
	for _, e := range entries {
		f := foundSnapshot{id: e.Name()}
		if _, err := fmt.Sscanf(f.id, "%d-%d-%d", &f.term, &f.index, &f.ms); !e.IsDir() || strings.HasSuffix(f.id, unfinished) {
			continue
		} else if err != nil || f.id != fmt.Sprintf("%d-%d-%d", f.term, f.index, f.ms) {
			if _, err := os.Stat(filepath.Join(s.folder(f.id), metaFile)); err == nil {
				return nil, fmt.Errorf("%w: %s is not the name of a snapshot", ErrCorrupt, s.folder(f.id))
			}
			continue // not a snapshot: raft does not read it either
		}
		out = append(out, f)
	}
	slices.SortFunc(out, func(a, b foundSnapshot) int {
		return cmp.Or(cmp.Compare(b.term, a.term), cmp.Compare(b.index, a.index), cmp.Compare(b.ms, a.ms))
	})
	return out, nil
}

// check reads a whole snapshot and returns an error if it is damaged.
func (s *snapshotStore) check(f foundSnapshot) error {
	dir := s.folder(f.id)
	m, err := readMeta(dir)
	if err != nil {
		return fmt.Errorf("%s: %w", metaFile, err)
	}
	if m.ID != f.id || m.Term != f.term || m.Index != f.index {
		return fmt.Errorf("%s says it is %s, term %d, index %d", metaFile, m.ID, m.Term, m.Index)
	}
	sum, err := os.ReadFile(filepath.Join(dir, metaSum))
	if err != nil {
		return fmt.Errorf("%s: %w", metaSum, err)
	}
	if !bytes.Equal(sum, m.sum()) {
		return fmt.Errorf("checksum of %s is wrong", metaFile)
	}
	file, err := os.Open(filepath.Join(dir, contentFile))
	if err != nil {
		return fmt.Errorf("%s: %w", contentFile, err)
	}
	defer file.Close() //nolint:errcheck // only read
	hash := crc64.New(crc64.MakeTable(crc64.ECMA))
	size, err := io.Copy(hash, file)
	switch {
	case err != nil:
		return fmt.Errorf("%s: %w", contentFile, err)
	case size != m.Size:
		return fmt.Errorf("%s has %d bytes instead of %d", contentFile, size, m.Size)
	case !bytes.Equal(hash.Sum(nil), m.CRC):
		return fmt.Errorf("checksum of %s is wrong", contentFile)
	}
	return nil
}

// reachesBack returns an error if the log cannot replace the newest snapshot: the
// previous snapshot must be intact, and the log must have all entries between the
// two.
func reachesBack(stores *raftlog.Stores, found []foundSnapshot) error {
	newest := found[0]
	if len(found) < 2 {
		return errors.New("there is no older one")
	}
	old := found[1]
	if old.err != nil {
		return fmt.Errorf("the older one, %s, is damaged too: %w", old.id, old.err)
	}
	first, err := stores.FirstIndex()
	if err != nil {
		return fmt.Errorf("first index of the log: %w", err)
	}
	last, err := stores.LastIndex()
	if err != nil {
		return fmt.Errorf("last index of the log: %w", err)
	}
	if first == 0 || first > old.index+1 || last < newest.index {
		return fmt.Errorf("the older one ends at index %d, and the log holds only %d to %d", old.index, first, last)
	}
	for _, f := range []foundSnapshot{old, newest} {
		if l, err := stores.Get(f.index); err == nil && l.Term != f.term || err != nil && !errors.Is(err, raft.ErrLogNotFound) {
			return fmt.Errorf("the log has another entry at index %d than snapshot %s: %w", f.index, f.id, errors.Join(err))
		}
	}
	return nil
}

// setAside moves a damaged snapshot to a directory that raft does not read.
func (s *snapshotStore) setAside(id, to string) error {
	if err := os.MkdirAll(filepath.Dir(to), 0o700); err != nil {
		return err
	}
	if err := os.Rename(s.folder(id), to); err != nil {
		return err
	}
	failpoint.Hit(failpoint.SnapshotAside)
	for _, dir := range []string{s.dir, filepath.Dir(to), filepath.Join(s.dir, raftSnapshots)} {
		if err := raftlog.SyncDir(dir); err != nil {
			return err
		}
	}
	return nil
}

// aside returns the paths of the snapshots that were set aside.
func (s *snapshotStore) aside() []string {
	list, err := filepath.Glob(filepath.Join(s.dir, damagedDir, "*"))
	if err != nil {
		return nil // the pattern is good
	}
	return list
}
