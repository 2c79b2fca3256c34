package zkmigrate

import (
	"context"
	"fmt"
	"net"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/internal/zookeeper/cutover"
	"github.com/stavedb/stave/internal/zookeeper/zkdata"
)

// ImportOptions configure Import.
type ImportOptions struct {
	CheckOptions
	// AllowIncomplete accepts files that may lack acknowledged writes.
	AllowIncomplete bool
	// AssumeStopped is the operator's statement that the ensemble has stopped, if its hosts do not respond.
	AssumeStopped bool
	// Log prints a line of progress or a warning. It is required, and is called concurrently.
	Log func(format string, args ...any)
}

// Summary describes the tree in Stave.
type Summary struct {
	// Serving is false while the import is in progress.
	Serving  bool   `json:"serving"`
	Zxid     string `json:"zxid"`
	Digest   string `json:"digest"`
	Znodes   uint64 `json:"znodes"`
	Sessions uint64 `json:"sessions"`
	// Resumed is set by a cut-over that has waited for the clients.
	Resumed *Resumed `json:"resumed,omitempty"`
}

// isEmpty reports whether Stave only has the znodes of a new server.
func (s *Summary) isEmpty() bool {
	return s.Sessions == 0 && s.Znodes <= uint64(zkdata.NewTree().Len())
}

func (s *Stave) readStatus(ctx context.Context, queryMembers bool) (*pb.StatusResponse, error) {
	return pb.NewClusterClient(s.Client).Status(ctx, &pb.StatusRequest{
		Consistency: &pb.Consistency{Level: pb.ConsistencyLevel_CONSISTENCY_LEVEL_LINEARIZABLE}, QueryMembers: queryMembers,
	})
}

func (s *Stave) readSummary(ctx context.Context) (*Summary, error) {
	im, err := s.readImportState(ctx)
	if err != nil {
		return nil, err
	}
	status, err := s.readStatus(ctx, false)
	return &Summary{
		Serving: !status.GetZookeeperImporting(), Zxid: fmt.Sprintf("%#x", im.GetZxid()),
		Digest: fmt.Sprintf("%#x", im.GetDigest()), Znodes: status.GetCounts().GetZnodes(),
		Sessions: status.GetCounts().GetZookeeperSessions(),
	}, withoutCode(err)
}

// Import replaces the znodes and sessions of an empty or importing cluster with those of the files, and then lets
// the cluster serve them. It is idempotent.
func Import(ctx context.Context, files *zkdata.Loaded, to *Stave, o ImportOptions) (*Summary, error) {
	r := newReplica(to, o.Log)
	r.replace(files.Tree)
	im, err := r.load(ctx)
	if err != nil {
		return nil, err
	}
	if summary, err := r.findEarlierImport(ctx, im); summary != nil || err != nil {
		return summary, err
	}

	var config []byte
	if n := files.Tree.Node(configPath); n != nil {
		config = n.Data
	}
	e, _ := parseEnsemble(string(config), "") // it has the lines before an error
	gap := r.findGap(files, im)
	if gap == "" {
		gap = r.findRunningSource(ctx, e, o.AssumeStopped)
	}
	if gap != "" {
		if !o.AllowIncomplete {
			return nil, rejectf(catalog.ErrZnodeConflict, "%s, or pass --allow-incomplete to accept the loss of writes", gap)
		}
		o.Log("warning: %s", gap)
	}

	source := r.takeInventory()
	source.publishesAddrs = len(e.clientAddrs()) > 0
	if r.record.Phase.IsInterrupted() { // the cut-over has checked that while ZooKeeper was running
		o.AssumeACLsEnforced = true
	}
	if err := r.check(ctx, source, o.CheckOptions); err != nil {
		return nil, err
	}

	if err := r.writeTree(ctx); err != nil {
		return nil, err
	}
	return r.serveTree(ctx)
}

// findEarlierImport returns the summary if Stave has already imported the replica's tree, and otherwise nil.
func (r *replica) findEarlierImport(ctx context.Context, im *pb.GetZnodeImportResponse) (*Summary, error) {
	isSameTree := r.record.ImportDigest == r.digest() && znode.Zxid(im.GetZxid()) >= r.zxid()
	if !r.record.Phase.IsFinished() || !isSameTree {
		return nil, nil
	}

	summary, err := r.stave.readSummary(ctx)
	if err != nil || summary.isEmpty() {
		return nil, err
	}
	r.Log("these znodes have already been imported; nothing was changed")
	return summary, nil
}

// writeTree closes Stave's ZooKeeper ports, and makes its znodes and sessions equal to a tree that no longer changes.
func (r *replica) writeTree(ctx context.Context) error {
	// The record of a cut-over is kept, so that it can still be aborted, and so that its source is watched.
	if r.record.Phase.IsInterrupted() {
		r.record.Phase = r.record.StoppingPhase()
	} else if r.record.Phase != cutover.PhaseMirroring {
		r.record = cutover.Record{Phase: cutover.PhaseMirroring}
	}
	r.record.ImportDigest = r.digest()

	return runSteps(ctx, r.claim, r.compare, r.flush)
}

// serveTree verifies the digest of what writeTree has written, and opens Stave's ZooKeeper ports.
func (r *replica) serveTree(ctx context.Context) (*Summary, error) {
	if _, err := r.flushAndStop(ctx); err != nil {
		return nil, err
	}
	if err := r.advance(ctx, znode.StepFinish, cutover.PhaseServing); err != nil {
		return nil, err
	}
	return r.stave.readSummary(ctx)
}

// findGap returns why the files may lack acknowledged writes and what to do, or "" if there is no sign of that.
func (r *replica) findGap(files *zkdata.Loaded, im *pb.GetZnodeImportResponse) string {
	hasLaterWrites := !r.record.Phase.IsFinished() && r.record.Phase != cutover.PhaseAborted &&
		znode.Zxid(im.GetZxid()) > files.Tree.Zxid
	if hasLaterWrites {
		return fmt.Sprintf("the files end at zxid %#x, but the unfinished import in Stave has reached %#x: pass the "+
			"directories of more servers", files.Tree.Zxid, im.GetZxid())
	}
	if files.Minority != "" {
		return files.Minority + ": pass the directories of a majority"
	}
	if !r.record.Phase.IsInterrupted() {
		return ""
	}
	if err := checkHistory(files.Tree, r.record.History); err != nil {
		return err.Error() + "; Stave's copy may be the only one: pass the original data directories"
	}
	return ""
}

// findRunningSource is like findGap, for an ensemble that may still commit. It checks the ensemble in the files, and that of
// an unfinished migration.
func (r *replica) findRunningSource(ctx context.Context, inFiles ensemble, assumeStopped bool) string {
	sources := []ensemble{inFiles}
	if phase := r.record.Phase; phase == cutover.PhaseMirroring || phase.IsInterrupted() {
		recorded, _ := parseEnsemble(r.record.Config, r.record.Host) // it was valid when it was recorded
		sources = append(sources, recorded)
	}

	names := newNames(net.DefaultResolver.LookupHost)
	defer names.Close()
	for _, e := range sources {
		probes := summarize(e.probeVoters(ctx, names), nil)
		switch {
		case probes.leader == cutover.Up && e.hasLeader(ctx, names):
			return "the ensemble still has a leader: stop all of its servers"
		case probes.majority == cutover.Up:
			return fmt.Sprintf("the ZooKeeper servers %v are still running: stop them", probes.running)
		case probes.majority == cutover.Unknown && !assumeStopped:
			return fmt.Sprintf("cannot tell whether ZooKeeper has stopped (%s): if it has, add --assume-stopped",
				probes.describeSilence())
		}
	}
	return ""
}
