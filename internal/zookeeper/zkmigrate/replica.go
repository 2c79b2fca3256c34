package zkmigrate

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/zookeeper"
	"github.com/stavedb/stave/internal/zookeeper/zkdata"
)

// sourceRecord is what Stave stores about the source, so that a later command can continue when ZooKeeper no
// longer serves clients.
type sourceRecord struct {
	From []string `json:"from,omitempty"`
	// Config is ZooKeeper's configuration as received from Host.
	Config string `json:"config,omitempty"`
	Host   string `json:"host,omitempty"`
	// Manual is the reason why the operator must stop ZooKeeper. It is empty if a reconfiguration can.
	Manual string `json:"manual,omitempty"`
	// Fenced is set before the reconfiguration is requested.
	Fenced bool `json:"fenced,omitempty"`
}

// replica is a ZooKeeper tree in memory, together with what Stave lacks of it. It writes rows, not transactions,
// so it can continue from whatever an earlier command has left in Stave.
type replica struct {
	stave *Stave
	Log   func(format string, args ...any)

	mu     sync.Mutex // guards the fields below
	tree   *zkdata.Tree
	source sourceRecord
	// epoch is the zxid at which the leader's epoch starts. Clients can have seen it before any transaction.
	epoch znode.Zxid
	// These sets have every znode and session that may differ in Stave.
	dirtyZnodes   map[string]struct{}
	dirtySessions map[int64]struct{}

	writeMu sync.Mutex // serializes the steps, and guards the fields below
	token   uint64
	failed  error
	stored  string // the sourceRecord in Stave
	// claimed is the half of the token that identifies this command. It does not change after claim.
	claimed uint32
}

func newReplica(to *Stave, log func(string, ...any)) *replica {
	return &replica{
		stave: to, Log: log, tree: zkdata.NewTree(), dirtyZnodes: map[string]struct{}{}, dirtySessions: map[int64]struct{}{},
	}
}

func (r *replica) locked(f func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	f()
}

func (r *replica) zxid() (zxid znode.Zxid) {
	r.locked(func() { zxid = r.tree.Zxid })
	return zxid
}

// digest returns the digest of the imported part of the tree. The caller must hold mu, unless it is alone.
func (r *replica) digest() uint64 {
	if n := r.tree.Node("/zookeeper"); n != nil {
		return r.tree.Digest() - n.Digest("/zookeeper")
	}
	return r.tree.Digest()
}

// readSource adopts the record that an earlier command has stored. Anything else counts as no record.
func (r *replica) readSource(im *pb.GetZnodeImportResponse) {
	if json.Unmarshal([]byte(im.GetSource()), &r.source) != nil {
		r.source = sourceRecord{}
	}
}

// replace switches to another tree, and marks its differences from the current one.
func (r *replica) replace(t *zkdata.Tree) {
	r.mu.Lock()
	defer r.mu.Unlock()

	t.OnZnode = func(path string) { r.dirtyZnodes[path] = struct{}{} }
	t.OnSession = func(id int64) { r.dirtySessions[id] = struct{}{} }
	for _, pair := range [][2]*zkdata.Tree{{t, r.tree}, {r.tree, t}} {
		for path, n := range pair[0].Nodes() {
			if !sameNode(n, pair[1].Node(path)) {
				t.OnZnode(path)
			}
		}
		for id := range pair[0].Sessions() {
			t.OnSession(id)
		}
	}
	r.tree = t
}

func sameNode(a, b *zkdata.Node) bool {
	return a != nil && b != nil && bytes.Equal(a.Data, b.Data) && (a.Data == nil) == (b.Data == nil) &&
		slices.Equal(a.ACL, b.ACL) && a.Czxid == b.Czxid && a.Mzxid == b.Mzxid && a.Pzxid == b.Pzxid &&
		a.CreateTime == b.CreateTime && a.UpdateTime == b.UpdateTime && a.Version == b.Version &&
		a.ACLVersion == b.ACLVersion && a.Sequence == b.Sequence && a.Owner == b.Owner
}

func nodeFromProto(p *pb.Znode) *zkdata.Node {
	z := znodeFromProto(p)
	return &zkdata.Node{
		Data: z.data, ACL: z.acl, Czxid: z.stat.Czxid, Mzxid: z.stat.Mzxid, Pzxid: z.stat.Pzxid,
		CreateTime: z.stat.CreateTime, UpdateTime: z.stat.UpdateTime, Version: z.stat.Version,
		ACLVersion: z.stat.ACLVersion, Sequence: z.sequence(),
		Owner: znode.StoredOwner(int64(z.stat.Owner), p.GetMode() == pb.ZnodeMode_ZNODE_MODE_CONTAINER, p.GetTtlMs()),
	}
}

func importedNode(t *zkdata.Tree, path string, n *zkdata.Node) catalog.ImportedZnode {
	session, container, ttl := t.Mode(n)
	return catalog.ImportedZnode{
		Path: path, Data: n.Data, NullData: n.Data == nil, ACL: n.ACL, Czxid: n.Czxid, Mzxid: n.Mzxid, Pzxid: n.Pzxid,
		CreateTime: catalog.Millis(n.CreateTime), UpdateTime: catalog.Millis(n.UpdateTime), Version: n.Version,
		ACLVersion: n.ACLVersion, Sequence: n.Sequence, Container: container, TTL: catalog.Millis(ttl),
		Owner: catalog.ClientID(session),
	}
}

func (s *Stave) importState(ctx context.Context) (*pb.GetZnodeImportResponse, error) {
	st, err := pb.NewZnodesClient(s.Client).GetZnodeImport(ctx, &pb.GetZnodeImportRequest{})
	return st, withoutCode(err)
}

// retry calls f until it succeeds, or fails for another reason than Stave being unavailable.
func (r *replica) retry(ctx context.Context, f func() error) error {
	for {
		err := f()
		if !slices.ContainsFunc([]error{
			catalog.ErrUnavailable, catalog.ErrOutcomeUnknown, catalog.ErrNotLeader, catalog.ErrBusy, catalog.ErrClientExpired,
			context.DeadlineExceeded,
		}, func(transient error) bool { return errors.Is(err, transient) }) {
			return withoutCode(err)
		}
		if stopped := sleep(ctx, retryInterval); stopped != nil {
			return stopped
		}
		r.Log("waiting for Stave: %s", err)
	}
}

// claim starts the import, or takes it over.
func (r *replica) claim(ctx context.Context) error {
	// The first check leaves a running cut-over alone. The second is decisive, because the record can no longer change.
	return sequence(ctx, r.checkFenceKnown, r.takeToken, r.checkFenceKnown)
}

// checkFenceKnown fails if another command has recorded a fence since readSource. This command would overwrite the
// record, without which a fenced ensemble can be neither cut over nor returned to service.
func (r *replica) checkFenceKnown(ctx context.Context) error {
	return r.retry(ctx, func() error {
		im, err := r.stave.importState(ctx)
		var now replica
		now.readSource(im)
		r.mu.Lock()
		defer r.mu.Unlock()
		if now.source.Fenced && !r.source.Fenced && im.GetPhase() != pb.ImportPhase_IMPORT_PHASE_FINISHED {
			return rejectf(catalog.ErrVersionConflict, "another command has started a cut-over in the meantime; if it has "+
				"failed, run 'stave zookeeper migrate' with --cut-over or --abort")
		}
		return err
	})
}

func (r *replica) takeToken(ctx context.Context) error {
	r.writeMu.Lock()
	defer r.writeMu.Unlock()
	return r.retry(ctx, func() error {
		r.claimed = rand.Uint32() | 1
		r.token = uint64(r.claimed) << 32
		_, err := r.stave.Client.Do(ctx, catalog.MirrorZnodes{Step: znode.StepClaim, Token: r.token})
		return err
	})
}

var errTakenOver = rejectf(catalog.ErrVersionConflict, "the import has ended, or another command has taken it over")

// checkClaim fails if another command has claimed the import.
func (r *replica) checkClaim(ctx context.Context) error {
	return r.retry(ctx, func() error {
		st, err := r.stave.importState(ctx)
		if err == nil && uint32(st.GetToken()>>32) != r.claimed {
			return errTakenOver
		}
		return err
	})
}

// step executes a step exactly once, however long Stave is unavailable. The caller must hold writeMu.
func (r *replica) step(ctx context.Context, c catalog.MirrorZnodes) error {
	c.Token = r.token
	err := r.retry(ctx, func() error {
		_, err := r.stave.Client.Do(ctx, c)
		if !errors.Is(err, catalog.ErrVersionConflict) {
			return err
		}

		// An earlier attempt may have used the token.
		st, err := r.stave.importState(ctx)
		done := st.GetToken() == c.Token+1
		switch c.Step {
		case znode.StepAbort:
			done = st.GetPhase() == pb.ImportPhase_IMPORT_PHASE_UNSPECIFIED
		case znode.StepFinish: // a command that only finishes shares the token with the command that claimed it
			done = done && st.GetPhase() == pb.ImportPhase_IMPORT_PHASE_FINISHED
		default:
		}

		if err == nil && !done {
			return errTakenOver
		}
		return err
	})
	if err == nil {
		r.token++
	}
	return err
}

// compare reads what Stave has, and marks exactly the differences. It must follow claim, and precede flush.
func (r *replica) compare(ctx context.Context) error {
	return r.retry(ctx, func() error {
		list, err := pb.NewZnodesClient(
			r.stave.Client,
		).ListZnodes(
			ctx,
			&pb.ListZnodesRequest{Recursive: true, WithData: true},
		)
		for err == nil {
			var chunk *pb.ListZnodesResponse
			chunk, err = list.Recv()
			r.locked(func() {
				for _, z := range chunk.GetZnodes() {
					r.dirtyZnodes[z.GetPath()] = struct{}{}
					if sameNode(nodeFromProto(z), r.tree.Node(z.GetPath())) {
						delete(r.dirtyZnodes, z.GetPath())
					}
				}
			})
		}

		if !errors.Is(err, io.EOF) {
			return err
		}

		pages, err := client.Collect[pb.ListSessionsResponse](ctx, r.stave.Client, pb.KV_ListSessions_FullMethodName,
			&pb.ListSessionsRequest{All: true})
		r.locked(func() {
			r.dirtyZnodes["/"] = struct{}{}
			for _, page := range pages {
				for _, s := range page.GetSessions() {
					if s.GetZookeeper() != nil {
						r.dirtySessions[int64(s.GetSessionId())] = struct{}{}
					}
				}
			}
		})
		return err
	})
}

// changes returns everything that Stave lacks as one step of any size, and assumes that it will be written.
func (r *replica) changes() (c catalog.MirrorZnodes) {
	r.locked(func() {
		c.Step, c.Zxid, c.Digest = znode.StepWrite, max(r.tree.Zxid, r.epoch), r.digest()
		if source, _ := json.Marshal(r.source); string(source) != r.stored { // it only has strings
			c.Source = string(source)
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
			switch n := r.tree.Node(path); {
			case znode.IsZooKeeperPath(path):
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
	slices.SortFunc(c.Znodes, func(a, b catalog.ImportedZnode) int { return strings.Compare(a.Path, b.Path) })
	slices.SortFunc(c.Deletes, func(a, b string) int { return strings.Compare(b, a) })
	return c
}

// flush writes what Stave lacks. If stop is true, it then records that the source has stopped, which Stave only
// accepts if its znodes have the tree's digest. After an error, every later flush fails.
func (r *replica) flush(ctx context.Context, stop bool) error {
	r.writeMu.Lock()
	defer r.writeMu.Unlock()
	if r.failed == nil {
		r.failed = r.writeChanges(ctx, stop)
	}
	return r.failed
}

func (r *replica) writeChanges(ctx context.Context, stop bool) error {
	all := r.changes()
	r.stored = cmp.Or(all.Source, r.stored)
	total := items(all)
	reported := time.Now()
	for rest, limit := all, catalog.MaxImportZnodes; items(rest) > 0 || rest.Source != ""; {
		batch, later := cut(rest, limit)
		switch err := r.step(ctx, batch); {
		case errors.Is(err, catalog.ErrTooLarge) && items(batch) > 1: // only Stave knows the size of the old data
			limit = items(batch) / 2
			continue
		case err != nil:
			return fmt.Errorf("write to Stave: %w", err)
		}

		rest = later
		limit = min(2*limit, catalog.MaxImportZnodes)
		if time.Since(reported) > reportInterval {
			r.Log("written %d of %d changes", total-items(rest), total)
			reported = time.Now()
		}
	}

	if !stop {
		return nil
	}
	return r.step(ctx, catalog.MirrorZnodes{Step: znode.StepStop, Zxid: all.Zxid, Digest: all.Digest})
}

func (r *replica) flushAll(ctx context.Context) error     { return r.flush(ctx, false) }
func (r *replica) flushAndStop(ctx context.Context) error { return r.flush(ctx, true) }
func (r *replica) finish(ctx context.Context) error       { return r.end(ctx, znode.StepFinish) }

func items(c catalog.MirrorZnodes) int {
	return len(c.Sessions) + len(c.Deletes) + len(c.Znodes) + len(c.Closed)
}

// cut splits off a step that has at most limit items and fits in a log entry.
func cut(c catalog.MirrorZnodes, limit int) (first, rest catalog.MirrorZnodes) {
	first = catalog.MirrorZnodes{Step: c.Step, Zxid: c.Zxid, Source: c.Source}
	rest = c
	rest.Source = ""
	room := batchBytes
	fits := func(size int) bool {
		room -= rowBytes + size
		if items(first) == limit || room < 0 && items(first) > 0 {
			room = -1 // nothing may overtake this item
			return false
		}
		return true
	}

	for ; len(rest.Sessions) > 0 && fits(0); rest.Sessions = rest.Sessions[1:] {
		first.Sessions = append(first.Sessions, rest.Sessions[0])
	}

	for ; len(rest.Deletes) > 0 && fits(len(rest.Deletes[0])); rest.Deletes = rest.Deletes[1:] {
		first.Deletes = append(first.Deletes, rest.Deletes[0])
	}

	if items(first) == 0 && len(rest.Znodes) > 0 && len(rest.Znodes[0].Data) > batchBytes {
		first.Znodes, rest.Znodes = nextBatch(rest.Znodes) // one part of the data
		return first, rest
	}

	for ; len(rest.Znodes) > 0 && fits(rowSize(rest.Znodes[0])); rest.Znodes = rest.Znodes[1:] {
		first.Znodes = append(first.Znodes, rest.Znodes[0])
	}

	for ; len(rest.Closed) > 0 && fits(0); rest.Closed = rest.Closed[1:] {
		first.Closed = append(first.Closed, rest.Closed[0])
	}
	return first, rest
}

// end executes StepFinish or StepAbort.
func (r *replica) end(ctx context.Context, step znode.ImportStep) error {
	r.writeMu.Lock()
	defer r.writeMu.Unlock()
	return r.step(ctx, catalog.MirrorZnodes{Step: step})
}
