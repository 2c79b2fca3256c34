package tablet

import (
	"errors"
	"slices"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/routing"
)

// logSet creates and finds the entries of Server.mu.logs.
type logSet struct {
	*core
	mu     *lockedState
	server *Server
}

// ensure returns the state of a bucket's log, and creates it if necessary. The caller must hold Server.mu.
func (ls *logSet) ensure(id routing.TableBucket) *replicaLog {
	l := ls.mu.logs.get(id)
	if l == nil {
		l = &replicaLog{
			server: ls.server, id: id, writing: make(chan struct{}, 1), reading: make(chan struct{}, 1),
			lastEpoch: noEpoch, synced: unknownOffset,
		}
		if ls.mu.isDeleting(id) {
			l.phase = deleting
		}
		ls.mu.logs.put(id, l)
	}
	return l
}

// find returns the state of a bucket's log, or an error if the server has no such replica.
func (ls *logSet) find(id routing.TableBucket) (*replicaLog, error) {
	if ls.cfg.Logs == nil {
		return nil, errors.New("tablet: the server has no logs, because Config.Logs is nil")
	}
	ls.mu.RLock()
	defer ls.mu.RUnlock()
	if l := ls.mu.logs.get(id); l != nil {
		return l, nil
	}
	return nil, guardErrors[catalog.ErrUnknownTableOrBucket]
}

func (ls *logSet) all() []*replicaLog {
	ls.mu.RLock()
	defer ls.mu.RUnlock()
	return slices.Collect(ls.mu.logs.all())
}
