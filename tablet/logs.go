package tablet

import (
	"context"
	"errors"
	"slices"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/routing"
)

// ensureLog returns the state of a bucket's log, and creates it if necessary. The caller must hold s.mu.
func (s *Server) ensureLog(id routing.TableBucket) *replicaLog {
	l := s.mu.logs.get(id)
	if l == nil {
		l = &replicaLog{
			server: s, id: id, writing: make(chan struct{}, 1), reading: make(chan struct{}, 1),
			lastEpoch: noEpoch, synced: unknownOffset,
		}
		if s.isDeleting(id) {
			l.phase = deleting
		}
		s.mu.logs.put(id, l)
	}
	return l
}

// findLog returns the state of a bucket's log, or an error if the server has no such replica.
func (s *Server) findLog(id routing.TableBucket) (*replicaLog, error) {
	if s.cfg.Logs == nil {
		return nil, errors.New("tablet: the server has no logs, because Config.Logs is nil")
	}
	s.mu.RLock()
	defer s.mu.RUnlock()
	if l := s.mu.logs.get(id); l != nil {
		return l, nil
	}
	return nil, guardErrors[catalog.ErrUnknownTableOrBucket]
}

func (s *Server) allLogs() []*replicaLog {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return slices.Collect(s.mu.logs.all())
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
		if s.isDeleting(l.id) || !l.holds(func() bool { return l.phase == deleting }) {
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
		s.ensureLog(l.id).damage = damage{failures: l.damage.failures, failTime: l.damage.failTime}
		l.mu.Unlock()
		s.reconcile(b)
		s.maybeQueueMaintenance(b)
	}
}
