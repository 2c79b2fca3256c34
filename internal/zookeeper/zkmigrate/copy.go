package zkmigrate

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/go-zookeeper/zk"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/internal/base/platform"
)

// Options are the parameters of a copy.
type Options struct {
	CheckOptions
	// Root is the path of the subtree to copy. The subtree has the same path in the target. Any
	// ancestors of Root that are missing from the target are copied too.
	Root string
	// Settle is how long the source must stay unchanged before anything is written.
	Settle time.Duration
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

// addLoss adds a Loss with the given message to the report. It does nothing if the list of znodes is
// empty.
func (r *Report) addLoss(message string, znodes []string) {
	if len(znodes) > 0 {
		r.NotPreserved = append(r.NotPreserved, Loss{Message: message, Znodes: znodes})
	}
}

// job is the state of one copy.
type job struct {
	Options
	// source is the subtree to copy.
	source *tree
	// existing is the subtree that the target had at the same path before anything was written.
	existing *tree
	// ancestors lists the ancestors of Root that are missing from the target, parents first.
	ancestors []*record
	// zxid is the highest zxid in the source subtree and its ancestors.
	zxid znode.Zxid
}

func (j *job) newProgress(name string, total int) *progress {
	return &progress{report: j.Progress, step: name, total: total}
}

// ToStave copies a subtree from ZooKeeper to Stave, including its versions, times and zxids. It fails with
// catalog.ErrZnodeConflict if the source is in use or the target has unrelated znodes.
func ToStave(ctx context.Context, from *ZooKeeper, to *Stave, o Options) (*Report, error) {
	j := &job{Options: o}
	if err := j.readSource(ctx, from); err != nil {
		return nil, err
	}
	if err := j.readTarget(ctx, from, to); err != nil {
		return nil, err
	}

	if err := platform.Sleep(ctx, j.Settle); err != nil {
		return nil, err
	}

	if err := j.checkSource(ctx, from, "check source", "nothing was written"); err != nil {
		return nil, err
	}

	warnings, err := j.check(ctx, from, to)
	if err != nil {
		return nil, fmt.Errorf("nothing was written: %w", err)
	}

	r := &Report{Znodes: len(j.source.list)}
	for _, warning := range warnings {
		r.NotPreserved = append(r.NotPreserved, Loss{Message: warning, Znodes: []string{}})
	}
	r.Written, err = to.write(ctx, j)
	if err != nil {
		return nil, fmt.Errorf("the copy did not finish; run it again to continue: %w", err)
	}

	if err := j.verify(ctx, to); err != nil {
		return nil, err
	}
	if err := j.checkSource(ctx, from, "recheck source", "delete the outdated copy from the target"); err != nil {
		return nil, err
	}

	for _, z := range j.source.list {
		r.Bytes += int64(len(z.data))
	}

	r.NotPreserved = append(r.NotPreserved, Loss{
		Message: "any container and TTL znodes are now persistent, because ZooKeeper's client protocol hides these modes",
		Znodes:  []string{},
	})
	r.addLoss("znodes below /zookeeper, such as quotas, were not copied", j.source.skipped)
	return r, nil
}

func (j *job) check(ctx context.Context, from *ZooKeeper, to *Stave) (warnings []string, _ error) {
	config, _, err := from.conn.Get(configPath)
	if err != nil && !errors.Is(err, zk.ErrNoNode) && !errors.Is(err, zk.ErrNoAuth) {
		return nil, explain("read", configPath, err)
	}

	source := newInventory()
	source.servers = from.servers
	e, _ := parseEnsemble(string(config), "") // it has the lines before an error
	source.publishesAddrs = len(e.clientAddrs()) > 0
	for _, z := range slices.Concat(j.ancestors, j.source.list) {
		source.add(j.importRow(z))
	}

	warnings, err = check(ctx, to, source, j.CheckOptions)
	return warnings, withoutCode(err)
}

func (j *job) readSource(ctx context.Context, from *ZooKeeper) (err error) {
	j.source, err = from.read(ctx, j.Root, true, j.newProgress("read source", 1))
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
func (j *job) readTarget(ctx context.Context, from *ZooKeeper, to *Stave) (err error) {
	j.existing, err = to.read(ctx, j.Root, j.newProgress("read target", 1))
	if err != nil {
		return fmt.Errorf("read the target: %w", err)
	}

	for _, have := range j.existing.list {
		problem := "is not in the source"
		if want := j.source.byPath[have.path]; want != nil {
			property := findConflict(want, have)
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
		z, err := from.get(path, missing)
		if err != nil {
			return fmt.Errorf("read the source: %w", err)
		}
		if z == nil {
			return sourceChangedError(path, "nothing was written")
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
func (j *job) checkSource(ctx context.Context, from *ZooKeeper, step, advice string) error {
	now, err := from.read(ctx, j.Root, false, j.newProgress(step, 1))
	if err != nil {
		return fmt.Errorf("read the source: %w", err)
	}
	for _, was := range j.source.list { // a new znode changes the Stat of its parent
		if z := now.byPath[was.path]; z == nil || z.stat != was.stat {
			return sourceChangedError(was.path, advice)
		}
	}
	return nil
}

func sourceChangedError(path, advice string) error {
	return rejectf(catalog.ErrZnodeConflict,
		"the source is changing: znode %s or its list of children was modified; stop the clients (%s)", path, advice)
}

// verify reads the target again, and compares it with the source.
func (j *job) verify(ctx context.Context, to *Stave) error {
	copied, err := to.read(ctx, j.Root, j.newProgress("verify", 1))
	if err != nil {
		return fmt.Errorf("verify the target: %w", err)
	}

	for _, want := range j.source.list {
		property := "existence"
		if have := copied.byPath[want.path]; have != nil {
			property = findDifference(want, have)
		}
		if property != "" {
			return rejectf(catalog.ErrZnodeConflict,
				"verification failed: znode %s differs from the source in its %s; is a client using the target?",
				want.path, property)
		}
	}
	return nil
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
	return &rejection{code: code, message: fmt.Sprintf(format, args...)}
}

// withoutCode converts a catalog.Error to a rejection, and returns other errors unchanged.
func withoutCode(err error) error {
	if e, ok := errors.AsType[*catalog.Error](err); ok {
		return &rejection{code: e.Code, message: e.Message}
	}
	return err
}
