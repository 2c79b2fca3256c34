package cluster

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"github.com/stavedb/stave/fsm"
	"github.com/stavedb/stave/internal/consensus/raftlog"
	"github.com/stavedb/stave/raftnode"
)

// openArchive starts the archive and adds it to the cluster. The archive is the member that retains
// the entire log.
func (c *Cluster) openArchive(ctx context.Context) error {
	done := make(chan error, 1)
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()

	cert, err := c.cfg.credentials(ArchiveHost)
	if err != nil {
		return err
	}

	go func() {
		n, err := raftnode.Open(ctx, raftnode.Config{
			ID:                ArchiveHost,
			Dir:               c.backend.dir(ArchiveHost),
			RaftAddr:          c.backend.raftAddr(ArchiveHost),
			InitialCluster:    c.initial(),
			Network:           c.backend.network(ArchiveHost),
			TLS:               cert,
			Logger:            c.cfg.Logger(ArchiveHost),
			LookupHost:        c.dns.lookupWithoutFaults,
			SnapshotThreshold: 1 << 38,
			SnapshotBytes:     1 << 50,
		})
		c.archive = n
		done <- err
	}()

	err = c.operate(func(o Operator) error { return o.Add(ctx, ArchiveHost, c.RaftAddr) })
	if err != nil {
		return errors.Join(err, <-done)
	}
	if err := <-done; err != nil {
		return fmt.Errorf("archive: %w", err)
	}
	return nil
}

// ReadLog reads every entry from a node's directory, which must not be in use.
func ReadLog(dir string) ([]*raft.Log, error) {
	s, err := raftlog.Open(raftlog.Config{Dir: dir, Verify: fsm.VerifyEntry})
	if err != nil {
		return nil, fmt.Errorf("log in %s: %w", dir, err)
	}

	first, err := s.FirstIndex()
	if err != nil {
		return nil, errors.Join(err, s.Close())
	}

	last, err := s.LastIndex()
	if err != nil {
		return nil, errors.Join(err, s.Close())
	}

	var out []*raft.Log
	for i := first; i <= last && i > 0; i++ {
		l := new(raft.Log)
		if err := s.GetLog(i, l); err != nil {
			return nil, errors.Join(fmt.Errorf("entry %d in %s: %w", i, dir, err), s.Close())
		}
		out = append(out, l)
	}
	return out, s.Close()
}
