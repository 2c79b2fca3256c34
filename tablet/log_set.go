package tablet

import (
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/routing"
)

// logSet contains a server's logs, grouped by the deletion of their table or partition.
type logSet map[Deletion]map[int32]*replicaLog

func (set logSet) get(id routing.TableBucket) *replicaLog {
	return set[partitionDeletion(id)][id.Bucket]
}

func (set logSet) remove(id routing.TableBucket) {
	object := partitionDeletion(id)
	delete(set[object], id.Bucket)
	if len(set[object]) == 0 {
		delete(set, object)
	}
}

// coveredBy returns the logs that a deletion covers.
func (set logSet) coveredBy(d Deletion) (logs []*replicaLog) {
	if d.Moved() {
		if l := set[Deletion{Table: d.Table, Partition: d.Partition}][int32(d.Bucket.V)]; l != nil {
			logs = append(logs, l)
		}
		return logs
	}
	if d.Partition.Set {
		return slices.Collect(maps.Values(set[d]))
	}

	for object, buckets := range set {
		if object.Table == d.Table {
			logs = slices.AppendSeq(logs, maps.Values(buckets))
		}
	}
	return logs
}

// ensureLog returns the state of a bucket's log, and creates it if necessary. The caller must hold s.mu.
func (s *Server) ensureLog(id routing.TableBucket) *replicaLog {
	object := partitionDeletion(id)
	if s.mu.logs[object] == nil {
		s.mu.logs[object] = map[int32]*replicaLog{}
	}
	l := s.mu.logs.get(id)
	if l == nil {
		l = &replicaLog{
			server: s, id: id, writing: make(chan struct{}, 1), reading: make(chan struct{}, 1),
			lastEpoch: noEpoch, synced: unknownOffset,
		}
		if s.isDeleting(id) {
			l.phase = deleting
		}
		s.mu.logs[object][id.Bucket] = l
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

func (s *Server) allLogs() (logs []*replicaLog) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	for _, buckets := range s.mu.logs {
		logs = slices.AppendSeq(logs, maps.Values(buckets))
	}
	return logs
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
		b := s.mu.buckets[l.id]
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
