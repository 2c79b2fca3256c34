package catalog

import "slices"

// goneAfter is how long a plan waits for a tablet server without a tag after the end
// of its lease. A plan does not wait for a server tagged PermanentOffline.
const goneAfter Millis = 300_000

// gone reports whether a server is not expected to come back.
func (s *State) gone(id ServerID, now Millis) bool {
	v, ok := s.servers.get(id)
	return !ok || !v.Live && (v.Tag == PermanentOffline || now-v.Renewed >= v.TTL+goneAfter)
}

// obstacle is the reason why a move does not continue; why is empty if it does.
type obstacle struct {
	why string
	// final says that waiting does not remove the obstacle.
	final bool
}

// MoveProblem describes why a move of the plan does not continue, or was not
// completed; empty if there is no obstacle.
func (s *State) MoveProblem(m Move) string {
	if m.Done || s.Phase(m) == MoveDone {
		return ""
	}
	o := s.obstacle(m, s.cluster.Lease)
	if o.why == "" {
		return ""
	}
	return s.bucketName(m.Bucket) + ": " + o.why
}

// bucketName names a bucket by table path and partition name instead of ids.
func (s *State) bucketName(ref BucketRef) string {
	out := "bucket " + itoa(int64(ref.Bucket)) + " of "
	t, ok := s.tableIDs.get(ref.Table)
	if !ok {
		return ref.String()
	}
	if p, ok := s.partIDs.get(ref.Partition.V); ok && ref.Partition.Set {
		out += "partition " + qualifiedName(t.PartitionKeys, p.Name) + " of "
	}
	return out + t.Path
}

// obstacle returns what blocks a move that is not done: a server that should receive
// the data, or the last server that has it.
func (s *State) obstacle(m Move, now Millis) obstacle {
	state, replicas, ok := s.Bucket(m.Bucket)
	if !ok {
		return obstacle{}
	}
	synced := func(id ServerID) bool { return slices.Contains(state.ISR, id) }
	needed := m.added()
	if len(needed) == 0 && state.Ready && !slices.ContainsFunc(m.To, synced) {
		needed = m.To // the replicas that stay lack data that only removed replicas have
	}
	if len(needed) > 0 && state.Ready {
		if o := s.sourceObstacle(state.ISR, now); o.why != "" {
			return o
		}
	}
	var out obstacle
	begins := !m.begunWith(replicas)
	for _, id := range needed {
		if synced(id) {
			continue
		}
		if o := s.targetObstacle(id, begins, now); o.why != "" && !out.final {
			out = o
		}
	}
	return out
}

// sourceObstacle returns the obstacle of a bucket if no server in its ISR is live, so
// that there is no copy to read from.
func (s *State) sourceObstacle(isr []ServerID, now Millis) obstacle {
	var away Opt[ServerID]
	for _, id := range isr {
		if v, ok := s.servers.get(id); ok && v.Live {
			return obstacle{}
		}
		if !s.gone(id, now) {
			away = Some(id)
		}
	}
	if away.Set {
		return obstacle{why: "tablet server " + itoa(int64(away.V)) + ", which has the data, is down"}
	}
	return obstacle{why: "no copy is left: all data was on tablet servers " + idList(isr) + ", which are gone; restart one of them, or unregister them and abandon the data", final: true}
}

// targetObstacle returns the obstacle of a server that should receive data. A tag is
// an obstacle only for a move that has not begun.
func (s *State) targetObstacle(id ServerID, begins bool, now Millis) obstacle {
	v, ok := s.servers.get(id)
	name := "tablet server " + itoa(int64(id)) + ", a new replica, is "
	switch {
	case !ok:
		return obstacle{name + "not registered any more", true}
	case s.gone(id, now):
		return obstacle{name + "gone", true}
	case begins && v.Tag == PermanentOffline:
		return obstacle{name + "tagged permanent-offline", true}
	case !v.Live:
		return obstacle{name + "down", false}
	case v.ShuttingDown:
		return obstacle{name + "draining", false}
	case begins && v.Tag != NoTag:
		return obstacle{name + "tagged " + v.Tag.String(), false}
	}
	return obstacle{}
}
