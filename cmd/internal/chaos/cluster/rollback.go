package cluster

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/admin"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/raftnode"
)

// The methods in this file replace the directories of nodes, and skip time. They require the sim backend.

// RemoveArchive removes the archive from the cluster, if it has one. The archive would outlive a rollback of all
// nodes, and its log would be no reference afterward.
func (c *Cluster) RemoveArchive(ctx context.Context) error {
	if c.archive == nil {
		return nil
	}

	err := c.Administer(func(a *admin.Admin) error { return a.RemoveMember(ctx, ArchiveHost) })
	if err != nil {
		return fmt.Errorf("remove the archive: %w", err)
	}

	_ = c.archive.Close() // it may report its removal
	c.archive = nil
	c.archived = false
	return nil
}

// Administer calls do with a new client.
func (c *Cluster) Administer(do func(*admin.Admin) error, opts ...client.Option) error {
	cl, err := c.Client(nil, opts...)
	if err != nil {
		return err
	}
	defer func() { _ = cl.Close() }()
	return do(admin.New(cl))
}

// GroupID returns the ID of the cluster's Raft group.
func (c *Cluster) GroupID(ctx context.Context) (id string, err error) {
	err = c.callCluster(ctx, func(ctx context.Context, cl pb.ClusterClient) error {
		status, err := cl.Status(ctx, &pb.StatusRequest{})
		id = status.GetCluster().GetGroupId()
		return err
	})
	return id, err
}

// TakeImage copies the directory of a node, which may be running, and returns the path of the copy.
func (c *Cluster) TakeImage(id string) (string, error) {
	image, err := os.MkdirTemp(c.cfg.Dir, id+".image")
	if err != nil {
		return "", err
	}
	if err := c.backend.(*sim).host(id).CopyDir(image); err != nil {
		return "", fmt.Errorf("take an image of %s: %w", id, err)
	}

	c.Record("image", "image of %s", id)
	return image, nil
}

// Revert kills a node if it is running, and gives it the result of TakeImage as its directory.
func (c *Cluster) Revert(id, image string) error {
	if err := c.Kill(id); err != nil {
		return err
	}
	c.backend.(*sim).host(id).SetDir(image)
	c.Record("revert", "revert %s", id)
	return nil
}

// Failures returns the errors of the nodes that have stopped by themselves.
func (c *Cluster) Failures() map[string]error {
	failures := map[string]error{}
	for _, id := range c.Running() {
		if err := c.backend.(*sim).host(id).Process().Failure(); err != nil {
			failures[id] = err
		}
	}
	return failures
}

// ReplaceGroup takes the steps of docs/runbooks/quorum-loss.md that precede 'stave recover'. It starts all nodes with
// empty directories as a Raft group that awaits a restore, and lets the tablet servers adopt that group. It returns the
// states that the survivors had in their directories.
func (c *Cluster) ReplaceGroup(ctx context.Context, lostGroup string, survivors []string) ([]admin.Source, error) {
	if err := c.KillProcess(slices.Concat(c.Tablets(), c.Nodes())...); err != nil {
		return nil, err
	}
	sources, err := c.saveDirectories(ctx, survivors)
	if err != nil {
		return nil, err
	}

	c.backend.(*sim).replaceGroup(lostGroup)
	if err := c.Wipe(c.Nodes()...); err != nil {
		return nil, err
	}
	if err := c.Start(slices.Concat(c.Nodes(), c.Tablets())...); err != nil {
		return nil, err
	}

	c.Record("new-group", "start a new Raft group")
	return sources, nil
}

// AsNode returns the options of a client that may restore a state into a new Raft group.
func (c *Cluster) AsNode() []client.Option {
	if !c.cfg.TLS {
		return nil
	}
	return []client.Option{client.WithCertsDir(c.CertsDir(c.ids[0]))}
}

// saveDirectories returns a snapshot of each stopped node.
func (c *Cluster) saveDirectories(ctx context.Context, ids []string) (sources []admin.Source, err error) {
	for _, id := range ids {
		var saved bytes.Buffer
		if err := stave.BackupDirectory(ctx, c.backend.dir(id), &saved); err != nil {
			return nil, err
		}

		source, err := admin.ReadSource(id, bytes.NewReader(saved.Bytes()))
		if err != nil {
			return nil, err
		}
		sources = append(sources, source)
	}
	return sources, nil
}

func (s *sim) replaceGroup(lost string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.lostGroup = lost
}

func (s *sim) replacedGroup() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.lostGroup
}

// SkipAgeHold skips the hours for which a restore or a clock jump suspends the expiry of partitions. The tablet
// servers are down meanwhile, because their leases expire early.
func (c *Cluster) SkipAgeHold(ctx context.Context) error {
	leader, err := c.AwaitLeader(ctx, "")
	if err != nil {
		return err
	}

	s := c.backend.(*sim)
	node := s.host(leader).Process().Server().Node()
	state, err := node.Read(ctx, raftnode.Stale)
	if err != nil {
		return err
	}
	held := time.Duration(state.Cluster().Held()) * time.Millisecond
	if held == 0 {
		return nil
	}

	c.Count("clock-skip")
	if err := c.KillProcess(c.Tablets()...); err != nil {
		return err
	}

	// The lease clock ignores a step of more than a second, so it misses those that another goroutine reads.
	const step = 900 * time.Millisecond
	total := held + time.Minute
	for _, id := range c.Nodes() {
		if id == leader {
			s.host(id).Clock.Skip(total, step)
		} else {
			s.host(id).Clock.Jump(total)
		}
	}

	// The leader reads its clock for each command, even for an invalid one that never enters the log.
	invalid := raftnode.Submission{Command: catalog.Revoke{TokenID: "-", Permission: catalog.Some(catalog.Permission{})}}
	for batch := range slices.Chunk(slices.Repeat([]raftnode.Submission{invalid}, int(total/step)+1), 256) {
		outcomes := node.SubmitAll(ctx, batch)
		if err := outcomes[len(outcomes)-1].Err; !errors.Is(err, catalog.ErrInvalidArgument) {
			return fmt.Errorf("skip %s on %s: %w", total, leader, err)
		}
	}

	c.Record("skip", "skip %s", total)
	return c.Start(c.Tablets()...)
}
