package zkmigrate

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/zookeeper"
	"github.com/stavedb/stave/internal/zookeeper/cutover"
	"github.com/stavedb/stave/internal/zookeeper/zkdata"
)

// replica is a ZooKeeper tree in memory, together with what Stave lacks of it. It writes rows, not transactions,
// so it can continue from whatever an earlier command has left in Stave.
type replica struct {
	stave *Stave
	Log   func(format string, args ...any)
	// warnings are those of the latest check.
	warnings []string
	// loadedDigest is the digest of Stave's copy at the time of load.
	loadedDigest uint64

	mu     sync.Mutex // protects the fields below
	tree   *zkdata.Tree
	record cutover.Record
	// epoch is the zxid at which the leader's epoch starts. Clients can have seen it before any transaction.
	epoch znode.Zxid
	// These sets have every znode and session that may differ in Stave.
	dirtyZnodes   map[string]struct{}
	dirtySessions map[int64]struct{}

	// writing serializes the steps, and protects the fields below. It is not a mutex, because a step waits for Stave.
	writing *semaphore.Weighted
	token   uint64
	failed  error
	stored  string // the record in Stave
	// claimed is the half of the token that identifies this command. It is 0 until claim, and then constant.
	claimed uint32
}

func newReplica(to *Stave, log func(string, ...any)) *replica {
	return &replica{
		stave: to, Log: log, tree: zkdata.NewTree(), dirtyZnodes: map[string]struct{}{}, dirtySessions: map[int64]struct{}{},
		writing: semaphore.NewWeighted(1),
	}
}

func (r *replica) withLock(f func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	f()
}

func (r *replica) zxid() (zxid znode.Zxid) {
	r.withLock(func() { zxid = r.tree.Zxid })
	return zxid
}

// digest returns the digest of the imported part of the tree. The caller must hold mu, unless it is alone.
func (r *replica) digest() uint64 {
	if n := r.tree.Node("/zookeeper"); n != nil {
		return r.tree.Digest() - n.Digest("/zookeeper")
	}
	return r.tree.Digest()
}

func (r *replica) currentRecord() (record cutover.Record) {
	r.withLock(func() { record = r.record })
	return record
}

func (r *replica) phase() cutover.Phase { return r.currentRecord().Phase }

// hasStoppedCopy is as in cutover.Situation.
func (r *replica) hasStoppedCopy() bool {
	digest := r.currentRecord().StoppedDigest
	return digest != 0 && digest == r.loadedDigest
}

// load adopts the record and the token that an earlier command has left.
func (r *replica) load(ctx context.Context) (*pb.GetZnodeImportResponse, error) {
	im, err := r.stave.readImportState(ctx)
	if err != nil {
		return nil, err
	}
	r.loadedDigest = im.GetDigest()
	r.token = im.GetToken()
	r.stored = im.GetSource()
	r.record = cutover.Decode(r.stored)

	// The record lags behind the import after a restore, or if the importer has another format.
	recorded := r.record.Phase
	switch im.GetPhase() {
	case pb.ImportPhase_IMPORT_PHASE_MIRRORING:
		if recorded == cutover.PhaseStopped {
			r.record.Phase = r.record.StoppingPhase()
		}
		r.record.Phase = cmp.Or(r.record.Phase, cutover.PhaseMirroring)
	case pb.ImportPhase_IMPORT_PHASE_STOPPED:
		if len(r.record.From) == 0 { // an import of files or a copy has no source to wait for
			r.record.Phase = cutover.PhaseMirroring
		}
	case pb.ImportPhase_IMPORT_PHASE_REVOCABLE, pb.ImportPhase_IMPORT_PHASE_FINISHED:
		r.record.Phase = cmp.Or(recorded, cutover.PhaseServing)
	default:
	}
	return im, nil
}

// replace switches to another tree, and marks its differences from the current one.
func (r *replica) replace(t *zkdata.Tree) {
	r.mu.Lock()
	defer r.mu.Unlock()

	t.OnZnode = func(path string) { r.dirtyZnodes[path] = struct{}{} }
	t.OnSession = func(id int64) { r.dirtySessions[id] = struct{}{} }
	markDifferences := func(tree, other *zkdata.Tree) {
		for path, n := range tree.Nodes() {
			if !sameNode(n, other.Node(path)) {
				t.OnZnode(path)
			}
		}
		for id := range tree.Sessions() {
			t.OnSession(id)
		}
	}

	markDifferences(t, r.tree)
	markDifferences(r.tree, t)
	r.tree = t
}

func sameNode(a, b *zkdata.Node) bool {
	if a == nil || b == nil {
		return false
	}

	sameData := bytes.Equal(a.Data, b.Data) && (a.Data == nil) == (b.Data == nil)
	return sameData && sameStat(a, b) && slices.Equal(a.ACL, b.ACL)
}

func sameStat(a, b *zkdata.Node) bool {
	sameZxids := a.Czxid == b.Czxid && a.Mzxid == b.Mzxid && a.Pzxid == b.Pzxid
	sameTimes := a.CreateTime == b.CreateTime && a.UpdateTime == b.UpdateTime
	sameCounters := a.Version == b.Version && a.ACLVersion == b.ACLVersion && a.Sequence == b.Sequence
	return sameZxids && sameTimes && sameCounters && a.Owner == b.Owner
}

func importedNode(t *zkdata.Tree, path string, n *zkdata.Node) syscmd.ImportedZnode {
	session, container, ttl := t.Mode(n)
	return syscmd.ImportedZnode{
		Path: path, Data: n.Data, NullData: n.Data == nil, ACL: n.ACL, Czxid: n.Czxid, Mzxid: n.Mzxid, Pzxid: n.Pzxid,
		CreateTime: catalog.Millis(n.CreateTime), UpdateTime: catalog.Millis(n.UpdateTime), Version: n.Version,
		ACLVersion: n.ACLVersion, Sequence: n.Sequence, Container: container, TTL: catalog.Millis(ttl),
		Owner: catalog.ClientID(session),
	}
}

func (s *Stave) readImportState(ctx context.Context) (*pb.GetZnodeImportResponse, error) {
	st, err := pb.NewZnodesClient(s.Client).GetZnodeImport(ctx, &pb.GetZnodeImportRequest{})
	return st, withoutCode(err)
}

// retry calls f until it succeeds, or fails for another reason than Stave being unavailable.
func (r *replica) retry(ctx context.Context, f func() error) error {
	start := time.Now()
	for {
		err := f()
		if !isTransient(err) {
			return withoutCode(err)
		}
		if stopped := platform.Sleep(ctx, backoff(start)); stopped != nil {
			return stopped
		}
		r.Log("waiting for Stave: %s", err)
	}
}

// claim starts the import, or takes it over. It is idempotent.
func (r *replica) claim(ctx context.Context) error {
	if r.claimed != 0 {
		return nil
	}
	// The first check leaves a running cut-over alone. The second is decisive, because the record can no longer change.
	return runSteps(ctx, r.checkPhaseKnown, r.takeToken, r.checkPhaseKnown)
}

// checkPhaseKnown fails if another command has advanced a cut-over since load. This command would overwrite the
// record, without which a fenced ensemble can be neither cut over nor returned to service.
func (r *replica) checkPhaseKnown(ctx context.Context) error {
	return r.retry(ctx, func() error {
		im, err := r.stave.readImportState(ctx)
		if err != nil {
			return err
		}

		now := cutover.Decode(im.GetSource()).Phase
		isCutOver := now.IsInterrupted() || now.IsFinished()
		if isCutOver && now != cutover.Decode(r.stored).Phase {
			return rejectf(catalog.ErrVersionConflict, "another command has advanced a cut-over in the meantime; if it has "+
				"failed, run 'stave zookeeper migrate' with --cut-over or --abort")
		}
		return nil
	})
}

func (r *replica) takeToken(ctx context.Context) error {
	if err := r.writing.Acquire(ctx, 1); err != nil {
		return err
	}
	defer r.writing.Release(1)

	return r.retry(ctx, func() error {
		r.claimed = rand.Uint32() | 1
		r.token = uint64(r.claimed) << 32
		_, err := r.stave.Client.Do(ctx, syscmd.MirrorZnodes{Step: znode.StepClaim, Token: r.token})
		return err
	})
}

var errTakenOver = rejectf(catalog.ErrVersionConflict, "the import has ended, or another command has taken it over")

// checkClaim fails if another command has claimed the import.
func (r *replica) checkClaim(ctx context.Context) error {
	return r.retry(ctx, func() error {
		st, err := r.stave.readImportState(ctx)
		if err != nil {
			return err
		}
		if uint32(st.GetToken()>>32) != r.claimed {
			return errTakenOver
		}
		return nil
	})
}

// executeStep executes a step exactly once, however long Stave is unavailable. The caller must hold writing.
func (r *replica) executeStep(ctx context.Context, c syscmd.MirrorZnodes) error {
	c.Token = r.token
	err := r.retry(ctx, func() error {
		_, err := r.stave.Client.Do(ctx, c)
		if !errors.Is(err, catalog.ErrVersionConflict) {
			return err
		}

		// An earlier attempt may have used the token.
		st, err := r.stave.readImportState(ctx)
		if err != nil {
			return err
		}
		if !wasApplied(c, st) {
			return errTakenOver
		}
		return nil
	})
	if err != nil {
		return err
	}

	r.token++
	r.stored = cmp.Or(c.Source, r.stored)
	return nil
}

// wasApplied reports whether the state of the import is the result of c.
func wasApplied(c syscmd.MirrorZnodes, st *pb.GetZnodeImportResponse) bool {
	if c.Step == znode.StepAbort {
		return st.GetPhase() == pb.ImportPhase_IMPORT_PHASE_UNSPECIFIED
	}
	// A command that has not claimed the import shares the token with the one that has.
	hasSameRecord := c.Source == "" || st.GetSource() == c.Source
	return st.GetToken() == c.Token+1 && hasSameRecord
}

// compare reads what Stave has, and marks exactly the differences. It must follow claim, and precede flush.
func (r *replica) compare(ctx context.Context) error {
	return r.retry(ctx, func() error {
		err := r.stave.listZnodes(ctx, func(chunk []*pb.Znode) {
			r.mu.Lock()
			defer r.mu.Unlock()
			for _, z := range chunk {
				if sameNode(nodeFromProto(z), r.tree.Node(z.GetPath())) {
					delete(r.dirtyZnodes, z.GetPath())
				} else {
					r.dirtyZnodes[z.GetPath()] = struct{}{}
				}
			}
		})
		if err != nil {
			return err
		}

		sessions, err := r.stave.listSessions(ctx)
		r.withLock(func() {
			r.dirtyZnodes["/"] = struct{}{}
			for id := range sessions {
				r.dirtySessions[int64(id)] = struct{}{}
			}
		})
		return err
	})
}

// takeChanges returns everything that Stave lacks as one step of any size, and assumes that it will be written.
// The zxid is that of the last transaction.
func (r *replica) takeChanges() (c syscmd.MirrorZnodes, zxid znode.Zxid) {
	r.withLock(func() {
		zxid = r.tree.Zxid
		c.Step = znode.StepWrite
		c.Zxid = max(r.tree.Zxid, r.epoch)
		c.Digest = r.digest()
		if record := r.record.Encode(); record != r.stored {
			c.Source = record
		}

		for _, id := range slices.Sorted(maps.Keys(r.dirtySessions)) {
			timeout, open := r.tree.Session(id)
			if !open {
				c.Closed = append(c.Closed, catalog.ClientID(id))
				continue
			}
			hash := sha256.Sum256(zkdata.Password(id))
			c.Sessions = append(c.Sessions, znode.ImportedSession{
				ID: uint64(id), TTL: int64(zookeeper.SessionTTL(time.Duration(timeout) * time.Millisecond)), PasswordHash: hash[:],
			})
		}

		for path := range r.dirtyZnodes {
			if znode.IsZooKeeperPath(path) {
				continue
			}
			switch n := r.tree.Node(path); {
			case n != nil:
				c.Znodes = append(c.Znodes, importedNode(r.tree, path, n))
			case znode.ValidPath(path):
				c.Deletes = append(c.Deletes, path)
			}
		}

		r.dirtyZnodes = map[string]struct{}{}
		r.dirtySessions = map[int64]struct{}{}
	})

	// A parent sorts before its children.
	slices.SortFunc(c.Znodes, func(a, b syscmd.ImportedZnode) int { return strings.Compare(a.Path, b.Path) })
	slices.SortFunc(c.Deletes, func(a, b string) int { return strings.Compare(b, a) })
	return c, zxid
}

// flush writes what Stave lacks, unless the source counts as stopped. After an error, every later flush fails.
func (r *replica) flush(ctx context.Context) error {
	if err := r.writing.Acquire(ctx, 1); err != nil {
		return err
	}
	defer r.writing.Release(1)

	if phase := r.phase(); phase == cutover.PhaseStopped || phase.IsFinished() {
		return nil
	}
	if r.failed == nil {
		changes, _ := r.takeChanges()
		r.failed = r.writeChanges(ctx, changes)
	}
	return r.failed
}

// flushAndStop writes what Stave lacks, and records cutover.PhaseStopped, which Stave only accepts if its znodes have the
// tree's digest. It returns the zxid of the last transaction that Stave has.
func (r *replica) flushAndStop(ctx context.Context) (znode.Zxid, error) {
	if err := r.writing.Acquire(ctx, 1); err != nil {
		return 0, err
	}
	defer r.writing.Release(1)

	if r.failed != nil {
		return 0, r.failed
	}

	changes, zxid := r.takeChanges()
	r.failed = r.writeChanges(ctx, changes)
	if r.failed != nil {
		return 0, r.failed
	}
	r.withLock(func() { r.record.StoppedDigest = changes.Digest })
	return zxid, r.advanceLocked(ctx, syscmd.MirrorZnodes{Step: znode.StepStop, Digest: changes.Digest},
		cutover.PhaseStopped)
}

// advance records a phase, atomically with a step that changes no rows.
func (r *replica) advance(ctx context.Context, step znode.ImportStep, phase cutover.Phase) error {
	if err := r.writing.Acquire(ctx, 1); err != nil {
		return err
	}
	defer r.writing.Release(1)

	return r.advanceLocked(ctx, syscmd.MirrorZnodes{Step: step}, phase)
}

func (r *replica) advanceLocked(ctx context.Context, c syscmd.MirrorZnodes, phase cutover.Phase) error {
	r.withLock(func() {
		next := r.record
		next.Phase = phase
		c.Source = next.Encode()
		c.Zxid = max(r.tree.Zxid, r.epoch)
	})
	if err := r.executeStep(ctx, c); err != nil {
		return err
	}
	r.withLock(func() { r.record.Phase = phase })
	return nil
}

// recordStopping records the intent to take ZooKeeper out of service. Without the record, no later command would restore
// a fenced ensemble's quorum.
func (r *replica) recordStopping(ctx context.Context) error {
	var phase cutover.Phase
	r.withLock(func() { phase = r.record.StoppingPhase() })
	return r.advance(ctx, znode.StepWrite, phase)
}

func (r *replica) writeChanges(ctx context.Context, all syscmd.MirrorZnodes) error {
	total := countItems(all)
	reported := time.Now()
	rest := all
	limit := syscmd.MaxImportZnodes
	for countItems(rest) > 0 || rest.Source != "" {
		batch, later := cut(rest, limit)
		switch err := r.executeStep(ctx, batch); {
		case errors.Is(err, catalog.ErrTooLarge) && countItems(batch) > 1: // only Stave knows the size of the old data
			limit = countItems(batch) / 2
			continue
		case err != nil:
			return fmt.Errorf("write to Stave: %w", err)
		}

		rest = later
		limit = min(2*limit, syscmd.MaxImportZnodes)
		if time.Since(reported) > reportInterval {
			r.Log("written %d of %d changes", total-countItems(rest), total)
			reported = time.Now()
		}
	}
	return nil
}

func countItems(c syscmd.MirrorZnodes) int {
	return len(c.Sessions) + len(c.Deletes) + len(c.Znodes) + len(c.Closed)
}

const (
	// batchBytes limits the estimated size of a step. A part of a znode's data of this size still fits in a log entry,
	// even with the longest path and the largest ACL.
	batchBytes = 512 << 10
	// rowBytes is an upper bound on the encoded size of a row's fixed-size fields.
	rowBytes = 128
	// aclEntryBytes is the same bound for an ACL entry.
	aclEntryBytes = 32
)

// rowSize is an upper bound on the encoded size of a row's other fields.
func rowSize(row syscmd.ImportedZnode) int {
	size := len(row.Path) + len(row.Data)
	for _, entry := range row.ACL {
		size += aclEntryBytes + len(entry.Identity.ID)
	}
	return size
}

// cut splits off a step that has at most limit items and fits in a log entry.
func cut(c syscmd.MirrorZnodes, limit int) (first, rest syscmd.MirrorZnodes) {
	first = syscmd.MirrorZnodes{Step: c.Step, Zxid: c.Zxid, Source: c.Source}
	rest = c
	rest.Source = ""
	budget := batchBudget{maxItems: limit}

	first.Sessions, rest.Sessions = takeFitting(&budget, rest.Sessions, func(znode.ImportedSession) int { return 0 })
	first.Deletes, rest.Deletes = takeFitting(&budget, rest.Deletes, func(path string) int { return len(path) })

	oversized := len(rest.Znodes) > 0 && len(rest.Znodes[0].Data) > batchBytes
	if oversized && budget.items == 0 {
		part := rest.Znodes[0]
		part.Data = part.Data[:batchBytes]
		first.Znodes = []syscmd.ImportedZnode{part}

		rest.Znodes[0].Data = rest.Znodes[0].Data[batchBytes:]
		rest.Znodes[0].Offset += batchBytes
		return first, rest
	}

	first.Znodes, rest.Znodes = takeFitting(&budget, rest.Znodes, rowSize)
	first.Closed, rest.Closed = takeFitting(&budget, rest.Closed, func(catalog.ClientID) int { return 0 })
	return first, rest
}

// batchBudget counts what a step contains.
type batchBudget struct {
	maxItems int
	items    int
	// bytes includes an item that did not fit, so that no later item can overtake it.
	bytes int
}

// takeFitting splits off the items that fit in the budget. The first item of a step always fits.
func takeFitting[T any](budget *batchBudget, list []T, size func(T) int) (taken, rest []T) {
	for _, item := range list {
		budget.bytes += rowBytes + size(item)
		tooLarge := budget.bytes > batchBytes && budget.items > 0
		if tooLarge || budget.items == budget.maxItems {
			break
		}
		budget.items++
		taken = append(taken, item)
	}
	return taken, list[len(taken):]
}
