package kubernetes

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"

	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/consensus"
)

const (
	recordSuffix = "-created"
	// claimKey is the key of the record that identifies the volume which may create the cluster.
	claimKey = "claim"
	// claimFile holds the same value in that volume, so that an interrupted attempt recognizes its own record.
	claimFile = "CREATE.claim"
	// noClaim matches no volume.
	noClaim = "none: the cluster is older than this record"
)

func recordCommand(inv *command.Invocation) *cobra.Command {
	return &cobra.Command{
		Use: "record STATEFULSET POD DIR", Short: "Record the creation of a cluster in a ConfigMap",
		Annotations: command.WorksOffline(),
		Long: `Create the ConfigMap STATEFULSET-created unless it exists. If the first pod creates it while
its data directory DIR is empty, approve the creation of a cluster as 'stave cluster create' does.
Later volumes get no approval. A pod that has data restores a missing ConfigMap.`,
		Example: "  stave kubernetes record stave stave-0 /var/lib/stave",
		RunE: func(c *cobra.Command, args []string) error {
			api, err := connect(inv)
			if err != nil {
				return command.Localf("%w", err)
			}

			v := volume{statefulSet: args[0], pod: args[1], dir: args[2]}
			outcome, err := v.recordCreation(c.Context(), api)
			if err != nil {
				return command.Localf("%w", err)
			}
			inv.Notice("%s", outcome)
			return nil
		},
	}
}

// volume is the data directory of a pod.
type volume struct{ statefulSet, pod, dir string }

// recordCreation runs before each start of a pod, and describes what it did.
func (v volume) recordCreation(ctx context.Context, api *apiClient) (outcome string, err error) {
	if !consensus.IsNew(v.dir) {
		// A member must be able to restart while the API is unavailable.
		if _, err := api.createOnce(ctx, v.record(noClaim)); err != nil {
			return fmt.Sprintf("this volume belongs to a cluster, but its record could not be checked: %s", err), nil
		}
		return "this volume belongs to a cluster", nil
	}
	if v.pod != v.statefulSet+"-0" {
		return "this volume is empty; only the first pod creates a cluster", nil
	}

	approved, err := v.claimCreation(ctx, api)
	if err != nil {
		return "", err
	}
	if approved {
		return "this volume will create the cluster", nil
	}
	return fmt.Sprintf("this volume is empty, but the ConfigMap %s records that the cluster was already created; "+
		"see \"Replace a lost volume\" in docs/runbooks/kubernetes-recovery.md", v.statefulSet+recordSuffix), nil
}

// claimCreation approves the creation if this volume is the first to write the record. The record comes first,
// so that no cluster exists without one.
func (v volume) claimCreation(ctx context.Context, api *apiClient) (approved bool, err error) {
	path := filepath.Join(v.dir, claimFile)
	claim, err := loadOrCreateClaim(path)
	if err != nil {
		return false, err
	}

	stored, err := api.createOnce(ctx, v.record(claim))
	if err != nil {
		return false, err
	}
	if stored.Data[claimKey] == claim {
		if err := consensus.ApproveCreation(v.dir); err != nil {
			return false, err
		}
	}

	// The claim must not renew an approval that the server has discarded.
	if err := os.Remove(path); err != nil {
		return false, err
	}
	return consensus.IsCreationApproved(v.dir), nil
}

func (v volume) record(claim string) object {
	record := newObject("ConfigMap", v.statefulSet, recordSuffix)
	record.Data[claimKey] = claim
	record.Data["purpose"] = "While this ConfigMap exists, pods with empty volumes do not create another cluster."
	return record
}

func loadOrCreateClaim(path string) (string, error) {
	data, err := os.ReadFile(path)
	if !errors.Is(err, fs.ErrNotExist) {
		return string(data), err
	}

	claim := rand.Text()
	file := platform.AtomicFile{Path: path}
	return claim, file.Replace([]byte(claim))
}
