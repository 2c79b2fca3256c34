package admin

import (
	"context"
	"io"
	"os"

	"github.com/spf13/cobra"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/snapshots"
)

func snapshotRepair(inv *command.Invocation) *cobra.Command {
	return &cobra.Command{
		Use: "repair FILE OUTPUT", Short: "Repair a snapshot whose state violates an invariant (offline)",
		Annotations: command.WorksOffline(),
		Long: `Write a copy of the snapshot FILE that can be restored, and list the changes. FILE is not
modified, and OUTPUT must not exist.

The repair recreates missing databases and parent znodes, raises ID counters, resets the
leaders of inconsistent buckets, and removes the rows that are still invalid. Review the
changes before you restore OUTPUT. A file with a wrong checksum cannot be repaired.`,
		Example: "  stave snapshot repair broken.stave repaired.stave",
		RunE:    func(c *cobra.Command, args []string) error { return repairFile(c.Context(), inv, args[0], args[1]) },
	}
}

// repairResult is the JSON output of 'stave snapshot repair'.
type repairResult struct {
	Changes []string `json:"changes"`
}

func repairFile(ctx context.Context, inv *command.Invocation, source, output string) error {
	if _, err := os.Lstat(output); err == nil || output == "-" {
		return command.Usagef("cannot write the repaired snapshot to %s: specify a new file", output)
	}

	var broken *state.State
	load := func(r io.Reader) (snapshots.Header, error) {
		s, err := snapshots.ReadUnverified(r, state.CurrentLevel)
		if err != nil {
			return snapshots.Header{}, err
		}
		if !s.State.HasHash(s.Header.Hash) {
			inv.Notice("the rows do not match the state hash, so some are missing or altered: " +
				"prefer a snapshot from another node")
		}
		broken = s.State
		return s.Header, nil
	}
	err := withSnapshot(ctx, inv, source, func(path string) error {
		_, err := checkSnapshot(path, load)
		return err
	})
	if err != nil {
		return err
	}

	repaired, changes, err := broken.Repair()
	if err != nil {
		return &catalog.Error{Code: catalog.ErrInvariantViolated, Message: source + ": " + err.Error()}
	}
	write := func(w io.Writer) error { return snapshots.Write(w, snapshots.Content{State: repaired}) }
	if err := command.WriteVerifiedFile(output, write, snapshots.VerifyChecksums); err != nil {
		return err
	}

	if len(changes) == 0 && !inv.WantsJSON() {
		return inv.Print("no row needed a repair\n")
	}
	g := command.NewGrid("CHANGE")
	for _, change := range changes {
		g.Add(change)
	}
	return inv.Show(repairResult{Changes: append([]string{}, changes...)}, g)
}
