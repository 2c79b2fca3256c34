package server

import (
	"slices"
	"strings"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/fsm/watch"
	"github.com/stavedb/stave/internal/protocol/wire"
)

// watchFilter selects the events of a watch. It combines a watch.Filter with a key prefix.
type watchFilter struct {
	history watch.Filter
	prefix  string
}

// newWatchFilter validates a watch request and returns its filter.
func newWatchFilter(r *pb.WatchRequest) (watchFilter, error) {
	if err := wire.ValidateWatchRequest(r); err != nil {
		return watchFilter{}, err
	}

	p := r.GetFilter()
	f := watchFilter{prefix: p.GetKeyPrefix()}
	if db := p.GetDatabase(); db != "" {
		if err := catalog.CheckDatabaseName(db); err != nil {
			return watchFilter{}, err
		}
		f.history.Databases = []string{db}
	}

	if t := p.GetTable(); t != "" {
		if _, _, err := catalog.SplitPath(t); err != nil {
			return watchFilter{}, err
		}
		f.history.Tables = []string{t}
	}

	for _, k := range p.GetKinds() {
		f.history.Kinds = append(f.history.Kinds, catalog.ObjectKind(k))
	}

	if f.prefix == "" {
		return f, nil
	}
	if f.isScoped() || !f.includesKind(catalog.ObjectKeyValue) {
		return watchFilter{}, Reject(catalog.ErrInvalidArgument,
			"filter.key_prefix is %q, but the other filter fields exclude all keys", f.prefix)
	}

	f.history.Kinds = []catalog.ObjectKind{catalog.ObjectKeyValue}
	return f, nil
}

// restrict limits a watch to the databases that the caller may read. It has no effect if the watch
// already specifies a database or table.
func (f *watchFilter) restrict(p *catalog.Principal) error {
	if f.isScoped() || p.Allows(catalog.Reader, catalog.AllDatabases) {
		return nil
	}
	for _, r := range p.Permissions {
		if !r.Role.ClusterWide() {
			f.history.Databases = append(f.history.Databases, r.Database)
		}
	}
	if !f.isScoped() { // an empty filter would match everything
		return Reject(catalog.ErrAuthorization, "permission denied: %s has no read access to any database", p.Name)
	}
	return nil
}

func (f *watchFilter) isScoped() bool { return len(f.history.Databases)+len(f.history.Tables) > 0 }

func (f *watchFilter) includesKind(kind catalog.ObjectKind) bool {
	return len(f.history.Kinds) == 0 || slices.Contains(f.history.Kinds, kind)
}

// keep returns a copy of ev that contains only the changes that the watch includes. If that is
// all of them, it returns ev itself.
func (f *watchFilter) keep(ev *catalog.Event) *catalog.Event {
	if !slices.ContainsFunc(ev.Changes, f.excludes) {
		return ev
	}
	part := *ev
	part.Changes = slices.DeleteFunc(slices.Clone(ev.Changes), f.excludes)
	return &part
}

func (f *watchFilter) excludes(c catalog.Change) bool {
	o := c.After
	if o == nil {
		o = c.Before
	}
	if f.prefix == "" {
		return isPendingSuccessor(o)
	}

	row, ok := o.(*catalog.KeyValue)
	return !ok || !strings.HasPrefix(row.Key, f.prefix)
}

// isPendingSuccessor reports whether a row belongs to the successor of an uncommitted reshard. It has the name of its
// source, so a watcher would take it for a replacement.
func isPendingSuccessor(o catalog.Object) bool {
	switch row := o.(type) {
	case *catalog.Table:
		return row.Origin.IsPending()
	case *catalog.Partition:
		return row.Origin.IsPending()
	case *catalog.DroppedObject:
		return row.Successor
	}
	return false
}

// matchesRow reports whether the watch includes a row of st.
func (f *watchFilter) matchesRow(o catalog.Object, st *state.State) bool {
	if o.Object() > catalog.ObjectImport { // watches never include the later kinds
		return false
	}
	if !f.includesKind(o.Object()) || isPendingSuccessor(o) {
		return false
	}
	if kv, ok := o.(*catalog.KeyValue); ok && !strings.HasPrefix(kv.Key, f.prefix) {
		return false
	}
	if !f.isScoped() {
		return true
	}

	var path string // path of the row's table
	switch r := o.(type) {
	case *catalog.Database:
		return slices.Contains(f.history.Databases, r.Name)
	case *catalog.Table:
		path = r.Path
	case *catalog.Partition:
		if t, ok := st.TableByID(r.Table); ok {
			path = t.Path
		}
	case *catalog.DroppedObject:
		path = r.Path
	}

	db, _, ok := strings.Cut(path, ".")
	if !ok { // the row belongs to no table
		return false
	}
	return slices.Contains(f.history.Tables, path) || slices.Contains(f.history.Databases, db)
}
