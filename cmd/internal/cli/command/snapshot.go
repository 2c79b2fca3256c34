package command

import (
	"context"
	"fmt"
	"io"
	"strings"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/server/backup"
	"github.com/stavedb/stave/s3backup"
)

const s3Scheme = "s3://"

// OpenBackupStore returns the backup store for a directory or for s3://BUCKET/PREFIX. It does not
// contact the store.
func OpenBackupStore(url string) (backup.Store, error) {
	switch {
	case strings.HasPrefix(url, s3Scheme):
		return s3backup.Open(url)
	case strings.Contains(url, "://"):
		return nil, fmt.Errorf("invalid location %q: must be a directory or %sBUCKET/PREFIX", url, s3Scheme)
	}
	return backup.Directory(url), nil
}

// OpenBackupFile splits an object store URL into the backup repository and the backup name, which
// is the last path element. If url is a local path, it returns remote=false.
func OpenBackupFile(url string) (p *backup.Repository, name string, remote bool, err error) {
	if !strings.HasPrefix(url, s3Scheme) {
		return nil, "", false, nil
	}

	address, query, _ := strings.Cut(url, "?")
	i := strings.LastIndex(address, "/")
	name = address[i+1:]
	if !backup.IsName(name) {
		return nil, "", true, fmt.Errorf("%q is not a backup: use 'stave snapshot list' to list backups", url)
	}

	address = address[:i]
	if query != "" {
		address += "?" + query
	}

	store, err := s3backup.Open(address)
	return backup.New(store), name, true, err
}

// SaveSnapshot streams a snapshot from the cluster to w. It returns the stream's first message,
// which contains the response header.
func (conn *Connection) SaveSnapshot(
	ctx context.Context, request *pb.SnapshotSaveRequest, w io.Writer,
) (*pb.SnapshotChunk, error) {
	stream, err := conn.Cluster.SnapshotSave(ctx, request)
	if err != nil {
		return nil, err
	}

	var first *pb.SnapshotChunk
	last := false
	err = Receive(stream, func(r *pb.SnapshotChunk) error {
		if first == nil {
			first = r
		}
		last = r.GetLast()
		_, err := w.Write(r.GetData())
		return err
	})
	if err != nil {
		return nil, err
	}
	if !last {
		return nil, &catalog.Error{Code: catalog.ErrUnavailable, Message: "the snapshot stream ended unexpectedly"}
	}
	return first, nil
}
