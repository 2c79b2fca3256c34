package tables

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/base/plural"
	"github.com/stavedb/stave/internal/protocol/wire"
)

// ReshardCommand returns 'stave reshard'.
func ReshardCommand(inv *command.Invocation) *cobra.Command {
	var buckets *int32
	var cancel, adopt, yes bool
	c := &cobra.Command{
		Use: "reshard DB.T [KEY=VALUE ...] --buckets N", Short: "Change the bucket count of existing rows",
		Long: `Give a partition, or a table without partitions, another bucket count while it is being read
and written. The tablet servers copy the rows to a successor with a new ID. Requests then
pause briefly, and the successor takes over the name. The old files are kept for the table's
grace period, which defaults to 24 hours; 'stave purge' deletes them earlier. Until then,
consumers that read in rounds can finish the old buckets and continue in the new ones. Writers
with a checkpoint of offsets must start again.

The command waits and shows the progress. Interrupting it does not stop the reshard; run it
again to wait, or with --cancel to stop. The copy continues after restarts and failovers, and its
speed is limited by 'stave cluster limits --reshard-rate'.
For future partitions, use 'stave table rescale'.

If a recovery has restored a state from before a reshard, the rows are not served until you
decide: --adopt serves the successor's rows. Only 'stave recover' can give those up.`,
		Example: `  stave reshard shop.orders dt=2026-11-30 --buckets 16
  stave reshard shop.users --buckets 16
  stave reshard shop.users --cancel`,
	}

	c.RunE = func(c *cobra.Command, args []string) error {
		spec, err := command.ParseSpec(args[1:])
		if err != nil {
			return err
		}

		cmd := catalog.ReshardTable{Table: args[0], Partition: wire.PropertiesFromProto(spec), Cancel: cancel, Adopt: adopt}
		switch {
		case adopt && cancel, adopt && buckets != nil:
			return command.Usagef("--adopt cannot be combined with --cancel or --buckets")
		case cancel && buckets != nil:
			return command.Usagef("--cancel cannot be combined with --buckets")
		case cancel || adopt:
			return inv.Call(c.Context(), func(ctx context.Context, conn *command.Connection) error {
				return endReshard(ctx, inv, conn, cmd, spec)
			})
		case buckets == nil:
			return command.Usagef("--buckets is required")
		}

		cmd.Buckets = *buckets
		return inv.Stream(c.Context(), func(ctx context.Context, conn *command.Connection) error {
			return reshard(ctx, inv, conn, cmd, spec, yes)
		})
	}

	f := c.Flags()
	command.OptionalFlag(f, f.Int32Var, &buckets, "buckets", 0, "new bucket count")
	f.BoolVar(&cancel, "cancel", false, "stop the reshard, and delete what it has copied")
	f.BoolVar(&yes, "yes", false, "confirm the sample keys of a source with one bucket without a prompt")
	f.BoolVar(&adopt, "adopt", false, "serve the rows of a successor that the restored state lacks")
	return c
}

// awaitReshard starts a reshard if necessary, and shows its progress until it ends.
func awaitReshard(
	ctx context.Context,
	inv *command.Invocation,
	conn *command.Connection,
	cmd catalog.ReshardTable,
) error {
	bar := progressBar{inv: inv, isTerminal: command.IsTerminal(inv.Stderr)}
	defer bar.finish()
	return conn.Client.Reshard(ctx, cmd, func(r *catalog.Reshard) {
		if !r.SamplesOnly {
			bar.show(r)
		}
	})
}

// confirmKeys asks whether the sample keys are right. It first removes the unconfirmed reshard, so that nothing is left
// after a refusal or an interruption.
func confirmKeys(
	ctx context.Context,
	inv *command.Invocation,
	conn *command.Connection,
	cmd catalog.ReshardTable,
	samples string,
	yes bool,
) error {
	if _, err := conn.Client.Do(
		ctx,
		catalog.ReshardTable{Table: cmd.Table, Partition: cmd.Partition, Cancel: true},
	); err != nil {
		return err
	}

	inv.Warn("the source has one bucket, so the keys that the tablet servers read from its rows (Resharder.Columns) " +
		"cannot be checked; with wrong keys, clients would no longer find the rows")
	inv.Warn("sample keys: %s", samples)
	return inv.Confirm(ctx, yes, "Do your clients route the rows of "+cmd.Table+" by such keys?")
}

func reshard(
	ctx context.Context, inv *command.Invocation, conn *command.Connection, cmd catalog.ReshardTable,
	spec map[string]string, yes bool,
) error {
	err := awaitReshard(ctx, inv, conn, cmd)
	if unconfirmed, ok := errors.AsType[*client.UnconfirmedKeysError](err); ok {
		if err := confirmKeys(ctx, inv, conn, cmd, unconfirmed.SampleKeys, yes); err != nil {
			return err
		}
		cmd.KeysConfirmed = true
		err = awaitReshard(ctx, inv, conn, cmd)
	}

	switch {
	case errors.Is(err, client.ErrReshardCanceled):
		return command.Localf("%w; the rows are unchanged", err)
	case errors.Is(err, client.ErrReshardFailed):
		return command.Localf(
			"%w; its copy was deleted, and the rows are unchanged; free space, and run the command again",
			err,
		)
	case err != nil && ctx.Err() != nil:
		return command.Localf(
			"interrupted, but the reshard continues; run the command again to wait for it, or with --cancel to stop it")
	case err != nil:
		return err
	}

	ctx, cancel := inv.WithTimeout(ctx)
	defer cancel()
	return showSource(ctx, inv, conn, cmd.Table, spec)
}

func endReshard(
	ctx context.Context, inv *command.Invocation, conn *command.Connection, cmd catalog.ReshardTable,
	spec map[string]string,
) error {
	result, err := conn.Client.Do(ctx, cmd)
	if err != nil {
		return err
	}
	if !result.Changed {
		inv.Warn("no reshard was in progress")
	}
	return showSource(ctx, inv, conn, cmd.Table, spec)
}

// showSource prints the table or partition that has the name now.
func showSource(
	ctx context.Context, inv *command.Invocation, conn *command.Connection, table string, spec map[string]string,
) error {
	if len(spec) == 0 {
		r, err := conn.Catalog.GetTable(ctx, &pb.GetTableRequest{Table: table})
		if err != nil {
			return err
		}
		return showTable(inv, r)
	}

	r, err := conn.Catalog.GetPartition(ctx, &pb.GetPartitionRequest{Table: table, Spec: spec})
	if err != nil {
		return err
	}
	return showPartitions(inv, r, r.GetTable(), r.GetPartition())
}

// progressBar redraws one line on a terminal. Elsewhere, it prints a line for each tenth. Each setback has its own line.
type progressBar struct {
	inv        *command.Invocation
	isTerminal bool
	last       string // identifies the progress that was printed
	setback    string // the last one
	// samples has the backlogs of the last minute, oldest first.
	samples []backlogSample
}

type backlogSample struct {
	time    time.Time
	records int64
}

// The remaining time follows from the last minute, once there are two seconds of samples.
const (
	minRateWindow = 2 * time.Second
	maxRateWindow = time.Minute
)

// remaining records the backlog at a time, and estimates when it is gone. It returns 0 unless the backlog shrinks.
func (b *progressBar) remaining(r *catalog.Reshard, now time.Time) time.Duration {
	isUnreported := func(c catalog.BucketCopy) bool { return c.Stage == catalog.CopyPending }
	if slices.ContainsFunc(r.Copies, isUnreported) {
		b.samples = nil // the total is not known yet
		return 0
	}

	copied, total := r.Progress()
	b.samples = append(b.samples, backlogSample{time: now, records: total - copied})
	b.samples = slices.DeleteFunc(b.samples, func(s backlogSample) bool { return now.Sub(s.time) > maxRateWindow })

	window := now.Sub(b.samples[0].time)
	gained := b.samples[0].records - (total - copied)
	if window < minRateWindow || gained <= 0 {
		return 0
	}

	const longest = 365 * 24 * time.Hour
	estimate := float64(window) * float64(total-copied) / float64(gained)
	return time.Duration(min(estimate, float64(longest))).Round(time.Second)
}

const (
	barCells  = 20
	clearLine = "\r\x1b[K"
)

func (b *progressBar) show(r *catalog.Reshard) {
	percent := percentCopied(r)
	text := progressText(r, b.remaining(r, time.Now()))

	setback := r.Setback()
	if setback != "" && setback != b.setback { // it is too long to be redrawn
		b.finish()
		b.inv.Warn("%s", setback)
	}
	b.setback = setback

	if b.isTerminal {
		b.last = "drawn"
		cells := percent * barCells / 100
		bar := strings.Repeat("#", cells) + strings.Repeat("-", barCells-cells)
		b.print(clearLine + "[" + bar + "] " + text)
		return
	}

	if step := fmt.Sprint(percent / 10); step != b.last {
		b.last = step
		b.inv.Warn("%s", text)
	}
}

func (b *progressBar) finish() {
	if b.isTerminal && b.last != "" {
		b.print(clearLine)
	}
}

func (b *progressBar) print(text string) {
	_, _ = fmt.Fprint(b.inv.Stderr, text) // there is nowhere else to report the error
}

func percentCopied(r *catalog.Reshard) int {
	copied, total := r.Progress()
	return int(100 * float64(copied) / float64(max(total, 1)))
}

// progressText describes a reshard in one line.
func progressText(r *catalog.Reshard, remaining time.Duration) string {
	text := r.Phase().String()
	if copied, total := r.Progress(); total > 0 {
		text += fmt.Sprintf(", %d%% (%d of %s)", percentCopied(r), copied, plural.Count(total, "record"))
	}
	if remaining > 0 {
		text += ", about " + remaining.String() + " left"
	}
	if r.Obstacle != "" {
		text += ", waiting"
	}
	return text
}

// reshardSuffix returns the suffix for the name of a table or partition that is being resharded.
func reshardSuffix(p *pb.Reshard) string {
	r := wire.ReshardFromProto(p)
	if r == nil {
		return ""
	}
	if r.HasFailed {
		return fmt.Sprintf(" (the reshard to %d has failed)", r.Buckets)
	}
	return fmt.Sprintf(" (resharding to %d, %d%%)", r.Buckets, percentCopied(r))
}
