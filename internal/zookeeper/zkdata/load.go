package zkdata

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/internal/base/plural"
)

// Loaded is the result of Load.
type Loaded struct {
	Tree *Tree
	// Dir is the chosen element of Load's argument, and Snapshot is the path of the file that was read.
	Dir, Snapshot string
	// Transactions is the number of transactions that were replayed.
	Transactions int
	// DigestVerified reports whether the final tree matches a digest that ZooKeeper recorded.
	DigestVerified bool
	// Minority is not empty if too few servers were read to have every acknowledged write, and says how few.
	Minority string
	Warnings []string
}

func (l *Loaded) warn(format string, args ...any) {
	l.Warnings = append(l.Warnings, fmt.Sprintf(format, args...))
}

// Load builds the tree that a stopped ensemble would have after a restart. Each element of dirs is one
// server: its dataDir or the version-2 directory in it, "DATADIR,DATALOGDIR", or a single snapshot
// file. Like an election, Load chooses the server with the highest epoch and then the highest zxid.
// That server has every acknowledged write if dirs contains a majority of the ensemble.
//
// What a killed server leaves behind causes a warning: a partly written last transaction, an empty log,
// or an incomplete snapshot that an older snapshot and the logs replace. Anything else that could hide
// an acknowledged write is an error: damage, a gap in the zxids, a directory without logs, a snapshot
// that is ahead of the logs, a mismatch of the last digest, servers of different ensembles, or files that change.
//
// The files do not reveal a server that is running but idle, the removal of the newest log if the
// snapshot contains nothing from it, or, without digests, the loss of the last transactions of an epoch.
func Load(dirs []string) (*Loaded, error) {
	if len(dirs) == 0 {
		return nil, errors.New("no ZooKeeper data directory is specified")
	}

	var servers []*server
	for _, dir := range dirs {
		s, err := listServer(dir)
		if err != nil {
			return nil, err
		}
		for _, other := range servers {
			if os.SameFile(s.snapshots[0].info, other.snapshots[0].info) {
				return nil, fmt.Errorf("%s and %s are the same server", other.name, s.name)
			}
		}
		servers = append(servers, s)
	}

	l, err := load(servers)
	// A running server also explains errors that look like damage, so this check takes precedence.
	for _, s := range servers {
		if s.hasChanged() {
			return nil, fmt.Errorf("the files in %s changed while they were read; stop ZooKeeper first", s.name)
		}
	}

	if err != nil {
		return nil, err
	}
	return l, nil
}

func load(servers []*server) (*Loaded, error) {
	for _, s := range servers {
		if err := s.readPosition(); err != nil {
			return nil, err
		}
	}

	chosen := slices.MaxFunc(servers, func(a, b *server) int {
		// A follower can start a snapshot before it has logged the transaction in its name. If it was
		// killed then, only a server that has logged the transaction can provide it.
		return cmp.Or(cmp.Compare(a.epoch, b.epoch), cmp.Compare(a.zxid, b.zxid), cmp.Compare(a.logged, b.logged))
	})
	l := &Loaded{Dir: chosen.name}
	for _, s := range servers {
		if s != chosen {
			if err := l.checkSameEnsemble(chosen, s); err != nil {
				return nil, err
			}
		}
	}

	if err := l.build(chosen); err != nil {
		return nil, err
	}
	if err := l.Tree.Check(); err != nil {
		return nil, fmt.Errorf("the data in %s is inconsistent: %w", chosen.name, err)
	}

	// Clients see the zxid at which an epoch starts even if it has no transaction, and restore their watches with it.
	l.Tree.Zxid = max(l.Tree.Zxid, znode.Zxid(chosen.epoch<<32))
	l.warnOfOrphans()
	l.Minority = l.describeMinority(chosen, servers)
	return l, nil
}

func (l *Loaded) warnOfOrphans() {
	orphans := 0
	for owner, paths := range l.Tree.owned {
		_, known := l.Tree.sessions[owner]
		if session, _, _ := l.Tree.Mode(&Node{Owner: owner}); session != 0 && !known {
			orphans += len(paths)
		}
	}

	if orphans > 0 {
		l.warn("found %s without an existing session", plural.Count(orphans, "ephemeral znode"))
	}
}

func (l *Loaded) describeMinority(chosen *server, servers []*server) string {
	voters := 0
	if config := l.Tree.Node(configPath); config != nil {
		voters = len(realVoter.FindAll(config.Data, -1))
	}

	switch {
	case !chosen.backup && len(servers) <= voters/2:
		return fmt.Sprintf("only %d of %d servers were read", len(servers), voters)
	case chosen.replicated && voters == 0 && len(servers) == 1: // the snapshot is older than the configuration
		return "only one server of an ensemble was read"
	}
	return ""
}

// realVoter matches the line of a voter, other than those that a migration adds, whose IDs are above a million.
var realVoter = regexp.MustCompile(`server\.\d{1,6}=\S*:participant`)

// server describes the files of one server.
type server struct {
	name            string
	backup          bool   // name is a snapshot file
	snapshots, logs []file // in ascending order; there is at least one snapshot
	// lacksSnapshot is set if that snapshot has no file, and stands for the empty tree.
	lacksSnapshot bool

	// The remaining fields are set by readPosition.
	replicated bool // the server was part of an ensemble
	epoch      int64
	zxid       znode.Zxid // the highest in a log or in the name of a snapshot
	logged     znode.Zxid // the highest in a log
	samples    []*Txn     // the first and last transaction of the newest log that has any
}

// file is a snapshot or a log. Its name contains the last zxid before the snapshot started, or the
// first zxid in the log.
type file struct {
	path string
	zxid znode.Zxid
	info fs.FileInfo
}

// hasChanged reports whether a file was added, removed or written since listServer.
func (s *server) hasChanged() bool {
	same := func(a, b file) bool {
		return a.path == b.path && a.info.Size() == b.info.Size() && a.info.ModTime().Equal(b.info.ModTime())
	}
	now, err := listServer(s.name)
	return err != nil || !slices.EqualFunc(s.snapshots, now.snapshots, same) || !slices.EqualFunc(s.logs, now.logs, same)
}

func listServer(name string) (_ *server, err error) {
	s := &server{name: name}
	info, statErr := os.Stat(name)
	if statErr == nil && !info.IsDir() {
		zxid, _ := zxidInName(info.Name(), "snapshot")
		s.backup = true
		s.snapshots = []file{{path: name, zxid: zxid, info: info}}
		return s, nil
	}

	// A comma separates two directories, unless it is part of the name of an existing one.
	dataDir, logDir := name, name
	if before, after, ok := strings.Cut(name, ","); ok && statErr != nil {
		dataDir = before
		logDir = after
	}

	s.snapshots, err = listFiles(dataDir, "snapshot")
	if err != nil {
		return nil, err
	}

	s.logs, err = listFiles(logDir, "log")
	if err != nil {
		return nil, err
	}
	if len(s.snapshots) == 0 && startsFromNothing(s.logs) {
		s.lacksSnapshot = true
		s.snapshots = []file{{path: filepath.Join(filepath.Dir(s.logs[0].path), "snapshot.0"), info: s.logs[0].info}}
	}
	if len(s.snapshots) == 0 {
		return nil, fmt.Errorf("%s contains no ZooKeeper snapshot", dataDir)
	}
	if len(s.logs) == 0 {
		return nil, fmt.Errorf("%s contains no transaction log; if the server has a dataLogDir, specify DATADIR,DATALOGDIR; "+
			"to read a snapshot without the writes after it, specify the file", logDir)
	}
	return s, nil
}

// startsFromNothing reports whether the logs have the whole history of a ZooKeeper 3.4, which takes its first snapshot
// after many transactions. Versions that write digests take one when they start, so theirs has been lost.
func startsFromNothing(logs []file) bool {
	const firstStandalone, firstReplicated = 1, 1<<32 + 1
	if len(logs) == 0 || !slices.Contains([]znode.Zxid{firstStandalone, firstReplicated}, logs[0].zxid) {
		return false
	}

	hasDigest := false
	_, err := readLog(logs[0].path, func(x *Txn) error {
		hasDigest = hasDigest || x.HasDigest
		return nil
	})
	return err == nil && !hasDigest
}

func listFiles(dir, prefix string) ([]file, error) {
	if _, err := os.Stat(filepath.Join(dir, "version-2")); !errors.Is(err, fs.ErrNotExist) {
		dir = filepath.Join(dir, "version-2")
	}

	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}

	var files []file
	for _, entry := range entries {
		if zxid, ok := zxidInName(entry.Name(), prefix); ok {
			f := file{path: filepath.Join(dir, entry.Name()), zxid: zxid}
			f.info, err = os.Stat(f.path)
			if err != nil {
				return nil, err
			}
			files = append(files, f)
		}
	}

	slices.SortStableFunc(files, func(a, b file) int { return cmp.Compare(a.zxid, b.zxid) })
	return files, nil
}

// zxidInName parses a name such as snapshot.1f or snapshot.1f.gz.
func zxidInName(name, prefix string) (znode.Zxid, bool) {
	rest, ok := strings.CutPrefix(name, prefix+".")
	zxid, err := strconv.ParseUint(strings.TrimSuffix(strings.TrimSuffix(rest, ".gz"), ".snappy"), 16, 63)
	if !ok || err != nil {
		return 0, false
	}
	return znode.Zxid(zxid), true
}

// readPosition finds what the server would propose in an election, without building its tree.
func (s *server) readPosition() error {
	for _, log := range slices.Backward(s.logs) {
		_, err := readLog(log.path, func(x *Txn) error {
			s.samples = s.samples[:min(len(s.samples), 1)] // keep only the first
			s.samples = append(s.samples, x)
			s.logged = max(s.logged, x.Zxid)
			return nil
		})
		if err != nil {
			return err
		}
		if len(s.samples) > 0 {
			break
		}
	}

	newest := s.snapshots[len(s.snapshots)-1]
	s.zxid = max(s.logged, newest.zxid)
	s.epoch = int64(s.zxid >> 32)
	path := filepath.Join(filepath.Dir(newest.path), "currentEpoch")
	content, err := os.ReadFile(path)
	if s.backup || errors.Is(err, fs.ErrNotExist) { // a standalone server has no such file
		return nil
	} else if err != nil {
		return err
	}

	epoch, err := strconv.ParseInt(strings.TrimSpace(string(content)), 10, 64)
	if err != nil {
		return fmt.Errorf("read %s: %w", path, err)
	}

	s.epoch = max(s.epoch, epoch)
	s.replicated = true
	return nil
}

// logsFrom returns the logs that can contain the given zxid or a higher one.
func (s *server) logsFrom(zxid znode.Zxid) []file {
	logs := s.logs
	for len(logs) > 1 && logs[1].zxid <= zxid {
		logs = logs[1:]
	}
	return logs
}

// checkSameEnsemble compares a transaction that both servers have. The files contain no ensemble ID,
// but within an ensemble a zxid is never assigned twice.
func (l *Loaded) checkSameEnsemble(chosen, other *server) error {
	for _, sample := range slices.Backward(other.samples) {
		logs := chosen.logsFrom(sample.Zxid)
		if len(logs) == 0 {
			break
		}

		var found *Txn
		_, err := readLog(logs[0].path, func(x *Txn) error {
			if x.Zxid == sample.Zxid {
				found = x
			}
			return nil
		})
		if err != nil {
			return err
		}
		if found == nil {
			continue
		}
		if found.Session != sample.Session || found.Time != sample.Time {
			return fmt.Errorf("%s and %s belong to different ensembles: their transactions with zxid %#x differ",
				chosen.name, other.name, int64(sample.Zxid))
		}
		return nil
	}

	l.warn("%s was ignored, and may belong to another ensemble: its latest transactions are not in the logs of %s",
		other.name, chosen.name)
	return nil
}

// readNewestSnapshot skips incomplete snapshots. That loses nothing, because build requires the logs to
// reach the zxid in the newest name.
func (l *Loaded) readNewestSnapshot(s *server) (*snapshot, error) {
	if s.lacksSnapshot {
		l.Snapshot = "an empty tree"
		return &snapshot{tree: NewTree()}, nil
	}

	for i := len(s.snapshots) - 1; ; i-- {
		l.Snapshot = s.snapshots[i].path
		f, err := os.Open(l.Snapshot)
		if err != nil {
			return nil, err
		}

		snap, err := decodeSnapshotFile(f)
		_ = f.Close()
		if err == nil {
			snap.tree.Zxid = s.snapshots[i].zxid
			return snap, nil
		}
		if i == 0 || !errors.Is(err, io.ErrUnexpectedEOF) {
			return nil, fmt.Errorf("read snapshot %s: %w", l.Snapshot, err)
		}
		l.warn("snapshot %s is incomplete (%v); an older snapshot and the logs replace it", l.Snapshot, err)
	}
}

// build reads the server's snapshot and replays its logs.
func (l *Loaded) build(s *server) error {
	snap, err := l.readNewestSnapshot(s)
	if err != nil {
		return err
	}

	t := snap.tree
	l.Tree = t
	if s.backup {
		return l.checkBackup(snap)
	}

	r := &replay{loaded: l, snapshot: snap}
	if snap.digestZxid != 0 && snap.digestZxid == t.Zxid {
		r.verify(l.Snapshot, snap.digest)
	} else if snap.digestZxid < t.Zxid { // the snapshot is named after the start of an epoch
		l.DigestVerified = t.MatchesDigest(snap.digest)
	}

	for _, log := range s.logsFrom(t.Zxid + 1) {
		warning, err := readLog(log.path, func(x *Txn) error { return r.apply(log.path, x) })
		if err != nil {
			return err
		}
		if warning != "" {
			l.warn("%s", warning)
		}
	}

	if r.transient > 0 {
		l.warn("ZooKeeper's digests differed from the tree %s, and then matched again", plural.Count(r.transient, "time"))
	}
	if need := max(snap.end, s.zxid); t.Zxid < need {
		return fmt.Errorf("the logs of %s end at zxid %#x, but its snapshots have changes up to %#x; "+
			"a log is missing or truncated", s.name, int64(t.Zxid), int64(need))
	}
	return r.mismatch
}

// replay applies transactions to the tree of a snapshot, and compares the digests.
//
// Only the last digest decides. It covers the whole tree, and earlier ones can differ although nothing
// is damaged: see Txn.Digest. Also, a snapshot can be fuzzy beyond snapshot.end, because deletions and
// ACL changes do not always leave a zxid in it.
type replay struct {
	loaded    *Loaded
	snapshot  *snapshot
	mismatch  error // the first one since the last match
	transient int   // the number of mismatches that a match followed
}

// apply applies a transaction from the log at path.
func (r *replay) apply(path string, x *Txn) error {
	t := r.loaded.Tree
	if x.Zxid <= t.Zxid { // in the snapshot, or logged again while synchronizing with a leader
		return nil
	}
	startsEpoch := x.Zxid>>32 > t.Zxid>>32 && uint32(x.Zxid) == 1
	if x.Zxid != t.Zxid+1 && !startsEpoch {
		return fmt.Errorf("the transactions between zxids %#x and %#x are missing", int64(t.Zxid), int64(x.Zxid))
	}

	t.Apply(x)
	r.loaded.Transactions++
	if changesZnodes := len(x.changes) > 0 || x.Type == TxnCloseSession; changesZnodes {
		r.loaded.DigestVerified = false
	}

	if x.HasDigest {
		r.verify(path, x.Digest)
	}
	if x.Zxid == r.snapshot.digestZxid {
		r.verify(r.loaded.Snapshot, r.snapshot.digest)
	}
	return nil
}

// verify compares the tree with a digest from the file at path.
func (r *replay) verify(path string, digest uint64) {
	t := r.loaded.Tree
	matches := t.MatchesDigest(digest)
	r.loaded.DigestVerified = matches

	fuzzy := t.Zxid < r.snapshot.end
	switch {
	case matches && r.mismatch != nil:
		r.mismatch = nil
		r.transient++
	case !matches && r.mismatch == nil && !fuzzy:
		r.mismatch = fmt.Errorf("digest mismatch from zxid %#x on: %s has %#x, but the tree has %#x; if ZooKeeper was "+
			"stopped during writes, start it, connect a client and stop it while it is idle",
			int64(t.Zxid), path, digest, t.Digest())
	}
}

// checkBackup verifies a snapshot that has no logs to repair it if it is fuzzy.
func (l *Loaded) checkBackup(snap *snapshot) error {
	l.Tree.Zxid = max(l.Tree.Zxid, snap.end)
	l.warn("%s was read without logs, so later writes are missing", l.Snapshot)
	if snap.digestZxid == 0 {
		l.warn("%s has no digest; it can be inconsistent if it was taken during writes", l.Snapshot)
		return nil
	}
	l.DigestVerified = l.Tree.MatchesDigest(snap.digest)
	if !l.DigestVerified {
		return fmt.Errorf("digest mismatch at zxid %#x: %s has %#x, but the tree has %#x; a snapshot that was taken "+
			"during writes needs its logs", int64(snap.digestZxid), l.Snapshot, snap.digest, l.Tree.Digest())
	}
	return nil
}
