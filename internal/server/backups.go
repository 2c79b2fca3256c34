package server

import (
	"context"
	"io"
	"slices"
	"time"

	"google.golang.org/grpc"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/server/backup"
	"github.com/stavedb/stave/snapshots"
)

// listPatience is how long a request waits for the backup destination to be listed.
const listPatience = 5 * time.Second

// queryBackups describes the node's backup destination. It returns nil if there is none.
func (s *Server) queryBackups(ctx context.Context, st *state.State) *pb.BackupStatus {
	repo := s.cfg.Backups
	if repo == nil {
		return nil
	}
	if !CallerPermissions(ctx).Allows(catalog.Operator, catalog.AllDatabases) {
		return &pb.BackupStatus{Error: "listing them requires this node's certificate, or an operator whom a leader confirms"}
	}

	ctx, cancel := beforeDeadline(ctx)
	defer cancel()
	ctx, cancel = context.WithTimeout(ctx, listPatience)
	defer cancel()

	listed := make(chan *pb.BackupStatus, 1)
	go func() { listed <- listLatest(ctx, repo, st) }()
	select {
	case status := <-listed:
		return status
	case <-ctx.Done(): // a system call on a hung mount cannot be canceled
		return &pb.BackupStatus{Location: repo.String(), Error: repo.String() + " does not respond"}
	}
}

// listLatest compares the backups of each group by revision, because a clock may have been wrong.
func listLatest(ctx context.Context, repo *backup.Repository, st *state.State) *pb.BackupStatus {
	status := &pb.BackupStatus{Location: repo.String()}
	files, err := repo.List(ctx)
	if err != nil {
		status.Error = err.Error()
		return status
	}

	// A node without a state cannot know its cluster's ID. Its callers have a node's certificate.
	knowsCluster := !st.AwaitsRestore() && st.Cluster().ID != ""
	for _, f := range files {
		if knowsCluster && f.Cluster != st.Cluster().ID {
			continue
		}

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
		return Reject(catalog.ErrAuthorization, "%s has permissions, but node %s has no TLS, so anyone could read it", name, s.id)
	}
	return s.sendFile(f, s.header(st), out)
}
