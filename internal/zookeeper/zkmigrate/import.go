package zkmigrate

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/internal/zookeeper/zkdata"
)

// ImportOptions configure Import and Migrate.
type ImportOptions struct {
	// AllowUnusableACLs turns an ACL entry that no client of Stave can satisfy into a warning.
	AllowUnusableACLs bool
	// AllowOlder lets Import replace an unfinished import that has later transactions.
	AllowOlder bool
	// needsPort is true if clients will be left without ZooKeeper.
	needsPort bool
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
}

// isEmpty reports whether Stave only has the znodes of a new server.
func (s *Summary) isEmpty() bool {
	return s.Sessions == 0 && s.Znodes <= uint64(zkdata.NewTree().Len())
}

func (s *Stave) readStatus(ctx context.Context) (*pb.StatusResponse, error) {
	return pb.NewClusterClient(s.Client).Status(ctx, &pb.StatusRequest{
		Consistency: &pb.Consistency{Level: pb.ConsistencyLevel_CONSISTENCY_LEVEL_LINEARIZABLE},
	})
}

func (s *Stave) readSummary(ctx context.Context) (*Summary, error) {
	im, err := s.readImportState(ctx)
	if err != nil {
		return nil, err
	}
	status, err := s.readStatus(ctx)
	return &Summary{
		Serving: !status.GetZookeeperImporting(), Zxid: fmt.Sprintf("%#x", im.GetZxid()),
		Digest: fmt.Sprintf("%#x", im.GetDigest()), Znodes: status.GetCounts().GetZnodes(),
		Sessions: status.GetCounts().GetZookeeperSessions(),
	}, withoutCode(err)
}

// Import replaces the znodes and sessions of an empty or importing cluster with t, and then lets the cluster serve
// them. It is idempotent.
func Import(ctx context.Context, t *zkdata.Tree, to *Stave, o ImportOptions) (*Summary, error) {
	r := newReplica(to, o.Log)
	r.replace(t)
	im, err := to.readImportState(ctx)
	if err != nil {
		return nil, err
	}

	finished := im.GetPhase() == pb.ImportPhase_IMPORT_PHASE_FINISHED
	importedZxid := znode.Zxid(im.GetZxid())
	sameTree := importedZxid >= t.Zxid && im.GetDigest() == r.digest()
	if finished && sameTree {
		s, err := to.readSummary(ctx)
		if err != nil {
			return nil, err
		}
		if !s.isEmpty() {
			o.Log("these files have already been imported; nothing was changed")
			return s, nil
		}
	}
	losesWrites := !finished && importedZxid > t.Zxid
	if losesWrites && !o.AllowOlder {
		return nil, rejectf(catalog.ErrZnodeConflict, "the files end at zxid %#x, but the unfinished import in Stave has "+
			"reached %#x; pass the directories of more servers, or --allow-older to discard the later writes",
			t.Zxid, im.GetZxid())
	}

	r.readSource(im) // keep the record of a fence, in case this command is interrupted
	if err := r.check(ctx, o); err != nil {
		return nil, err
	}
	if err := runSteps(ctx, r.claim, r.compare, r.flushAndStop, r.finish); err != nil {
		return nil, err
	}
	return to.readSummary(ctx)
}

// shortTimeout is the session timeout below which a client may not reconnect in time.
const shortTimeout = 10 * time.Second

// inventory has the facts about a tree that decide whether Stave can take it over.
type inventory struct {
	// size is the number of bytes that count toward the znode quota.
	size int64
	// invalid has a message for each znode that Stave cannot store.
	invalid []string
	// hasSkipped is true if there are znodes below /zookeeper that not every server has.
	hasSkipped bool
	// firstPaths has the lowest path whose ACL names each identity.
	firstPaths map[znode.Identity]string
	sessions   int
	// shortSessions is the number of sessions with a timeout below shortTimeout.
	shortSessions int
}

func (r *replica) takeInventory() inventory {
	r.mu.Lock()
	defer r.mu.Unlock()

	found := inventory{firstPaths: map[znode.Identity]string{}}
	for path, n := range r.tree.Nodes() {
		if znode.IsZooKeeperPath(path) {
			if !znode.IsSystem(path) {
				found.hasSkipped = true
			}
			continue
		}

		z := importedNode(r.tree, path, n)
		if err := z.Validate(); err != nil {
			found.invalid = append(found.invalid, withoutCode(err).Error())
			continue
		}

		found.size += state.ImportedSize(&z)
		for _, entry := range n.ACL {
			if first, ok := found.firstPaths[entry.Identity]; !ok || path < first {
				found.firstPaths[entry.Identity] = path
			}
		}
	}

	for _, timeout := range r.tree.Sessions() {
		found.sessions++
		if int64(timeout) < shortTimeout.Milliseconds() {
			found.shortSessions++
		}
	}
	return found
}

// check returns an error that lists what Stave cannot take over, and logs what will work differently.
func (r *replica) check(ctx context.Context, o ImportOptions) error {
	var status *pb.StatusResponse
	if err := r.retry(ctx, func() (err error) {
		status, err = r.stave.readStatus(ctx)
		return err
	}); err != nil {
		return err
	}

	found := r.takeInventory()
	problems := found.invalid
	var warnings []string
	if found.hasSkipped {
		warnings = append(warnings, "ZooKeeper's quotas and other znodes below /zookeeper are not imported")
	}

	if !status.GetZookeeperListening() {
		const noPort = "Stave has no ZooKeeper port; restart its nodes with --zookeeper-addr"
		if o.needsPort {
			return rejectf(catalog.ErrInvalidArgument, noPort)
		}
		warnings = append(warnings, noPort)
	}

	addresses := 0
	for id, path := range found.firstPaths {
		v := staveVerdict(status.GetZookeeperIdentities(), id)
		text := fmt.Sprintf("znode %s has the ACL entry %q: %s", path, id.Scheme+":"+id.ID, v.problem)
		switch {
		case v.problem != "" && o.AllowUnusableACLs:
			warnings = append(warnings, text)
		case v.problem != "":
			problems = append(problems, text+", or pass --allow-unusable-acls")
		case v.unknown:
			addresses++
		}
	}

	if addresses > 0 {
		warnings = append(warnings, fmt.Sprintf("ACLs name %d IP addresses; clients must reach Stave from these", addresses))
	}
	if found.shortSessions > 0 {
		warnings = append(warnings, fmt.Sprintf(
			"%d sessions have a timeout below %s; their clients may give up during the pause", found.shortSessions,
			shortTimeout))
	}
	if quota := status.GetZnodeUsage().GetQuotaBytes(); quota > 0 && uint64(found.size) > quota {
		problems = append(problems, fmt.Sprintf("the znodes need %d bytes, but Stave's znode quota is %d; raise it with "+
			"'stave cluster limits --znode-quota-bytes'", found.size, quota))
	}
	if found.sessions > state.MaxZooKeeperSessions {
		problems = append(problems,
			fmt.Sprintf("ZooKeeper has %d sessions, limit %d", found.sessions, state.MaxZooKeeperSessions))
	}

	for _, w := range slices.Sorted(slices.Values(warnings)) {
		r.Log("warning: %s", w)
	}

	if len(problems) == 0 {
		return nil
	}

	const shown = 20
	slices.Sort(problems)
	return rejectf(catalog.ErrInvalidArgument, "Stave cannot take over this tree (%d problems): %s", len(problems),
		strings.Join(problems[:min(len(problems), shown)], "; "))
}

// Exported returns the znodes and sessions of a state as a ZooKeeper tree.
func Exported(st *state.State) *zkdata.Tree {
	t := zkdata.NewTree()
	t.Zxid = st.Zxid()
	for z := range st.Znodes() {
		if z.Path == "/zookeeper/config" || strings.HasPrefix(z.Path, "/zookeeper/quota/") { // ZooKeeper interprets these
			continue
		}

		n := &zkdata.Node{
			Data: z.Data, ACL: z.ACL, Czxid: z.Czxid, Mzxid: z.Mzxid, Pzxid: z.Pzxid, CreateTime: int64(z.CreateTime),
			UpdateTime: int64(z.UpdateTime), Version: z.Version, ACLVersion: z.ACLVersion, Sequence: z.Sequence,
			Owner: znode.StoredOwner(int64(z.Owner), z.Container, int64(z.TTL)),
		}
		if n.Data == nil && !z.NullData {
			n.Data = []byte{}
		} else if z.NullData {
			n.Data = nil
		}
		if len(n.ACL) == 0 {
			n.ACL = []znode.ACL{{Permissions: znode.PermAll, Identity: znode.Anyone}}
		}
		t.Put(z.Path, n)
	}

	for c := range st.Clients() {
		if c.ZooKeeper() {
			t.PutSession(int64(c.ID), int32(c.TTL))
		}
	}
	return t
}
