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
	"github.com/stavedb/stave/internal/protocol/feed"
)

// originTolerance is how far clocks may differ, and how far the stored origin.RenewTime may be behind.
const originTolerance = time.Minute

// origin identifies the cluster that the server's data belongs to. Other clusters use the same table IDs for
// different tables. It is zero until the data is first used.
type origin struct {
	Cluster, Group string
	// RenewTime is when that group last granted or renewed a lease, in Unix milliseconds.
	RenewTime int64
	// InheritTime is when that group took the data from another one without Config.AdoptFrom, or 0.
	InheritTime int64 `since:"1"`
}

// probation is how long Server.withholdInherited applies. It lets all servers on shared storage join.
const probation = 10 * time.Minute

// handTo returns the origin after a registration with a cluster that has passed the check.
func (o origin) handTo(c *pb.ClusterState, adoptFrom string, now time.Time) origin {
	next := origin{Cluster: c.GetClusterId(), Group: c.GetGroupId(), RenewTime: now.UnixMilli()}
	if o.Group == next.Group {
		next.InheritTime = o.InheritTime
	} else if o.isInheritedBy(c, adoptFrom) {
		next.InheritTime = next.RenewTime
	}
	return next
}

func (o origin) isInheritedBy(c *pb.ClusterState, adoptFrom string) bool {
	return o.Group != "" && o.Group != c.GetGroupId() && o.Group != adoptFrom
}

// withholdInherited returns the deletions of a feed update that may run. A test cluster that was restored out of the
// original's reach looks like its replacement, and may have dropped tables that the original still has. The server
// therefore acknowledges the deletions that it finds on arrival, but keeps the data. The caller must hold s.mu.
func (s *Server) withholdInherited(step *feed.Step) []feed.Deletion {
	o := &s.mu.origin
	isOnProbation := o.InheritTime != 0 && o.RenewTime-o.InheritTime < probation.Milliseconds()
	if !isOnProbation || !step.Snapshot || len(step.Deletions) == 0 {
		return step.Deletions
	}

	for _, d := range step.Deletions {
		s.mu.reg.queueAck(Deletion(d))
	}
	s.warn(topicKeptData, fmt.Sprintf("Raft group %s dropped or moved data before this server had joined it, and that "+
		"data was kept. If the group is the right one, delete the data, for example with DeleteOrphans", o.Group))
	return nil
}

// checkInheritance rejects a group that has inherited this server's ID, but has used it with another directory. It
// would treat this one as empty.
func (s *Server) checkInheritance(ctx context.Context, c *pb.ClusterState, owner origin) error {
	if s.dir == nil || !owner.isInheritedBy(c, s.cfg.AdoptFrom) {
		return nil
	}

	record, err := s.readRegistration(ctx)
	if errors.Is(err, catalog.ErrServerNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	if record.DirectoryID != s.dir.DirectoryID {
		return wrongCluster("Raft group %s has its own tablet server %d; correct the endpoints, "+
			"or set Config.AdoptFrom to %q to hand the data over", c.GetGroupId(), s.cfg.ID, owner.Group)
	}
	return nil
}

// claimFormat encodes the fields of an origin for a Claimer.
const claimFormat = "cluster %q group %q renewed %d inherited %d"

func (o origin) record() string {
	return fmt.Sprintf(claimFormat, o.Cluster, o.Group, o.RenewTime, o.InheritTime)
}

// Claimer records which cluster owns shared storage. A Store that embeds [SharedStore] must implement it, so that
// no other cluster can make the store overwrite or delete data.
type Claimer interface {
	// Claim returns the record, a line of text, that is stored with the data. If there is none, or if replace is true,
	// it first stores the given one, atomically and durably. Each server calls it before any method of Store, and then
	// once a minute. Calls may be concurrent.
	Claim(ctx context.Context, record string, replace bool) (stored string, err error)
}

// ClaimDirectory implements [Claimer] for a shared file system, with the file "cluster-id" in dir.
func ClaimDirectory(dir, record string, replace bool) (stored string, err error) {
	path := filepath.Join(dir, "cluster-id")
	if replace {
		return record, platform.AtomicFile{Path: path}.Replace([]byte(record + "\n"))
	}

	if _, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) {
		if err := createOnce(path, record+"\n"); err != nil {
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
		_, _, err := s.checkCluster(ctx)
		if err == nil || !isTransient(err) {
			return err
		}

		s.cfg.Logger.Warn("cluster is unavailable, retrying", "error", err)
		if platform.Sleep(ctx, backoff(failures)) != nil {
			return fmt.Errorf("%w (last attempt: %w)", context.Cause(ctx), err)
		}
	}
}

// checkCluster returns the client's cluster, provided that it may use the server's data, and the origin of that data.
// It writes nothing to the cluster, and fails with a transient error while that awaits a restore.
func (s *Server) checkCluster(ctx context.Context) (*pb.ClusterState, origin, error) {
	status, err := pb.NewClusterClient(s.client).Status(ctx, &pb.StatusRequest{
		Consistency: &pb.Consistency{Level: pb.ConsistencyLevel_CONSISTENCY_LEVEL_LINEARIZABLE},
	})
	if err != nil {
		return nil, origin{}, fmt.Errorf("identify the cluster: %w", err)
	}

	found := status.GetCluster()
	if found.GetAwaitsRestore() { // its ID is not final
		return nil, origin{}, &catalog.Error{Code: catalog.ErrUnavailable, Message: "the cluster is waiting for a restore"}
	}
	if err := s.origin().check(found, s.cfg.AdoptFrom); err != nil {
		return nil, origin{}, err
	}

	owner, err := s.checkClaim(ctx, found)
	if err != nil {
		return nil, origin{}, err
	}
	return found, owner, s.checkInheritance(ctx, found, owner)
}

// checkClaim returns the origin of the store's data, provided that it may be used with the cluster. It claims unused
// storage.
func (s *Server) checkClaim(ctx context.Context, c *pb.ClusterState) (origin, error) {
	claimer, ok := s.cfg.Store.(Claimer)
	if !ok {
		return s.origin(), nil
	}

	first := origin{Cluster: c.GetClusterId(), Group: c.GetGroupId(), RenewTime: time.Now().UnixMilli()}
	stored, err := claimer.Claim(ctx, first.record(), false)
	if err != nil {
		return origin{}, fmt.Errorf("claim the storage: %w", err)
	}

	var owner origin
	_, err = fmt.Sscanf(stored, claimFormat, &owner.Cluster, &owner.Group, &owner.RenewTime, &owner.InheritTime)
	if err != nil {
		return origin{}, wrongCluster("the storage has the invalid record %q; delete it to hand the data to cluster %s",
			stored, first.Cluster)
	}
	return owner, owner.check(c, s.cfg.AdoptFrom)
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

// keepOriginSaved keeps the stored origin current until the server stops.
func (s *Server) keepOriginSaved() {
	select {
	case <-s.ready:
	case <-s.ctx.Done():
		return
	}

	var saved origin
	if s.dir != nil { // the registration has saved it
		saved = s.origin()
	}
	for {
		if current := s.origin(); current != saved {
			err := s.saveOrigin()
			s.warnOf(topicOrigin, "a copy of the cluster could take the data; check the storage: failed to record its use", err)
			if err == nil {
				saved = current
			}
		}
		if platform.Sleep(s.ctx, originTolerance) != nil {
			return
		}
	}
}

func (s *Server) saveOrigin() error {
	if claimer, ok := s.cfg.Store.(Claimer); ok {
		if _, err := claimer.Claim(s.ctx, s.origin().record(), true); err != nil {
			return err
		}
	}
	if s.dir == nil {
		return nil
	}
	return s.dir.db.Update(s.putOrigin)
}
