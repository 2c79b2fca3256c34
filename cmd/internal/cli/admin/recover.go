package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/stavedb/stave/admin"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/base/shellquote"
	"github.com/stavedb/stave/internal/protocol/health"
	"github.com/stavedb/stave/snapshots"
)

// recoveryReport is the JSON output of 'stave recover'.
type recoveryReport struct {
	Situation situation `json:"situation"`
	// Plan has the lines of the table output.
	Plan []string `json:"plan"`
	// Sources lists the states that were compared, and Source is the name of the most recent one.
	Sources []listedSource `json:"sources"`
	Source  string         `json:"source,omitempty"`
	// AdoptFrom is the value for tablet.Config.AdoptFrom, if the state is for a new Raft group.
	AdoptFrom string `json:"adopt_from,omitempty"`

	// The remaining fields describe what was done.
	Restored       bool            `json:"restored"`
	Saved          string          `json:"saved,omitempty"`
	Tokens         []restoredToken `json:"restored_tokens,omitempty"`
	ElectedBuckets int             `json:"elected_buckets"`
	EmptiedBuckets int             `json:"emptied_buckets"`
}

type listedSource struct {
	Name     string    `json:"name"`
	GroupID  string    `json:"group_id"`
	Term     uint64    `json:"term,string"`
	Revision uint64    `json:"revision,string"`
	At       time.Time `json:"at"`
}

// recovery is one run of 'stave recover'.
type recovery struct {
	inv     *command.Invocation
	flags   restoreFlags
	request admin.Recovery
	report  recoveryReport

	isAccessConfirmed bool // by a flag
}

// errDryRun stops a recovery after its plan.
var errDryRun = errors.New("dry run")

// RecoverCommand returns 'stave recover'.
func RecoverCommand(inv *command.Invocation) *cobra.Command {
	r := &recovery{inv: inv, report: recoveryReport{Sources: []listedSource{}}}
	var lost []int32
	var reshards string
	c := &cobra.Command{
		Use: "recover [SOURCE ...]", Short: "Recover after losing the quorum, several machines, or recent history",
		Long: `Find out what the cluster has lost, show the plan, and carry it out after a confirmation. If you
are not sure what to do, run the command without arguments: it prints the next steps. An
interrupted command can be repeated.

If a majority of the nodes is lost, move the surviving data directories aside, and start all nodes
with empty ones and --await-restore. Run 'stave cluster create' on one of them. The command
compares each SOURCE with the backups of those nodes, and restores the most recent state. A SOURCE
is the data directory of a stopped node, a snapshot file, the URL of a backup, or - for standard
input. With TLS, use a node's certificate.

If health reports ROLLED_BACK, the command restores SOURCE, or else the cluster's own state.

A restored state lacks later revocations, so the plan lists its permissions and tokens. Confirm
them at the prompt or with --confirm-access, and leave out those that were revoked with --revoke.

It then waits for every tablet server that is not listed in --lost, elects the most recent
surviving log of each bucket without a leader, and waits until the replacements have copied the
rows. This causes DATA LOSS for rows that only the lost servers had.

If a table or partition was resharded after the restored state, the command stops and names it.
Repeat it with --reshards successor to serve all of its rows.

To replace a single node or machine, use 'stave replace'. To rehearse a restore, or to undo a
mistake, use 'stave snapshot restore'.`,
		Example: `  stave recover
  stave recover /var/lib/stave.old from-n3.stave --lost 1,2`,
	}

	limit := defineWait(c, machineWait)
	c.RunE = func(c *cobra.Command, args []string) (err error) {
		r.request.Restore, err = r.flags.parse(args)
		if err != nil {
			return err
		}
		r.request.Reshards, err = parseReshardChoice(reshards)
		if err != nil {
			return err
		}
		r.isAccessConfirmed = r.isAccessConfirmed || len(r.request.Revoke) > 0
		r.request.AccessConfirmed = r.isAccessConfirmed || inv.IsInteractive() // approve then prompts
		for _, id := range lost {
			r.request.Lost = append(r.request.Lost, catalog.ServerID(id))
		}

		ctx, cancel, err := limit.start(c.Context())
		if err != nil {
			return err
		}
		defer cancel()
		return r.withSources(ctx, args, func() error { return r.run(ctx) })
	}

	r.flags.define(c, "only show the plan")
	f := c.Flags()
	f.Int32SliceVar(&lost, "lost", nil, "comma-separated IDs of the tablet servers whose disks are gone")
	f.BoolVar(&r.request.AllowEmpty, "allow-empty", false, "restart buckets empty if no surviving server has a copy")
	f.StringVar(
		&reshards,
		"reshards",
		"",
		"rows to serve after a reshard that the restored state lacks: successor or source",
	)
	f.BoolVar(&r.isAccessConfirmed, "confirm-access", false, "accept all permissions and tokens that the plan lists")
	f.StringArrayVar(&r.request.Revoke, "revoke", nil,
		"principal or token ID to leave out of the restored state; accepts the others (can be repeated)")
	f.StringVar(&r.request.Operator, "operator", "",
		"principal that gets the operator role, if --revoke names the last one")
	f.BoolVar(&r.request.SkipBackups, "skip-backups", false, "ignore the nodes' backups, even if one is more recent")
	return c
}

func parseReshardChoice(text string) (admin.ReshardChoice, error) {
	switch text {
	case "":
		return 0, nil
	case "successor":
		return admin.ServeSuccessors, nil
	case "source":
		return admin.ServeSources, nil
	}
	return 0, command.Usagef("invalid --reshards %q: must be successor or source", text)
}

// withSources adds the named sources to the request, and calls do while their files are open.
func (r *recovery) withSources(ctx context.Context, names []string, do func() error) error {
	if len(names) == 0 {
		return do()
	}

	return withSnapshot(ctx, r.inv, names[0], func(path string) error {
		file, err := os.Open(path)
		if err != nil {
			return command.Localf("open snapshot: %w", err)
		}
		defer file.Close() //nolint:errcheck // the file is read-only

		source, err := admin.ReadSource(names[0], file)
		if err != nil {
			return err
		}
		r.request.Sources = append(r.request.Sources, source)
		return r.withSources(ctx, names[1:], do)
	})
}

func (r *recovery) run(ctx context.Context) error {
	var best admin.Source
	hasSources := len(r.request.Sources) > 0
	if hasSources {
		var err error
		best, err = admin.MostRecent(r.request.Sources)
		if err != nil {
			return err
		}
	}

	status, unreachable := r.queryStatus(ctx)
	if unreachable != nil && command.ExitCode(unreachable) != command.ExitUnavailable {
		return unreachable
	}
	d := assess(status, best.GroupID)

	// A cluster that has just been started may need a moment. Any sources show that the operator is at the last step.
	waitsForCluster := d.needsOperator() && hasSources && !r.flags.dryRun
	if waitsForCluster {
		r.inv.Notice("waiting for a new cluster; start its nodes with empty directories and --await-restore, "+
			"run 'stave cluster create DIR' on one of them, and %s", health.AdoptStep(best.GroupID))
		var err error
		status, err = r.awaitQuorum(ctx)
		if err != nil {
			return err
		}
		d = assess(status, best.GroupID)
	}

	// A node's own state may lag, so it can only show that there is no quorum.
	if !d.needsOperator() {
		var err error
		status, err = r.queryLatestStatus(ctx)
		if err != nil {
			return err
		}
		d = assess(status, best.GroupID)
	}

	r.report.Situation = d.situation
	if d.needsOperator() {
		return r.stopForOperator(d, best, unreachable)
	}

	isRequested := hasSources || len(r.request.Lost) > 0
	if d.situation != hasQuorum || isRequested {
		return r.execute(ctx, status)
	}
	if err := r.say(d.lines...); err != nil {
		return err
	}

	// The command does not succeed while a bucket has no leader, which is also what an interrupted one leaves.
	if status.GetCounts().GetLeaderlessBuckets() > 0 {
		return r.execute(ctx, status)
	}
	return r.finish()
}

// queryStatus uses a new connection, because a client stays with the first cluster that it reaches.
func (r *recovery) queryStatus(ctx context.Context) (status *pb.StatusResponse, err error) {
	err = r.inv.Call(ctx, func(ctx context.Context, conn *command.Connection) (err error) {
		status, err = majorityStatus(ctx, r.inv, conn, nil)
		if err != nil || status.GetMajority() {
			return err
		}

		// The steps for a lost quorum name the backup destination.
		withBackups, err := conn.Cluster.Status(ctx, &pb.StatusRequest{QueryBackups: true})
		status.Backup = withBackups.GetBackup()
		return err
	})
	if err != nil {
		return nil, err
	}
	if command.HasCondition(status, "REMOVED") {
		return nil, command.Localf("node %s was removed from the cluster and does not know its current state: "+
			"specify another node with --endpoints", status.GetNodeId())
	}
	return status, nil
}

// queryLatestStatus is a linearizable read, and so waits for a quorum.
func (r *recovery) queryLatestStatus(ctx context.Context) (status *pb.StatusResponse, err error) {
	err = r.inv.Stream(ctx, func(ctx context.Context, conn *command.Connection) error {
		return retryStep(ctx, r.inv, "reach the cluster", func(ctx context.Context) (err error) {
			status, err = majorityStatus(ctx, r.inv, conn, command.Linearizable())
			return command.WithQuorumHint(err)
		})
	})
	return status, err
}

// awaitQuorum returns the first status of a cluster that works, and meanwhile reports why there is none.
func (r *recovery) awaitQuorum(ctx context.Context) (*pb.StatusResponse, error) {
	reported := map[string]bool{}
	for {
		if err := platform.Sleep(ctx, memberPause); err != nil {
			return nil, &catalog.Error{Code: catalog.ErrUnavailable, Message: "no cluster with a quorum has responded; " +
				"run 'stave recover' without arguments to see why"}
		}

		status, err := r.queryStatus(ctx)
		if err != nil && command.ExitCode(err) != command.ExitUnavailable {
			return nil, err
		}
		if !assess(status, "").needsOperator() {
			return status, nil
		}

		cause := fmt.Sprintf("node %s of Raft group %s has no quorum", status.GetNodeId(), groupOf(status))
		if err != nil {
			cause = err.Error()
		}
		if !reported[cause] && ctx.Err() == nil {
			reported[cause] = true
			r.inv.Notice("still waiting: %s", cause)
		}
	}
}

// stopForOperator prints the steps that only the operator can take. cause is the reason why no node has responded.
func (r *recovery) stopForOperator(d diagnosis, best admin.Source, cause error) error {
	if len(r.request.Sources) > 0 {
		r.report.AdoptFrom = best.GroupID
		if err := r.showSources(r.request.Sources, best); err != nil {
			return err
		}
	}
	if err := r.say(d.lines...); err != nil {
		return err
	}
	if err := r.finish(); err != nil {
		return err
	}

	switch {
	case r.flags.dryRun:
		return nil
	case cause != nil:
		return command.Advise(cause, "take the steps above")
	}
	return &catalog.Error{Code: catalog.ErrUnavailable, Message: "the cluster has no quorum; take the steps above"}
}

func (r *recovery) execute(ctx context.Context, status *pb.StatusResponse) error {
	var result admin.RecoveryResult
	err := r.inv.Stream(ctx, func(ctx context.Context, conn *command.Connection) (err error) {
		r.request.Approve = func(plan admin.RecoveryPlan) error {
			if err := r.approve(ctx, plan, status); err != nil {
				return err
			}
			if hasLostDisks := len(r.request.Lost) > 0 || status.GetCluster().GetAwaitsRestore(); hasLostDisks {
				remindOfLostKeys(r.inv, conn)
			}
			return nil
		}
		result, err = r.inv.Admin(conn).Recover(ctx, r.request)
		return err
	})
	if errors.Is(err, errDryRun) {
		return r.finish()
	}
	if err != nil {
		return err
	}

	r.report.Restored = result.Restore != nil
	r.report.ElectedBuckets = result.Elected
	r.report.EmptiedBuckets = result.Emptied

	done := []string{"The cluster is recovered."}
	if r.report.Restored {
		r.report.Saved = result.Restore.Saved
		done = append(done, "Restart its clients, unless they follow restores.")
	}
	for _, id := range unreachableMembers(status) {
		replace := shellquote.Stave("replace", id)
		done = append(done, fmt.Sprintf("Node %s did not respond. If it is lost, run: %s", id, replace))
	}
	if err := r.say(done...); err != nil {
		return err
	}
	return r.finish()
}

// approve shows a plan, and asks for confirmation.
func (r *recovery) approve(ctx context.Context, plan admin.RecoveryPlan, status *pb.StatusResponse) error {
	lines := plan.Notes
	hasTabletServers := status.GetCounts().GetServers() > 0
	if plan.Restore != nil {
		if err := r.showSources(plan.Compared, *plan.Restore); err != nil {
			return err
		}
		lines = append(lines, fmt.Sprintf("Restore %s. It has no writes after %s.",
			plan.Restore.Name, timeText(plan.Restore.Time.UnixMilli())))
	}

	if status.GetCluster().GetAwaitsRestore() && plan.Restore != nil {
		st, err := loadSource(*plan.Restore)
		if err != nil {
			return err
		}
		r.noteReplacement(st)
		hasTabletServers = st.Counts().Servers > 0
	}

	lines = append(lines, r.describeAccess(plan.Access)...)
	if hasTabletServers {
		lines = append(lines, "Wait for the tablet servers, and elect the most recent log of each bucket without a leader.")
	}
	if len(r.request.Lost) > 0 {
		lines = append(lines, fmt.Sprintf("Give up the rows that only tablet servers %v had, and wait until their "+
			"replacements have copied the others.", r.request.Lost))
	}
	if r.request.AllowEmpty {
		lines = append(lines, "Restart the buckets without their rows of which no tablet server has a complete copy.")
	}
	if r.request.Reshards == admin.ServeSources {
		reshards := cmp.Or(strings.Join(plan.Reshards, ", "), "what the tablet servers first report as resharded")
		lines = append(lines, fmt.Sprintf("Give up the rows that were written after the reshard of %s.", reshards))
	}
	if err := r.say(lines...); err != nil {
		return err
	}

	if r.flags.dryRun {
		return errDryRun
	}
	if len(plan.Access) > 0 && r.inv.IsInteractive() {
		const question = "Is all of this access still valid? If not, repeat the command with --revoke."
		if err := r.inv.Confirm(ctx, r.isAccessConfirmed, question); err != nil {
			return err
		}
	}
	return r.inv.Confirm(ctx, r.flags.yes, "Carry out this plan?")
}

// describeAccess returns the lines of a plan that list the permissions and tokens.
func (r *recovery) describeAccess(list []admin.Access) (lines []string) {
	for _, a := range list {
		if slices.Contains(r.request.Revoke, a.Principal) {
			continue
		}

		var items []string
		for _, permission := range a.Permissions {
			items = append(items, permission.String())
		}
		for _, id := range a.TokenIDs {
			if !slices.Contains(r.request.Revoke, id) {
				items = append(items, "token "+id)
				r.report.Tokens = append(r.report.Tokens, restoredToken{Principal: a.Principal, ID: id})
			}
		}
		lines = append(lines, fmt.Sprintf("  %q: %s", a.Principal, strings.Join(items, ", ")))
	}
	if len(lines) == 0 {
		return nil
	}
	return slices.Insert(lines, 0, "Allow this access, although it may have been revoked since:")
}

func loadSource(source admin.Source) (*state.State, error) {
	if _, err := source.Snapshot.Seek(0, io.SeekStart); err != nil {
		return nil, command.Localf("read %s: %w", source.Name, err)
	}
	loaded, err := snapshots.ReadUnverified(source.Snapshot, state.CurrentLevel) // admin.ReadSource has verified it
	if err != nil {
		return nil, command.Localf("read %s: %w", source.Name, err)
	}
	return loaded.State, nil
}

// noteReplacement names what the operator must do when a new cluster gets a state.
func (r *recovery) noteReplacement(st *state.State) {
	cluster := st.Cluster()
	r.report.AdoptFrom = cluster.GroupID()
	if r.inv.WantsJSON() {
		return
	}

	noteSettings(r.inv, cluster)
	if st.Counts().Servers > 0 {
		r.inv.Notice("%s", health.AdoptStep(cluster.GroupID()))
	}
}

func (r *recovery) showSources(sources []admin.Source, best admin.Source) error {
	r.report.Source = best.Name
	g := command.NewGrid("SOURCE", "RAFT GROUP", "TERM", "REVISION", "TIME", "MOST RECENT")
	for _, s := range sources {
		r.report.Sources = append(r.report.Sources, listedSource{
			Name: s.Name, GroupID: s.GroupID, Term: s.Term, Revision: uint64(s.Revision), At: s.Time.UTC(),
		})
		g.Add(s.Name, s.GroupID, s.Term, uint64(s.Revision), timeText(s.Time.UnixMilli()), s.Name == best.Name)
	}
	if r.inv.WantsJSON() {
		return nil
	}

	if err := g.Write(r.inv.Stdout); err != nil {
		return err
	}
	return r.inv.Print("\n")
}

// say adds lines to the plan. A table output has them at once, because the command may then wait for a long time.
func (r *recovery) say(lines ...string) error {
	r.report.Plan = append(r.report.Plan, lines...)
	if r.inv.WantsJSON() || len(lines) == 0 {
		return nil
	}
	return r.inv.Print(strings.Join(lines, "\n") + "\n")
}

// finish prints the JSON output, if that was requested.
func (r *recovery) finish() error {
	if !r.inv.WantsJSON() {
		return nil
	}
	return r.inv.Show(r.report, nil)
}
