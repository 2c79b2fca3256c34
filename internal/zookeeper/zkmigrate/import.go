package zkmigrate

import (
	"cmp"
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

// empty reports whether Stave only has the znodes of a new server.
func (s *Summary) empty() bool { return s.Sessions == 0 && s.Znodes <= uint64(zkdata.NewTree().Len()) }

func (s *Stave) status(ctx context.Context) (*pb.StatusResponse, error) {
	return pb.NewClusterClient(s.Client).Status(ctx, &pb.StatusRequest{
		Consistency: &pb.Consistency{Level: pb.ConsistencyLevel_CONSISTENCY_LEVEL_LINEARIZABLE},
	})
}

func (s *Stave) summary(ctx context.Context) (*Summary, error) {
	im, err := s.importState(ctx)
	if err != nil {
		return nil, err
	}
	status, err := s.status(ctx)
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
	im, err := to.importState(ctx)
	if err != nil {
		return nil, err
	}
	if im.GetPhase() == pb.ImportPhase_IMPORT_PHASE_FINISHED && znode.Zxid(im.GetZxid()) >= t.Zxid &&
		im.GetDigest() == r.digest() {
		if s, err := to.summary(ctx); err != nil {
			return nil, err
		} else if !s.empty() {
			o.Log("these files have already been imported; nothing was changed")
			return s, nil
		}
	}
	if im.GetPhase() != pb.ImportPhase_IMPORT_PHASE_FINISHED && znode.Zxid(im.GetZxid()) > t.Zxid && !o.AllowOlder {
		return nil, rejectf(catalog.ErrZnodeConflict, "the files end at zxid %#x, but the unfinished import in Stave has "+
			"reached %#x; pass the directories of more servers, or --allow-older to discard the later writes",
			t.Zxid, im.GetZxid())
	}

	r.readSource(im) // keep the record of a fence, in case this command is interrupted
	if err := r.check(ctx, o); err != nil {
		return nil, err
	}
	if err := sequence(ctx, r.claim, r.compare, r.flushAndStop, r.finish); err != nil {
		return nil, err
	}
	return to.summary(ctx)
}

// sequence calls each function in turn, and stops at the first error.
func sequence(ctx context.Context, steps ...func(context.Context) error) error {
	for _, step := range steps {
		if err := step(ctx); err != nil {
			return err
		}
	}
	return nil
}

// shortTimeout is the session timeout below which a client may not reconnect in time.
const shortTimeout = 10 * time.Second

// check returns an error that lists what Stave cannot take over, and logs what will work differently.
func (r *replica) check(ctx context.Context, o ImportOptions) error {
	var status *pb.StatusResponse
	if err := r.retry(ctx, func() (err error) {
		status, err = r.stave.status(ctx)
		return err
	}); err != nil {
		return err
	}

	var problems, warnings []string
	var size int64
	examples := map[znode.Identity]string{}
	sessions := 0
	short := 0
	r.locked(func() {
		for path, n := range r.tree.Nodes() {
			if znode.IsZooKeeperPath(path) {
				if !znode.IsSystem(path) {
					warnings = []string{"ZooKeeper's quotas and other znodes below /zookeeper are not imported"}
				}
				continue
			}

			z := importedNode(r.tree, path, n)
			if err := z.Validate(); err != nil {
				problems = append(problems, withoutCode(err).Error())
				continue
			}

			size += state.ImportedSize(&z)
			for _, entry := range n.ACL {
				examples[entry.Identity] = min(path, cmp.Or(examples[entry.Identity], path))
			}
		}

		for _, timeout := range r.tree.Sessions() {
			sessions++
			if int64(timeout) < shortTimeout.Milliseconds() {
				short++
			}
		}
	})

	if noPort := "Stave has no ZooKeeper port; restart its nodes with --zookeeper-addr"; !status.GetZookeeperListening() {
		warnings = append(warnings, noPort)
		if o.needsPort {
			return rejectf(catalog.ErrInvalidArgument, "%s", noPort)
		}
	}

	addresses := 0
	for id, path := range examples {
		v := staveVerdict(status.GetZookeeperIdentities(), id)
		switch text := fmt.Sprintf("znode %s has the ACL entry %q: %s", path, id.Scheme+":"+id.ID, v.problem); {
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
	if short > 0 {
		warnings = append(warnings, fmt.Sprintf(
			"%d sessions have a timeout below %s; their clients may give up during the pause", short, shortTimeout))
	}
	if quota := status.GetZnodeUsage().GetQuotaBytes(); quota > 0 && uint64(size) > quota {
		problems = append(problems, fmt.Sprintf("the znodes need %d bytes, but Stave's znode quota is %d; raise it with "+
			"'stave cluster limits --znode-quota-bytes'", size, quota))
	}
	if sessions > state.MaxZooKeeperSessions {
		problems = append(problems, fmt.Sprintf("ZooKeeper has %d sessions, limit %d", sessions, state.MaxZooKeeperSessions))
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
