package tablet

import (
	"context"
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

// deleteLogs closes and deletes the logs that d covers, which are in the deleting phase.
func (s *Server) deleteLogs(ctx context.Context, d Deletion) error {
	s.mu.RLock()
	covered := s.mu.logs.coveredBy(d)
	s.mu.RUnlock()

	for _, l := range covered {
		if _, err := l.close(); err != nil {
			s.cfg.Logger.Warn("closing a deleted log failed", "bucket", l.id.String(), "error", err)
		}
	}
	return s.cfg.Logs.Delete(ctx, d)
}

// replaceDeletedLogs gives the buckets that have been assigned again a new state. The caller must hold s.mu.
func (s *Server) replaceDeletedLogs(d Deletion) {
	for _, l := range s.mu.logs.coveredBy(d) {
		if s.mu.isDeleting(l.id) || !l.holds(func() bool { return l.phase == deleting }) {
			continue
		}

		s.mu.logs.remove(l.id)
		b := s.mu.buckets.get(l.id)
		if b == nil {
			s.warnings.clear(l.id)
			continue
		}

		// The backoff continues, in case the disk is broken.
		l.mu.Lock()
		s.logs.ensure(l.id).damage = damage{failures: l.damage.failures, failTime: l.damage.failTime}
		l.mu.Unlock()
		s.reconciler.reconcile(b)
		s.maintainer.maybeQueue(b)
	}
}
