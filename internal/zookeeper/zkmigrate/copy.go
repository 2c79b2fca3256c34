package zkmigrate

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/znode"
)

// Options are the parameters of a copy.
type Options struct {
	// Root is the path of the subtree to copy. The subtree has the same path in the target. Any
	// ancestors of Root that are missing from the target are copied too.
	Root string
	// Settle is how long the source must stay unchanged before anything is written.
	Settle time.Duration
	// MaxReplay is the highest value to which the copy raises a version or sequence counter in a
	// ZooKeeper target. Each increment costs one write.
	MaxReplay int32
	// AllowUnusableACLs copies ACL entries that no client can satisfy on the target, and lists them in
	// the report. By default, such an entry fails the copy before anything is written.
	AllowUnusableACLs bool
	// Progress is called with the number of znodes that the current step has processed. The total
	// grows while a tree is being read. Calls are never concurrent. Progress must not be nil.
	Progress func(step string, done, total int)
}

// Report describes a copy that was completed and verified.
type Report struct {
	// Znodes is the number of znodes in the subtree, and Bytes is the total size of their data.
	Znodes int   `json:"znodes"`
	Bytes  int64 `json:"bytes,string"`
	// Written is the number of znodes that this run created or updated in the target.
	Written      int    `json:"written"`
	NotPreserved []Loss `json:"not_preserved"`
}

// Loss describes something that the copy could not preserve exactly.
type Loss struct {
	Message string `json:"message"`
	// Znodes lists the paths of the affected znodes. It is empty if the loss applies to the copy as
	// a whole.
	Znodes []string `json:"znodes"`
}

// lose adds a Loss with the given message to the report. It does nothing if the list of znodes is
// empty.
func (r *Report) lose(message string, znodes []string) {
	if len(znodes) > 0 {
		r.NotPreserved = append(r.NotPreserved, Loss{message, znodes})
	}
}

// store is the source or the target of a copy.
type store interface {
	// read returns the subtree at root. The result is empty if root does not exist. If the content
	// argument is false, the result may omit data and ACLs.
	read(ctx context.Context, root string, content bool, p *progress) (*tree, error)
	// get returns one znode, or nil if it does not exist. If the content argument is false, the
	// result may omit the data and ACL.
	get(ctx context.Context, path string, content bool) (*record, error)
}

// target is a writable store.
type target interface {
	store
	// identityChecker returns a function that finds out whether a client of the target can have an identity.
	identityChecker(ctx context.Context) (func(znode.Identity) (verdict, error), error)
	// prepare checks that the whole source can be written to the target. It does not modify the
	// target.
	prepare(ctx context.Context, j *job) error
	// resumable checks whether an existing target znode (have) could be a partial copy of a source
	// znode (want). If so, it returns "". Otherwise, it returns the name of the first conflicting
	// property.
	resumable(want, have *record) string
	// write writes everything that is missing from the target, and returns the number of znodes
	// that it changed.
	write(ctx context.Context, j *job) (int, error)
	// difference compares a copied znode (have) with its source znode (want). It returns the name
	// of the first property that differs, or "" if the copy is complete.
	difference(j *job, want, have *record) string
	// losses adds a Loss to r for each property that the verified copy did not preserve.
	losses(j *job, copied *tree, r *Report)
}

// job is the state of one copy.
type job struct {
	Options
	// The source field is the subtree to copy. The existing field is the subtree that the target
	// already has at the same path. Both are read before anything is written.
	source, existing *tree
	// ancestors lists the ancestors of Root that are missing from the target, parents first.
	ancestors []*record
	// zxid is the highest zxid in the source subtree and its ancestors.
	zxid znode.Zxid
}

func (j *job) step(name string, total int) *progress {
	return &progress{report: j.Progress, step: name, total: total}
}

// ToStave copies a subtree from ZooKeeper to Stave, including its versions, times and zxids. It fails with
// catalog.ErrZnodeConflict if the source is in use or the target has unrelated znodes.
func ToStave(ctx context.Context, from *ZooKeeper, to *Stave, o Options) (*Report, error) {
	return run(ctx, from, to, &job{Options: o})
}

// ToZooKeeper is like ToStave, but copies from Stave to ZooKeeper. It cannot preserve times and
// zxids.
func ToZooKeeper(ctx context.Context, from *Stave, to *ZooKeeper, o Options) (*Report, error) {
	return run(ctx, from, to, &job{Options: o})
}

func run(ctx context.Context, from store, to target, j *job) (*Report, error) {
	if err := j.readSource(ctx, from); err != nil {
		return nil, err
	}
	if err := j.readTarget(ctx, from, to); err != nil {
		return nil, err
	}

	select {
	case <-time.After(j.Settle):
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}

	if err := j.checkSource(ctx, from, "check source", "nothing was written"); err != nil {
		return nil, err
	}

	r := &Report{Znodes: len(j.source.list)}
	if err := j.checkACLs(ctx, to, r); err != nil {
		return nil, err
	}
	if err := to.prepare(ctx, j); err != nil {
		return nil, err
	}

	var err error
	r.Written, err = to.write(ctx, j)
	if err != nil {
		return nil, fmt.Errorf("the copy did not finish; run it again to continue: %w", err)
	}

	copied, err := j.verify(ctx, to)
	if err != nil {
		return nil, err
	}
	if err := j.checkSource(ctx, from, "recheck source", "delete the outdated copy from the target"); err != nil {
		return nil, err
	}

	for _, z := range j.source.list {
		r.Bytes += int64(len(z.data))
	}

	to.losses(j, copied, r)
	r.lose("znodes below /zookeeper, such as quotas, were not copied", j.source.skipped)
	return r, nil
}

func (j *job) readSource(ctx context.Context, from store) (err error) {
	j.source, err = from.read(ctx, j.Root, true, j.step("read source", 1))
	if err != nil {
		return fmt.Errorf("read the source: %w", err)
	}
	if len(j.source.list) == 0 {
		return rejectf(catalog.ErrZnodeNotExist, "the source has no znode %s", j.Root)
	}

	for _, z := range j.source.list {
		if z.stat.Owner != 0 {
			return rejectf(catalog.ErrZnodeConflict,
				"the source is in use: ephemeral znode %s belongs to session %#x; stop the clients, and wait until "+
					"their sessions expire", z.path, z.stat.Owner)
		}
		j.zxid = max(j.zxid, z.lastZxid())
	}
	return nil
}

// readTarget reads the target subtree and finds its missing ancestors. It fails if the target
// contains znodes that cannot have come from an earlier attempt at the same copy.
func (j *job) readTarget(ctx context.Context, from store, to target) (err error) {
	j.existing, err = to.read(ctx, j.Root, true, j.step("read target", 1))
	if err != nil {
		return fmt.Errorf("read the target: %w", err)
	}

	for _, have := range j.existing.list {
		problem := "is not in the source"
		if want := j.source.byPath[have.path]; want != nil {
			property := to.resumable(want, have)
			if property == "" {
				continue
			}
			problem = "differs from the source in its " + property
		}
		return rejectf(catalog.ErrZnodeConflict,
			"the target has unrelated data: znode %s %s; delete it, or copy another subtree", have.path, problem)
	}

	for path, ok := znode.Parent(j.Root); ok; path, ok = znode.Parent(path) {
		have, err := to.get(ctx, path, false)
		if err != nil {
			return fmt.Errorf("read the target: %w", err)
		}

		missing := have == nil && path != "/" // Stave creates its root on first use
		z, err := from.get(ctx, path, missing)
		if err != nil {
			return fmt.Errorf("read the source: %w", err)
		}
		if z == nil {
			return changed(path, "nothing was written")
		}

		j.zxid = max(j.zxid, z.lastZxid())
		if missing {
			j.ancestors = slices.Insert(j.ancestors, 0, z)
		}
	}
	return nil
}

// checkSource reads the source again and fails if it has changed. Versions and zxids only increase,
// so the check also detects a change that was undone between the two reads.
func (j *job) checkSource(ctx context.Context, from store, step, advice string) error {
	now, err := from.read(ctx, j.Root, false, j.step(step, 1))
	if err != nil {
		return fmt.Errorf("read the source: %w", err)
	}
	for _, was := range j.source.list { // a new znode changes the Stat of its parent
		if z := now.byPath[was.path]; z == nil || z.stat != was.stat {
			return changed(was.path, advice)
		}
	}
	return nil
}

func changed(path, advice string) error {
	return rejectf(catalog.ErrZnodeConflict,
		"the source is changing: znode %s or its list of children was modified; stop the clients (%s)", path, advice)
}

// verify reads the target again, and compares it with the source.
func (j *job) verify(ctx context.Context, to target) (*tree, error) {
	copied, err := to.read(ctx, j.Root, true, j.step("verify", 1))
	if err != nil {
		return nil, fmt.Errorf("verify the target: %w", err)
	}

	for _, want := range j.source.list {
		property := "existence"
		if have := copied.byPath[want.path]; have != nil {
			property = to.difference(j, want, have)
		}
		if property != "" {
			return nil, rejectf(catalog.ErrZnodeConflict,
				"verification failed: znode %s differs from the source in its %s; is a client using the target?",
				want.path, property)
		}
	}
	return copied, nil
}

// rejection is an error with an API error code. Unlike catalog.Error, it omits the code from its
// message, so that it can be wrapped in a longer message.
type rejection struct {
	code    catalog.Code
	message string
}

func (e *rejection) Error() string { return e.message }
func (e *rejection) Unwrap() error { return e.code }

func rejectf(code catalog.Code, format string, args ...any) error {
	return &rejection{code, fmt.Sprintf(format, args...)}
}

// withoutCode converts a catalog.Error to a rejection, and returns other errors unchanged.
func withoutCode(err error) error {
	if e := (*catalog.Error)(nil); errors.As(err, &e) {
		return &rejection{e.Code, e.Message}
	}
	return err
}
