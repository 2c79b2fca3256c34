package client

import (
	"cmp"
	"errors"
	"sync"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/wire"
)

// openRouters lets a client's routers see its own drops at once. They would otherwise learn of one from a tablet server,
// which accepts rows for the dropped partition until its feed has caught up.
type openRouters struct {
	mu  sync.Mutex
	set map[*Router]struct{}
}

func (o *openRouters) add(r *Router) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.set == nil {
		o.set = map[*Router]struct{}{}
	}
	o.set[r] = struct{}{}
}

func (o *openRouters) remove(r *Router) {
	o.mu.Lock()
	defer o.mu.Unlock()
	delete(o.set, r)
}

// evictDropped empties the caches that a finished write may have outdated. The revision is 0 if it is unknown.
func (o *openRouters) evictDropped(req wire.Request, revision catalog.Revision, err error) {
	name := droppedFrom(req)
	mayHaveRun := err == nil || errors.Is(err, catalog.ErrOutcomeUnknown)
	if name == "" || !mayHaveRun {
		return
	}

	o.mu.Lock()
	defer o.mu.Unlock()
	for r := range o.set {
		r.inner.EvictIfIn(name, revision)
	}
}

// droppedFrom returns the database or the table from which a request drops rows, or "" if there is none.
func droppedFrom(req wire.Request) string {
	switch req := req.(type) {
	case *pb.DropDatabaseRequest:
		return req.GetName()
	case *pb.DropTableRequest:
		return req.GetTable()
	case *pb.DropPartitionsRequest:
		return req.GetTable()
	case *pb.UndropRequest: // it may replace what has the name
		return req.GetTable()
	case *pb.TxnRequest:
		return cmp.Or(req.GetDropTable().GetTable(), req.GetDropPartitions().GetTable())
	}
	return ""
}

// revisionOf returns the revision in the response to a write, or 0.
func revisionOf(reply any) catalog.Revision {
	if r, ok := reply.(interface{ GetResult() *pb.Result }); ok {
		return catalog.Revision(r.GetResult().GetRevision())
	}
	return 0
}
