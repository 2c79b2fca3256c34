package zookeeper

import (
	"context"
	"fmt"
	"net"
	"time"

	"github.com/stavedb/stave/internal/base/healthcode"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/zookeeper/cutover"
	"github.com/stavedb/stave/raftnode"
)

const (
	sourceProbeInterval = 5 * time.Second
	sourceProbeTimeout  = 2 * time.Second
	// sourceWatchTime is how long a decommissioned source is probed. Its addresses are eventually used by others.
	sourceWatchTime = 7 * 24 * time.Hour
)

// watchSource probes the ensemble that this cluster has replaced, until the server is closed. Its fence is only a part of
// its configuration, so it can elect a leader again if that is regenerated.
func (s *Server) watchSource() {
	for {
		leader := s.findSourceLeader(s.readRecord())
		previous := s.sourceLeader.Swap(&leader)
		isNews := previous == nil || *previous == ""
		if leader != "" && isNews {
			s.log.Error("the ZooKeeper ensemble that was migrated has a leader again", "addr", leader)
		}
		if err := platform.Sleep(s.ctx, sourceProbeInterval); err != nil {
			return
		}
	}
}

func (s *Server) readRecord() cutover.Record {
	source := s.node.State().Cluster().Import.Source
	if source == "" {
		return cutover.Record{}
	}
	return cutover.Decode(source)
}

// findSourceLeader returns the quorum address of the source's leader, or "" if none is found.
func (s *Server) findSourceLeader(r cutover.Record) string {
	isForgotten := r.Phase == cutover.PhaseDecommissioned && time.Since(r.DecommissionTime) > sourceWatchTime
	if !r.Phase.IsFinished() || isForgotten {
		return ""
	}

	for _, addr := range r.QuorumAddrs {
		ctx, cancel := context.WithTimeout(s.ctx, sourceProbeTimeout)
		conn, err := new(net.Dialer).DialContext(ctx, "tcp", addr)
		cancel()
		if err == nil {
			_ = conn.Close() // nothing was sent
			return addr
		}
	}
	return ""
}

// MigrationIssues reports a migration from ZooKeeper that needs an operator. It does not block.
func (s *Server) MigrationIssues() []raftnode.HealthIssue {
	issue := func(code, format string, args ...any) []raftnode.HealthIssue {
		return []raftnode.HealthIssue{{Code: code, Message: fmt.Sprintf(format, args...)}}
	}

	r := s.readRecord()
	leader := s.sourceLeader.Load()
	switch {
	case r.Phase.IsInterrupted():
		return issue(healthcode.CutOverUnfinished, "a cut-over is in the phase %s, so neither ZooKeeper nor Stave may be "+
			"serving; unless 'stave zookeeper migrate' is still running, finish or abort it with that command", r.Phase)
	case r.Phase.IsFinished() && leader != nil && *leader != "":
		return issue(healthcode.SourceActive,
			"the ZooKeeper ensemble that was migrated has a leader at %s, so both systems "+
				"accept writes and grant the same locks; stop all of its servers and move their data away, or after a "+
				"rollback, restart Stave's nodes without their ZooKeeper ports", *leader)
	case r.Phase == cutover.PhaseServing && len(r.QuorumAddrs) > 0:
		return issue(healthcode.CutOverUnfinished, "the ZooKeeper ensemble that was migrated may still be running; stop "+
			"all of its servers, move their data away, and confirm that with the decommission flag of 'stave zookeeper migrate'")
	}
	return nil
}
