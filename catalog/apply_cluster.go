package catalog

import "time"

func (tx *Txn) newTerm(c NewTerm) (Result, *Error) {
	cl := &tx.s.cluster
	if c.Term <= cl.Term {
		return Result{Epoch: uint64(max(cl.Coordinator, 0))}, nil
	}
	if err := checkText("leader", c.Leader, maxNameBytes); err != nil {
		return Result{}, err
	}
	before := tx.clusterRow()
	cl.Term, cl.Leader = c.Term, c.Leader
	cl.Coordinator++
	tx.s.restore = nil // its leader is gone
	tx.change(before, tx.clusterRow())
	return Result{Changed: true, Epoch: uint64(cl.Coordinator)}, nil
}

func (tx *Txn) activateIncarnation(c ActivateIncarnation) (Result, *Error) {
	cl := &tx.s.cluster
	if c.Incarnation == cl.Incarnation && !c.Incarnation.IsZero() {
		return Result{}, nil
	}
	if c.Incarnation.Number <= cl.Incarnation.Number {
		return Result{}, conflict(cl.Incarnation.Number, "incarnation number %d is not above the current %d", c.Incarnation.Number, cl.Incarnation.Number)
	}
	if cl.ID != "" && c.ClusterID != "" && c.ClusterID != cl.ID {
		return Result{}, refuse(ErrInvalidArgument, "cluster id %q differs from the current %q", c.ClusterID, cl.ID)
	}
	if err := checkText("cluster id", c.ClusterID, maxNameBytes); err != nil {
		return Result{}, err
	}
	before := tx.clusterRow()
	cl.Incarnation = c.Incarnation
	cl.NextClient = max(cl.NextClient, c.Incarnation.firstClient())
	if cl.ID == "" {
		cl.ID = c.ClusterID
	}
	cl.Level = max(cl.Level, c.Level)
	tx.change(before, tx.clusterRow())
	return Result{Changed: true}, nil
}

func (tx *Txn) setLimits(c SetLimits) (Result, *Error) {
	if err := checkLimits(c.Limits); err != nil {
		return Result{}, err
	}
	if c.Database != "" {
		d, ok := tx.s.databases.get(c.Database)
		if !ok {
			return Result{}, refuse(ErrDatabaseNotExist, "database %s does not exist", c.Database)
		}
		l := mergeLimits(d.Limits, c.Limits)
		if l == d.Limits {
			return Result{}, nil
		}
		n := *d
		n.Limits, n.Revision, n.Wall = l, tx.rev, tx.s.cluster.Wall
		tx.putDatabase(d, &n)
		return Result{Changed: true}, nil
	}
	l := mergeLimits(tx.s.cluster.Limits, c.Limits)
	if l == tx.s.cluster.Limits {
		return Result{}, nil
	}
	before := tx.clusterRow()
	tx.s.cluster.Limits = l
	tx.change(before, tx.clusterRow())
	return Result{Changed: true}, nil
}

func checkLimits(l Limits) *Error {
	if l.Bytes > MaxLimits.Bytes {
		return refuseLimit(ErrTooLarge, MaxLimits.Bytes, l.Bytes, "quota of %d bytes is above %d", l.Bytes, MaxLimits.Bytes)
	}
	for _, f := range []struct {
		name       string
		value, max uint32
	}{
		{"buckets", l.Buckets, MaxLimits.Buckets},
		{"partitions", l.Partitions, MaxLimits.Partitions},
		{"replicas", l.Replicas, MaxLimits.Replicas},
	} {
		if f.value > f.max {
			return refuseLimit(ErrTooLarge, uint64(f.max), uint64(f.value), "limit %s %d is above %d", f.name, f.value, f.max)
		}
	}
	return nil
}

func duration(m Millis) time.Duration { return time.Duration(m) * time.Millisecond }

func (tx *Txn) setMemberSettings(c SetMemberSettings) (Result, *Error) {
	s := tx.s.cluster.Members
	if c.Voters.Set {
		s.Voters = c.Voters.V
	}
	if c.RemoveAfter.Set {
		s.RemoveAfter = c.RemoveAfter.V
	}
	if s.Voters > maxVoters {
		return Result{}, refuseLimit(ErrTooLarge, maxVoters, uint64(s.Voters), "voters %d is above %d", s.Voters, maxVoters)
	}
	if s.RemoveAfter != 0 && (s.RemoveAfter < MinRemoveAfter || s.RemoveAfter > maxRemoveAfter) {
		return Result{}, refuse(ErrInvalidArgument, "remove after %s: want %s to %s, or 0 for %s",
			duration(s.RemoveAfter), duration(MinRemoveAfter), duration(maxRemoveAfter), duration(DefaultRemoveAfter))
	}
	if s == tx.s.cluster.Members {
		return Result{}, nil
	}
	before := tx.clusterRow()
	tx.s.cluster.Members = s
	tx.change(before, tx.clusterRow())
	return Result{Changed: true}, nil
}

// FirstLevel is the feature level every cluster begins at.
const FirstLevel FeatureLevel = 1

// Allows returns nil if cmd may enter the log. It returns ErrUnsupportedCommandVersion if the cluster
// has not reached the [RequiredLevel] of cmd, because an older member would stop at the entry. The
// level never decreases, so a command that is allowed stays allowed.
func (s *State) Allows(cmd Command) *Error {
	level, err := RequiredLevel(cmd)
	if err == nil && level > max(s.cluster.Level, FirstLevel) {
		return refuse(ErrUnsupportedCommandVersion,
			"command %s needs feature level %d, the cluster is at %d; upgrade all members first", cmd.Kind(), level, s.cluster.Level)
	}
	return err
}

// checksum changes nothing. The FSM records the state hash at its revision.
func (*Txn) checksum(Checksum) (Result, *Error) { return Result{}, nil }

func (tx *Txn) setFeatureLevel(c SetFeatureLevel) (Result, *Error) {
	cl := &tx.s.cluster
	if c.Level <= cl.Level {
		return Result{}, nil
	}
	for _, m := range tx.s.members.all {
		if m.Level < c.Level {
			return Result{}, refuse(ErrUnsupportedCommandVersion, "member %s announced feature level %d, below %d", m.NodeID, m.Level, c.Level)
		}
	}
	before := tx.clusterRow()
	cl.Level = c.Level
	tx.change(before, tx.clusterRow())
	return Result{Changed: true}, nil
}

func (tx *Txn) announceMember(c AnnounceMember) (Result, *Error) {
	for _, f := range []struct{ name, value string }{
		{"node id", c.NodeID},
		{"directory id", c.DirectoryID},
		{"raft address", c.RaftAddr},
		{"API address", c.APIAddr},
		{"HTTP address", c.HTTPAddr},
		{"build", c.Build},
	} {
		if err := checkText(f.name, f.value, maxNameBytes); err != nil {
			return Result{}, err
		}
	}
	if c.NodeID == "" {
		return Result{}, refuse(ErrInvalidArgument, "node id is empty")
	}
	if c.Level < tx.s.cluster.Level {
		return Result{}, refuse(ErrUnsupportedCommandVersion, "member %s supports feature level %d, the cluster is at %d", c.NodeID, c.Level, tx.s.cluster.Level)
	}
	m := &Member{
		NodeID: c.NodeID, DirectoryID: c.DirectoryID, RaftAddr: c.RaftAddr, APIAddr: c.APIAddr, HTTPAddr: c.HTTPAddr,
		Level: c.Level, Build: c.Build, Quota: c.Quota,
	}
	old, ok := tx.s.members.get(c.NodeID)
	if ok {
		m.Revision, m.hash = old.Revision, old.hash
		if *m == *old {
			return Result{}, nil
		}
	}
	m.Revision = tx.rev
	tx.putMember(old, m)
	return Result{Changed: true}, nil
}

func (tx *Txn) forgetMember(c ForgetMember) (Result, *Error) {
	m, ok := tx.s.members.get(c.NodeID)
	if !ok {
		return Result{}, nil
	}
	tx.deleteMember(m)
	return Result{Changed: true}, nil
}
