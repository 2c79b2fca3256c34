package cluster

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave/admin"
	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/wire"
	"github.com/stavedb/stave/internal/testing/tabletserver"
)

// TabletIDs returns the host names of the tablet servers. The index of a name is the server's ID.
func (c Config) TabletIDs() []string {
	var ids []string
	for i := range c.Tablets {
		ids = append(ids, fmt.Sprint("t", i))
	}
	return ids
}

func (c Config) isTablet(host string) bool { return slices.Contains(c.TabletIDs(), host) }

func (c Config) delayFile() string { return filepath.Join(c.Dir, "delayed-isr-changes") }

func (c Config) faultsDir() string { return filepath.Join(c.Dir, "tablet-faults") }

func (c Config) copyDir(id string) string { return filepath.Join(c.Dir, "tablet-copies", id) }

func (c Config) sharedDir() string {
	if !c.SharedStorage {
		return ""
	}
	return filepath.Join(c.Dir, "buckets")
}

// tablet returns the configuration of a tablet server.
func (c Config) tablet(b backend, id string) tabletserver.Config {
	cfg := tabletserver.Config{
		ID: catalog.ServerID(slices.Index(c.TabletIDs(), id)), Dir: b.dir(id), Addr: b.apiAddr(id), NoSync: c.NoSync,
		CertsDir: c.certsDir(ClientHost), DelayFile: c.delayFile(), SharedDir: c.sharedDir(),
		FaultDir: filepath.Join(c.faultsDir(), id), Replication: c.Replication,
	}
	for i := range c.Nodes {
		cfg.Endpoints = append(cfg.Endpoints, b.apiAddr(nodeID(i)))
	}
	return cfg
}

// Tablets returns the host names of the tablet servers. Start, Stop, Kill, Pause, PowerLoss and the
// network faults accept them like node IDs.
func (c *Cluster) Tablets() []string { return c.cfg.TabletIDs() }

// SharedDir returns the directory that the tablet servers share, or "" if there is none.
func (c *Cluster) SharedDir() string { return c.cfg.sharedDir() }

// ReplicatesRows reports whether the cluster has tablet servers that replicate their rows.
func (c *Cluster) ReplicatesRows() bool { return c.Supports(ReplicatedRows) == nil }

// NoSync reports whether the tablet servers acknowledge rows that they have not synced.
func (c *Cluster) NoSync() bool { return c.cfg.NoSync }

// Wipe kills tablet servers if they are running, and deletes their files.
func (c *Cluster) Wipe(ids ...string) error {
	return c.damage("wipe", ids, os.RemoveAll)
}

// InjectTabletFault injects a fault into tablet servers, until Heal. They need not be running.
func (c *Cluster) InjectTabletFault(f tabletserver.Fault, ids ...string) error {
	for _, id := range ids {
		if err := f.Inject(filepath.Join(c.cfg.faultsDir(), id)); err != nil {
			return err
		}
	}
	c.Record("tablet-fault", "tablet-fault %s %s", f, strings.Join(ids, " "))
	return nil
}

func (c *Cluster) hasTabletFaults() bool {
	_, err := os.Stat(c.cfg.faultsDir())
	return err == nil
}

// countTabletEffects counts the runs of tablet servers that each fault has affected.
func (c *Cluster) countTabletEffects() {
	for _, id := range c.Tablets() {
		text, _ := os.ReadFile(c.cfg.logFile(id)) // a server may have logged nothing
		for _, f := range tabletserver.Faults {
			for range bytes.Count(text, []byte(f.EffectMessage())) {
				c.Count(string(f))
			}
		}
	}
}

// CopyDir copies the files of a tablet server at one instant, like a volume snapshot. The server may be running.
func (c *Cluster) CopyDir(id string) error {
	if err := os.RemoveAll(c.cfg.copyDir(id)); err != nil {
		return err
	}

	if err := os.MkdirAll(c.cfg.copyDir(id), 0o755); err != nil { // the server may have no files
		return err
	}

	err := c.whileSuspended(id, func() error { return copyIfExists(c.cfg.copyDir(id), c.backend.dir(id)) })
	if err != nil {
		return fmt.Errorf("copy the directory of %s: %w", id, err)
	}
	c.Record("copy-dir", "copy-dir %s", id)
	return nil
}

// whileSuspended calls do while a tablet server cannot change its files.
func (c *Cluster) whileSuspended(id string, do func() error) error {
	if c.Kind() == Sim {
		synctest.Wait()
		return do()
	}

	const signalTime = 50 * time.Millisecond // signals are asynchronous
	if c.IsDown(id) || c.IsPaused(id) {
		time.Sleep(signalTime)
		return do()
	}

	if err := c.backend.pause(id); err != nil {
		return err
	}
	time.Sleep(signalTime)
	err := do()
	resumeErr := c.backend.resume(id)
	return errors.Join(err, resumeErr)
}

// RestoreDir kills a tablet server if it is running, and replaces its files with those of its last CopyDir.
func (c *Cluster) RestoreDir(id string) error {
	if _, err := os.Stat(c.cfg.copyDir(id)); err != nil {
		return fmt.Errorf("the directory of %s has not been copied", id)
	}

	return c.damage("restore-dir", []string{id}, func(dir string) error {
		if err := os.RemoveAll(dir); err != nil {
			return err
		}
		return copyIfExists(dir, c.cfg.copyDir(id))
	})
}

// copyIfExists copies a directory. A server that was wiped has none.
func copyIfExists(to, from string) error {
	if _, err := os.Stat(from); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return os.CopyFS(to, os.DirFS(from))
}

// unsyncedLost is the effect of a crash that loses writes.
const unsyncedLost = "unsynced-lost"

// dropUnsynced undoes the writes that a stopped tablet server has not synced.
func (c *Cluster) dropUnsynced(dir string) error {
	lost, err := tabletserver.DropUnsynced(dir)
	if lost {
		c.Count(unsyncedLost)
	}
	return err
}

func (c *Cluster) damage(kind string, ids []string, do func(dir string) error) error {
	if err := c.KillProcess(ids...); err != nil {
		return err
	}
	for _, id := range ids {
		if err := do(c.backend.dir(id)); err != nil {
			return fmt.Errorf("%s %s: %w", kind, id, err)
		}
		c.Record(kind, "%s %s", kind, id)
	}
	return nil
}

// DelayISRChanges holds back the ISR changes of all tablet servers until DeliverISRChanges.
func (c *Cluster) DelayISRChanges() error {
	err := tabletserver.DelayISRChanges(c.cfg.delayFile())
	c.Record("delay-isr", "delay-isr")
	return err
}

// DelayedISRChanges returns the requests that are being held back.
func (c *Cluster) DelayedISRChanges() ([]*pb.AdjustISRRequest, error) {
	return tabletserver.DelayedISRChanges(c.cfg.delayFile())
}

func (c *Cluster) delaysISRChanges() bool {
	_, err := os.Stat(c.cfg.delayFile())
	return !errors.Is(err, fs.ErrNotExist)
}

// DeliverISRChanges sends the requests that were held back to the cluster, and stops delaying new
// ones. If the cluster does not respond, it returns an error and all requests remain delayed.
func (c *Cluster) DeliverISRChanges(ctx context.Context) error {
	if !c.delaysISRChanges() {
		return nil
	}

	requests, err := c.DelayedISRChanges()
	if err != nil {
		return err
	}

	cl, err := c.Client(nil)
	if err != nil {
		return err
	}
	defer func() { _ = cl.Close() }()

	for _, r := range requests {
		response, err := pb.NewPlacementClient(cl).AdjustISR(ctx, r)
		code := api.CodeOf(err)
		rejected := code == catalog.ErrFenced || code == catalog.ErrSessionExpired
		if err != nil && !rejected {
			return fmt.Errorf("deliver an ISR change: %w", err)
		}
		if slices.Contains(wire.ResultFromProto(response.GetResult()).Buckets, catalog.Done) {
			c.Count("late-isr-accepted")
		} else {
			c.Count("late-isr-rejected")
		}
	}

	err = os.Remove(c.cfg.delayFile())
	c.Record("deliver-isr", "deliver-isr: %d requests", len(requests))
	return err
}

// Replicas returns the replicas of a bucket of an unpartitioned table.
func (c *Cluster) Replicas(ctx context.Context, table string, bucket catalog.BucketID) ([]catalog.ServerID, error) {
	cl, err := c.Client(nil)
	if err != nil {
		return nil, err
	}
	defer func() { _ = cl.Close() }()

	t, _, err := cl.Table(ctx, table)
	if err != nil {
		return nil, err
	}
	for id, b := range t.Placement.Buckets() {
		if id == int(bucket) {
			return slices.Clone(b.Replicas), nil
		}
	}
	return nil, fmt.Errorf("table %s has no bucket %d", table, bucket)
}

// Move starts moving a bucket of an unpartitioned table to the given replicas.
func (c *Cluster) Move(ctx context.Context, table string, bucket catalog.BucketID, to []catalog.ServerID) error {
	cl, err := c.Client(nil)
	if err != nil {
		return err
	}
	defer func() { _ = cl.Close() }()

	t, _, err := cl.Table(ctx, table)
	if err != nil {
		return err
	}

	move := catalog.Move{Bucket: catalog.BucketRef{Table: t.ID, Bucket: bucket}, To: to}
	if _, err := cl.Do(ctx, catalog.Reassign{Moves: []catalog.Move{move}}); err != nil {
		return err
	}

	c.Record("move", "move bucket %d to %v", bucket, to)
	return nil
}

// Backup returns a snapshot of the cluster's state.
func (c *Cluster) Backup(ctx context.Context) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, StepTimeout)
	defer cancel()

	var snapshot bytes.Buffer
	err := c.Administer(func(a *admin.Admin) error {
		_, err := a.Backup(ctx, &snapshot, admin.BackupOptions{})
		return err
	})
	return snapshot.Bytes(), err
}

// Restore restores a snapshot that fits in one message.
func (c *Cluster) Restore(ctx context.Context, snapshot []byte) error {
	return c.callCluster(ctx, func(ctx context.Context, cl pb.ClusterClient) error {
		for {
			err := sendRestore(ctx, cl, &pb.SnapshotRestoreRequest{Data: snapshot, Last: true})
			if err == nil {
				c.Record("restore", "restore")
				return nil
			}
			if !errors.Is(err, catalog.ErrNotLeader) || ctx.Err() != nil {
				return err
			}
			Sleep(ctx, 100*time.Millisecond)
		}
	})
}

func sendRestore(ctx context.Context, cl pb.ClusterClient, req *pb.SnapshotRestoreRequest) error {
	stream, err := cl.SnapshotRestore(ctx)
	if err != nil {
		return err
	}
	_ = stream.Send(req) // reported below
	_, err = stream.CloseAndRecv()
	return err
}

// RenewCopies replaces the copies that restore-dir uses. Older ones would bring back what the operator has given up.
func (c *Cluster) RenewCopies() error {
	for _, id := range c.Tablets() {
		if err := c.CopyDir(id); err != nil {
			return err
		}
	}
	return nil
}
