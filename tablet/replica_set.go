package tablet

import (
	"errors"
	"slices"
	"sync"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/routing"
)

// replicaSet finds the replicas of a server, including those that are no longer assigned. Only the table changes it. Its
// lock is acquired after all others.
type replicaSet struct {
	host *replicaHost

	mu       sync.RWMutex
	replicas bucketMap[replica]
}

// ensure returns the replica of a bucket, and creates it if necessary.
func (set *replicaSet) ensure(id routing.TableBucket, isDeleting bool) *replica {
	set.mu.Lock()
	defer set.mu.Unlock()

	r := set.replicas.get(id)
	if r == nil {
		r = newReplica(set.host, id)
		if isDeleting {
			r.state.phase = deleting
		}
		set.replicas.put(id, r)
	}
	return r
}

// replace returns a new replica in place of one that was deleted. The backoff of its repairs continues, in case the disk
// is broken.
func (set *replicaSet) replace(old *replica) *replica {
	r := newReplica(set.host, old.id)
	old.withLock(func() { r.damage = damage{failures: old.damage.failures, failTime: old.damage.failTime} })

	set.mu.Lock()
	defer set.mu.Unlock()
	set.replicas.put(r.id, r)
	return r
}

func (set *replicaSet) remove(id routing.TableBucket) {
	set.mu.Lock()
	defer set.mu.Unlock()
	set.replicas.remove(id)
}

var errNoLogs = errors.New("tablet: the server has no logs, because Config.Logs is nil")

// find returns the replica of a bucket, or an error if the server has none.
func (set *replicaSet) find(id routing.TableBucket) (*replica, error) {
	if set.host.cfg.Logs == nil {
		return nil, errNoLogs
	}

	set.mu.RLock()
	defer set.mu.RUnlock()
	if r := set.replicas.get(id); r != nil {
		return r, nil
	}
	return nil, guardErrors[catalog.ErrUnknownTableOrBucket]
}

func (set *replicaSet) coveredBy(d Deletion) []*replica {
	set.mu.RLock()
	defer set.mu.RUnlock()
	return set.replicas.coveredBy(d)
}

func (set *replicaSet) all() []*replica {
	set.mu.RLock()
	defer set.mu.RUnlock()
	return slices.Collect(set.replicas.all())
}
