package catalog

// The leader calls these functions to find out whether a command is due. All of them
// are cheap enough to be called every second.

// Assignable reports whether there are tables or partitions without placement, and enough
// tablet servers for the replicas of some of them.
func (s *State) Assignable() bool {
	if s.unplacedTables.len()+s.unplacedSets.len() == 0 {
		return false
	}
	pool := s.serverPool()
	for _, list := range []*tree[TableID, struct{}]{&s.unplacedTables, &s.unplacedSets} {
		for id := range list.all {
			if t, _ := s.tableIDs.get(id); s.placeable(t, &pool) {
				return true
			}
		}
	}
	return false
}

// Purging reports whether a dropped table has partitions left, which PurgeDropped
// removes.
func (s *State) Purging() bool { return s.purging.len() > 0 }

// Forgettable reports whether PurgeDropped with this bound would delete the record of a
// drop. Unlike the other functions it may scan all records, because records that are
// still needed are skipped.
func (s *State) Forgettable(before Millis) bool {
	return len(s.expiredRecords(before, 1)) > 0
}

// ExpiredServers returns the live tablet servers, at most limit, whose leases have ended on
// the lease clock. Each expiry names the last renewal, so that a later renewal prevents it.
func (s *State) ExpiredServers(now Millis, limit int) (due []Expiry) {
	for v := range s.Servers() {
		if v.Live && now-v.Renewed >= v.TTL {
			due = append(due, Expiry{ID: v.ID, Incarnation: v.Incarnation, RenewedAt: v.RenewedAt})
		}
		if len(due) >= limit {
			break
		}
	}
	return due
}

// ExpiredClients returns the clients, at most limit, that were silent for their time to live.
// Together they hold fewer session keys than two full sessions.
func (s *State) ExpiredClients(now Millis, limit int) (due []ClientActivity) {
	held := 0
	for c := range s.Clients() {
		if now-c.Active >= c.TTL {
			due = append(due, ClientActivity{ID: c.ID, ActiveAt: c.ActiveAt})
			keys, _ := s.sessions.get(c.ID)
			held += len(keys)
		}
		if len(due) >= limit || held >= maxSessionKeys {
			break
		}
	}
	return due
}
