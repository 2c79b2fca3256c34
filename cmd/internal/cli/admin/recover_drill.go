package admin

import (
	"bytes"
	"context"
	"errors"
	"os"

	"github.com/spf13/cobra"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/consensus"
	"github.com/stavedb/stave/raftnode"
	"github.com/stavedb/stave/snapshots"
)

// drill is the JSON output of 'stave recover drill'.
type drill struct {
	ClusterID       string `json:"cluster_id"`
	SourceClusterID string `json:"source_cluster_id"`
	SourceRevision  uint64 `json:"source_revision,string"`
}

func recoverDrill(inv *command.Invocation) *cobra.Command {
	var node stave.Config
	c := &cobra.Command{
		Use: "drill SOURCE", Short: "Create a separate cluster from a copied data directory or a snapshot (offline)",
		Long: `Create a one-node cluster in --data-dir that has the data and permissions of SOURCE, but its own
cluster ID and none of the original's addresses. The original's nodes, connected clients and
tablet servers reject it. Start it with 'stave server', and add nodes with --join.

SOURCE is a snapshot, a backup file, or the data directory of any one node, which must be a
copy or belong to a stopped node. SOURCE is not modified.`,
		Example: "  stave recover drill /mnt/copy-of-n1 --data-dir drill",
		RunE: func(c *cobra.Command, args []string) error {
			return runDrill(c.Context(), inv, args[0], node)
		},
	}

	c.Flags().StringVar(&node.Dir, "data-dir", "", "empty data directory for the new cluster (required)")
	c.Flags().StringVar(&node.ID, "id", "n1", "node ID of the new cluster's first member")
	return c
}

func runDrill(ctx context.Context, inv *command.Invocation, path string, node stave.Config) error {
	if node.Dir == "" {
		return command.Usagef("--data-dir is required: specify an empty directory for the new cluster")
	}
	if !consensus.IsNew(node.Dir) {
		return command.Localf("--data-dir %s is not empty: specify a new directory", node.Dir)
	}

	source, err := readDrillSource(ctx, path)
	if errors.Is(err, raftnode.ErrDirInUse) {
		return command.Localf("%w: its node is running; use the result of 'stave snapshot save' instead", err)
	}
	if err != nil {
		return command.Localf("read %s: %w", path, err)
	}
	if source.Incarnation().IsZero() || source.AwaitsRestore() {
		return command.Localf("%s contains no data: use another node's directory, or a backup", path)
	}

	id, err := createCopy(ctx, source, node)
	if err != nil {
		return command.Localf("create the cluster in %s: %w; try again with a new directory", node.Dir, err)
	}

	out := drill{ClusterID: id, SourceClusterID: source.Cluster().ID, SourceRevision: uint64(source.Revision())}
	start := "stave server --id " + node.ID + " --data-dir " + node.Dir +
		" --raft-addr 127.0.0.1:8601 --api-addr 127.0.0.1:8401 --http-addr 127.0.0.1:8501"
	if source.HasPrincipals() {
		start += " --certs-dir DIR"
	}
	inv.Notice("start the copy, for example with: %s", start)

	g := command.NewGrid("CLUSTER", "COPY OF", "AT REVISION")
	g.Add(out.ClusterID, out.SourceClusterID, out.SourceRevision)
	return inv.Show(out, g)
}

func readDrillSource(ctx context.Context, path string) (*state.State, error) {
	info, err := os.Stat(path)
	if err != nil {
		return nil, err
	}
	if info.IsDir() {
		st, _, err := raftnode.ReplayDir(ctx, path, os.TempDir())
		return st, err
	}

	st, _, err := loadSnapshotFile(path)
	return st, err
}

// createCopy restores a state into a new node that has no ports, and returns the new cluster's ID.
func createCopy(ctx context.Context, source *state.State, node stave.Config) (_ string, err error) {
	var snapshot bytes.Buffer
	if err := snapshots.Write(&snapshot, snapshots.Content{State: source.WithoutRestore()}); err != nil {
		return "", err
	}

	node.AwaitRestore = true // so that an interrupted drill does not leave an empty cluster that serves
	srv, err := stave.Start(ctx, node)
	if err != nil {
		return "", err
	}
	defer func() { err = errors.Join(err, srv.Close()) }()

	if source.HasPrincipals() {
		if err := raftnode.RequireTLS(node.Dir); err != nil {
			return "", err
		}
	}

	// No holder of the original's locks and leases can reach the copy, so it needs no grace period.
	_, err = srv.Node().Restore(ctx, &snapshot, raftnode.AsCopy(), raftnode.WithGracePeriod(0))
	if err != nil {
		return "", err
	}
	return srv.Node().Status().ClusterID, nil
}
