package tablet

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	bolt "go.etcd.io/bbolt"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/platform"
)

// originTolerance is how far clocks may differ, and how far the stored origin.RenewTime may be behind.
const originTolerance = time.Minute

// origin identifies the cluster that the server's data belongs to. Other clusters use the same table IDs for
// different tables. It is zero until the data is first used.
type origin struct {
	Cluster, Group string
	// RenewTime is when that group last granted or renewed a lease, in Unix milliseconds.
	RenewTime int64
}

// Claimer records which cluster owns shared storage. A Store that embeds [SharedStore] must implement it, so that
// no other cluster can make the store overwrite or delete data.
type Claimer interface {
	// Claim returns the cluster ID that is stored with the data. If there is none, it first stores clusterID,
	// atomically and durably. Start calls it before any method of Store.
	Claim(ctx context.Context, clusterID string) (owner string, err error)
}

// ClaimDirectory implements [Claimer] for a shared file system, with the file "cluster-id" in dir.
// To hand the data to another cluster, write that cluster's ID to the file.
func ClaimDirectory(dir, clusterID string) (owner string, err error) {
	path := filepath.Join(dir, "cluster-id")
	if _, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) {
		if err := createOnce(path, clusterID+"\n"); err != nil {
			return "", err
		}
	}
	data, err := os.ReadFile(path)
	return strings.TrimSpace(string(data)), err
}

// createOnce atomically creates a file, unless it exists.
func createOnce(path, content string) error {
	dir := filepath.Dir(path)
	if err := os.MkdirAll(dir, 0o750); err != nil {
		return err
	}
	f, err := os.CreateTemp(dir, ".claim-*")
	if err != nil {
		return err
	}
	defer os.Remove(f.Name()) //nolint:errcheck // a leftover file is harmless

	_, writeErr := f.WriteString(content)
	syncErr := f.Sync()
	closeErr := f.Close()
	if err := errors.Join(writeErr, syncErr, closeErr); err != nil {
		return err
	}

	if err := os.Link(f.Name(), path); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	return syncDirectory(dir)
}

func (s *Server) origin() origin {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.mu.origin
}

// awaitCluster retries checkCluster while the cluster is unavailable.
func (s *Server) awaitCluster(ctx context.Context) error {
	for failures := 0; ; failures++ {
		_, err := s.checkCluster(ctx)
		if err == nil || !isTransient(err) {
			return err
		}

		s.cfg.Logger.Warn("cluster is unavailable, retrying", "error", err)
		if platform.Sleep(ctx, backoff(failures)) != nil {
			return fmt.Errorf("%w (last attempt: %w)", context.Cause(ctx), err)
		}
	}
}

// checkCluster returns the client's cluster, provided that it may use the server's data. It writes nothing to the
// cluster, and fails with a transient error while that awaits a restore.
func (s *Server) checkCluster(ctx context.Context) (*pb.ClusterState, error) {
	status, err := pb.NewClusterClient(s.client).Status(ctx, &pb.StatusRequest{
		Consistency: &pb.Consistency{Level: pb.ConsistencyLevel_CONSISTENCY_LEVEL_LINEARIZABLE},
	})
	if err != nil {
		return nil, fmt.Errorf("identify the cluster: %w", err)
	}

	found := status.GetCluster()
	if err := s.origin().check(found, s.cfg.AdoptFrom); err != nil {
		return nil, err
	}

	claimer, ok := s.cfg.Store.(Claimer)
	if !ok {
		return found, nil
	}
	owner, err := claimer.Claim(ctx, found.GetClusterId())
	if err != nil {
		return nil, fmt.Errorf("claim the storage: %w", err)
	}
	if owner != found.GetClusterId() {
		return nil, wrongCluster("the storage belongs to cluster %q, but the client is connected to cluster %s; "+
			"correct the endpoints, or replace the stored ID to hand the data to that cluster", owner, found.GetClusterId())
	}
	return found, nil
}

// check returns an error unless data with this origin may be used with the cluster.
func (o origin) check(c *pb.ClusterState, adoptFrom string) error {
	if o.Cluster == "" || o.Group == c.GetGroupId() || o.Group == adoptFrom {
		return nil
	}

	advice := fmt.Sprintf("correct the endpoints, or set Config.AdoptFrom to %q to hand the data over", o.Group)
	if o.Cluster != c.GetClusterId() {
		return wrongCluster("the data belongs to cluster %s, but the client is connected to cluster %s; %s",
			o.Cluster, c.GetClusterId(), advice)
	}

	// A replacement starts after its predecessor has stopped. A group that ran alongside it is a copy.
	started := time.UnixMilli(int64(c.GetIncarnation().GetNumber()))
	if overlap := time.UnixMilli(o.RenewTime).Sub(started); overlap > originTolerance {
		return wrongCluster("cluster %s exists twice: the client is connected to Raft group %s, "+
			"but group %s still used the data %s after that one started; %s",
			o.Cluster, c.GetGroupId(), o.Group, overlap.Round(time.Second), advice)
	}
	return nil
}

func wrongCluster(format string, args ...any) error {
	return &catalog.Error{Code: catalog.ErrInvalidArgument, Message: fmt.Sprintf(format, args...)}
}

// claimedCluster returns the value for catalog.RegisterServer.ClusterID. It is empty if the data was used, but
// not provably by this cluster, which must then recognize the directory.
func (s *Server) claimedCluster(c *pb.ClusterState) string {
	isUsed := s.dataIdentity().Incarnation != 0
	if isUsed && s.origin().Cluster != c.GetClusterId() {
		return ""
	}
	return c.GetClusterId()
}

// putOrigin reads the origin inside the transaction, so that it cannot overwrite a newer one.
func (s *Server) putOrigin(tx *bolt.Tx) error {
	return put(tx, identityTable, originKey, new(s.origin()))
}

// saveRenewTime keeps the stored origin.RenewTime current until the server stops.
func (s *Server) saveRenewTime() {
	saved := s.origin()
	for platform.Sleep(s.ctx, originTolerance) == nil {
		current := s.origin()
		if current == saved {
			continue
		}
		if err := s.dir.db.Update(s.putOrigin); err != nil {
			s.cfg.Logger.Warn("writing a checkpoint failed", "error", err)
			continue
		}
		saved = current
	}
}
