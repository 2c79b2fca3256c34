package server

import (
	"context"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/server/backup"
	"github.com/stavedb/stave/snapshots"
)

// listPatience is how long a request waits for the backup destination to be listed.
const listPatience = 5 * time.Second

// queryBackups describes the node's backup destination. It returns nil if there is none. Nothing forces the members to
// share a destination, so the description has an error unless it covers the backups of all members that respond.
func (s *Server) queryBackups(ctx context.Context, st *state.State) *pb.BackupStatus {
	if !CallerPermissions(ctx).Allows(catalog.Operator, catalog.AllDatabases) {
		return s.denyBackups()
	}

	ctx, cancel := beforeDeadline(ctx)
	defer cancel()
	ctx, cancel = context.WithTimeout(ctx, listPatience)
	defer cancel()

	var listings map[string][]byte
	var query sync.WaitGroup
	query.Go(func() { listings = s.node.Monitor().QueryBackupListings(ctx) })
	own := s.listOwnBackups(ctx)
	query.Wait()

	dropForeignBackups(own, st)
	if own.GetError() != "" {
		return own
	}
	if gap := findBackupGap(own, listings, st); gap != "" {
		return &pb.BackupStatus{Location: own.GetLocation(), Latest: own.GetLatest(), Error: gap}
	}
	return own
}

// denyBackups is the description for a caller who may not list the backups.
func (s *Server) denyBackups() *pb.BackupStatus {
	if s.cfg.Backups == nil {
		return nil
	}
	return &pb.BackupStatus{Error: "listing them requires this node's certificate, or an operator whom a leader confirms"}
}

// findBackupGap returns why other members may have more recent backups than those in own, or "" if they do not.
func findBackupGap(own *pb.BackupStatus, listings map[string][]byte, st *state.State) string {
	var gaps []string
	for _, id := range slices.Sorted(maps.Keys(listings)) {
		theirs := &pb.BackupStatus{}
		if err := proto.Unmarshal(listings[id], theirs); err != nil {
			theirs.Error = err.Error()
		}
		if theirs.GetError() != "" {
			gaps = append(gaps, fmt.Sprintf("node %s: %s", id, theirs.GetError()))
		}

		dropForeignBackups(theirs, st)
		for _, b := range theirs.GetLatest() {
			covers := func(o *pb.Backup) bool { return o.GetGroupId() == b.GetGroupId() && o.GetRevision() >= b.GetRevision() }
			if !slices.ContainsFunc(own.GetLatest(), covers) {
				gaps = append(gaps, fmt.Sprintf("node %s has the backup %s in %s", id, b.GetName(), theirs.GetLocation()))
			}
		}
	}

	if len(gaps) == 0 {
		return ""
	}
	return strings.Join(gaps, "; ") + "; give all nodes the same working destination, " +
		"or specify the latest backups as sources and skip those of the nodes"
}

// dropForeignBackups removes the backups of other clusters. A node without a state cannot know its cluster's ID, but
// its callers have a node's certificate.
func dropForeignBackups(status *pb.BackupStatus, st *state.State) {
	knowsCluster := !st.AwaitsRestore() && st.Cluster().ID != ""
	isForeign := func(b *pb.Backup) bool { return b.GetClusterId() != st.Cluster().ID }
	if status != nil && knowsCluster {
		status.Latest = slices.DeleteFunc(status.Latest, isForeign)
	}
}

func (s *Server) encodeOwnBackups(ctx context.Context) ([]byte, error) {
	return proto.Marshal(s.listOwnBackups(ctx))
}

// listOwnBackups returns nil if the node has no backup destination.
func (s *Server) listOwnBackups(ctx context.Context) *pb.BackupStatus {
	repo := s.cfg.Backups
	if repo == nil {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, listPatience)
	defer cancel()

	listed := make(chan *pb.BackupStatus, 1)
	go func() { listed <- listLatest(ctx, repo) }()
	select {
	case status := <-listed:
		return status
	case <-ctx.Done(): // a system call on a hung mount cannot be canceled
		return &pb.BackupStatus{Location: repo.String(), Error: repo.String() + " does not respond"}
	}
}

// listLatest compares the backups of each group by revision, because a clock may have been wrong.
func listLatest(ctx context.Context, repo *backup.Repository) *pb.BackupStatus {
	status := &pb.BackupStatus{Location: repo.String()}
	files, err := repo.List(ctx)
	if err != nil {
		status.Error = err.Error()
		return status
	}

	for _, f := range files {
		b := &pb.Backup{
			Name: f.Name, ClusterId: f.Cluster, GroupId: f.Group, Revision: f.Revision, CreateTimeMs: f.At.UnixMilli(),
		}
		i := slices.IndexFunc(status.GetLatest(), func(other *pb.Backup) bool { return other.GetGroupId() == f.Group })
		switch {
		case i < 0:
			status.Latest = append(status.Latest, b)
		case f.Revision > status.GetLatest()[i].GetRevision():
			status.Latest[i] = b
		}
	}
	return status
}

// sendBackup sends a file from the backup destination. That may be shared with other clusters, so only a cluster that
// could restore the file may read it: one that awaits a restore, and has TLS if the file has permissions.
func (s *service) sendBackup(name string, out grpc.ServerStreamingServer[pb.SnapshotChunk]) error {
	st := s.node.State()
	switch {
	case !st.AwaitsRestore():
		return Reject(catalog.ErrInvalidArgument, "backup is %q, but the cluster does not await a restore", name)
	case s.cfg.Backups == nil:
		return Reject(catalog.ErrInvalidArgument, "backup is %q, but node %s has no backup destination", name, s.id)
	}

	isRequested := func(b *pb.Backup) bool { return b.GetName() == name }
	if !slices.ContainsFunc(s.queryBackups(out.Context(), st).GetLatest(), isRequested) {
		return Reject(catalog.ErrInvalidArgument, "backup %q is not among the latest ones that node %s can list", name, s.id)
	}

	f, free, err := s.spool()
	if err != nil {
		return err
	}
	defer free()

	if err := s.cfg.Backups.Fetch(out.Context(), name, f); err != nil {
		return Reject(catalog.ErrInvalidArgument, "%s", err)
	}
	if _, err := f.Seek(0, io.SeekStart); err != nil {
		return spoolError(err)
	}

	header, err := snapshots.Inspect(f)
	if err != nil {
		return Reject(catalog.ErrCorruptMessage, "%s: %s", name, err)
	}
	if header.Rows.Principals > 0 && s.node.TLS() == nil {
		return Reject(
			catalog.ErrAuthorization,
			"%s has permissions, but node %s has no TLS, so anyone could read it",
			name,
			s.id,
		)
	}
	return s.sendFile(f, s.header(st), out)
}
