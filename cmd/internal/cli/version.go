package cli

import (
	"fmt"
	"runtime"

	"github.com/spf13/cobra"

	"github.com/stavedb/stave/catalog/state"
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

func (a *app) versionCommand() *cobra.Command {
	return &cobra.Command{
		Use: "version", Short: "Show the version of stave and its file formats",
		Annotations: worksOffline(),
		Example:     "  stave version -o json",
		RunE: func(*cobra.Command, []string) error {
			v := readVersion()
			g := newGrid()
			g.add("version", v.Version)
			g.add("commit", v.Commit+" "+v.Date)
			g.add("go", v.Go+" "+v.Platform)
			g.add("feature level", v.FeatureLevel)
			g.add("formats", fmt.Sprintf("snapshot %d, export %d", v.SnapshotFormat, v.ExportFormat))
			return a.show(v, g)
		},
	}
}

func (a *app) completionCommand() *cobra.Command {
	return &cobra.Command{
		Use: "completion bash|zsh|fish|powershell", Short: "Generate a shell completion script",
		Annotations: worksOffline(),
		Example:     "  source <(stave completion bash)",
		ValidArgs:   []cobra.Completion{"bash", "zsh", "fish", "powershell"},
		RunE: func(c *cobra.Command, args []string) error {
			root := c.Root()
			out := c.OutOrStdout()
			switch args[0] {
			case "bash":
				return root.GenBashCompletionV2(out, true)
			case "zsh":
				return root.GenZshCompletion(out)
			case "fish":
				return root.GenFishCompletion(out, true)
			case "powershell":
				return root.GenPowerShellCompletionWithDesc(out)
			}
			return usagef("unsupported shell %q: must be bash, zsh, fish or powershell", args[0])
		},
	}
}
