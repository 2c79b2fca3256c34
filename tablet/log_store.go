package tablet

import (
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/routing"
)

// logStore is the Store of a server that replicates logs.
type logStore struct{ server *Server }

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
		l = &replicaLog{server: s, id: id, access: make(chan struct{}, 1), lastEpoch: noEpoch}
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

// Lead implements Store.
func (ls logStore) Lead(ctx context.Context, r Replica) error {
	l, err := ls.server.findLog(r.Bucket)
	if err != nil {
		return err
	}
	l.unfollow()
	return l.lead(ctx, r.LeaderEpoch)
}

// Follow implements Store.
func (ls logStore) Follow(ctx context.Context, r Replica) error {
	l, err := ls.server.findLog(r.Bucket)
	if err != nil {
		return err
	}
	l.unfollow()
	l.stepDown(ctx, r.Leader)
	if r.Leader != catalog.NoServer {
		l.follow(r.Leader, r.LeaderEpoch)
	}
	return nil
}

// Delete implements Store. The buckets that d covers are stopped until it returns, but the feed may
// assign one of them again. Such a bucket starts with a new state.
func (ls logStore) Delete(ctx context.Context, d Deletion) error {
	s := ls.server
	s.mu.RLock()
	covered := s.mu.logs.coveredBy(d)
	s.mu.RUnlock()

	for _, l := range covered {
		if err := l.close(errDeleted, false); err != nil {
			s.cfg.Logger.Warn("closing a deleted log failed", "bucket", l.id.String(), "error", err)
		}
	}

	err := ls.deleteData(ctx, d)

	s.mu.Lock()
	defer s.mu.Unlock()

	for _, l := range covered {
		s.mu.logs.remove(l.id)
		if b := s.mu.buckets[l.id]; b != nil && b.assigned {
			s.ensureLog(l.id).observe(b.latest)
		}
	}
	return err
}

// deleteData removes the checkpoints and then the logs. A crash in the opposite order would leave a
// checkpoint without its log, which looks like data loss.
func (ls logStore) deleteData(ctx context.Context, d Deletion) error {
	if err := ls.server.dir.forget(d); err != nil {
		return err
	}
	return ls.server.cfg.Logs.Delete(ctx, d)
}
