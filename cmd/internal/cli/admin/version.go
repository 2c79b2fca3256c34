package admin

import (
	"fmt"
	"runtime"

	"github.com/spf13/cobra"

	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/protocol/wire"
	"github.com/stavedb/stave/raftnode"
	"github.com/stavedb/stave/snapshots"
)

// buildVersion is the JSON output of 'stave version'.
type buildVersion struct {
	Version        string `json:"version"`
	Commit         string `json:"commit"`
	Date           string `json:"date"`
	Go             string `json:"go"`
	Platform       string `json:"platform"`
	FeatureLevel   uint32 `json:"feature_level"`
	SnapshotFormat uint8  `json:"snapshot_format"`
	ExportFormat   uint32 `json:"export_format"`
}

func readVersion() buildVersion {
	b := raftnode.ReadBuild()
	return buildVersion{
		Version: b.Version, Commit: b.Commit, Date: b.Date, Go: runtime.Version(),
		Platform:     runtime.GOOS + "/" + runtime.GOARCH,
		FeatureLevel: uint32(state.CurrentLevel), SnapshotFormat: snapshots.Version, ExportFormat: wire.ExportFormat,
	}
}

// VersionCommand returns 'stave version'.
func VersionCommand(inv *command.Invocation) *cobra.Command {
	return &cobra.Command{
		Use: "version", Short: "Show the version of stave and its file formats",
		Annotations: command.WorksOffline(),
		Example:     "  stave version -o json",
		RunE: func(*cobra.Command, []string) error {
			v := readVersion()
			g := command.NewGrid()
			g.Add("version", v.Version)
			g.Add("commit", v.Commit+" "+v.Date)
			g.Add("go", v.Go+" "+v.Platform)
			g.Add("feature level", v.FeatureLevel)
			g.Add("formats", fmt.Sprintf("snapshot %d, export %d", v.SnapshotFormat, v.ExportFormat))
			return inv.Show(v, g)
		},
	}
}
