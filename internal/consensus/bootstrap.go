package consensus

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"

	"github.com/stavedb/stave/internal/base/codec"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/consensus/failpoint"
	"github.com/stavedb/stave/internal/consensus/raftnet"
)

const (
	queryTimeout  = 2 * time.Second
	queryInterval = 200 * time.Millisecond
)

// ErrNoInitialCluster is returned if the directory is new and Config.InitialCluster is empty.
var ErrNoInitialCluster = errors.New("no initial members are configured")

// joinOrBootstrap binds a new directory to a cluster. It either joins an existing cluster, or waits
// until every initial member has responded and bootstraps a cluster with them. When it returns nil,
// the binding is durable.
func (r *Replica) joinOrBootstrap(ctx context.Context) error {
	if len(r.cfg.InitialCluster) == 0 {
		return fmt.Errorf("data directory %s is new, and %w", r.cfg.Dir, ErrNoInitialCluster)
	}
	if r.cfg.OnNewDirectory != nil {
		r.cfg.OnNewDirectory()
	}

	r.log.Info("data directory is new; contacting the initial members", "members",
		slices.Sorted(maps.Keys(r.cfg.InitialCluster)))
	last := ""
	peers := reachability{}
	waited := false
	for {
		responses, missing, err := r.queryInitialMembers(ctx, peers)
		if err != nil {
			return err
		}
		if err := r.Err(); err != nil {
			return err
		}
		if ctx.Err() != nil && last != "" {
			// The last round of queries was canceled, so its results are meaningless.
			return fmt.Errorf("waiting for %s: %w", last, context.Cause(ctx))
		}

		if anyHasLog(responses) {
			if err := r.discardApproval(); err != nil {
				return err
			}
		}

		next, err := r.decide(responses, missing)
		if err != nil {
			return err
		}

		wait := next.waitFor
		if wait == "" {
			alone := len(next.initial) == 1 && next.initial[r.cfg.ID] == r.DirectoryID()
			if alone && !r.cfg.NewAddress && !waited {
				if err := r.awaitExistingCluster(ctx); err != nil {
					return err
				}
				waited = true
				continue // a cluster may have connected in the meantime, in order to add this node
			}

			return r.bindDirectory(next.cluster, next.initial)
		}
		if wait != last {
			r.log.Info("waiting", "for", wait)
			last = wait
			if r.cfg.OnWait != nil {
				r.cfg.OnWait(wait, wait == describeMissing(missing))
			}
		}

		if err := platform.Sleep(ctx, queryInterval); err != nil {
			return fmt.Errorf("waiting for %s: %w", wait, err)
		}
	}
}

// bindDirectory durably records the cluster that the directory belongs to.
func (r *Replica) bindDirectory(cluster string, initial map[string]string) error {
	// Until the node receives the log, the address book is its only record of the members.
	if err := r.addrs.save(nil); err != nil {
		return err
	}

	return r.dir.change(func(id *identity) {
		id.Cluster = cluster
		id.Initial = initial
	})
}

// queryInitialMembers concurrently queries the other initial members. It also queries every node
// that has connected to this node, because the members of an existing cluster may have moved to new
// addresses before they added this node. It returns the responses and a list of the initial members
// that did not respond. The error is ErrOldBuild if a member rejected this build.
//
// A member that has a leader and lists this directory settles the matter, so the others are then not awaited.
func (r *Replica) queryInitialMembers(
	ctx context.Context, peers reachability,
) (responses map[string]introduction, missing []string, err error) {
	type endpoint struct{ id, addr string }
	type reply struct {
		endpoint
		intro introduction
		err   error
	}

	endpoints := map[endpoint]bool{}
	for id, addr := range r.cfg.InitialCluster {
		endpoints[endpoint{id: id, addr: addr}] = true
	}

	for _, m := range r.addrs.contacts() {
		endpoints[endpoint{id: m.ID, addr: r.addrs.peer(m).Addr}] = true
	}

	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()

	ch := make(chan reply, len(endpoints))
	sent := 0
	for p := range endpoints {
		if p.id == r.cfg.ID {
			continue
		}

		started := r.Go(func() {
			intro, err := r.queryIdentity(ctx, p.addr)
			if err == nil && intro.Node != p.id {
				err = fmt.Errorf("found node %s at %s, expected node %s", intro.Node, p.addr, p.id)
			}
			ch <- reply{endpoint: p, intro: intro, err: err}
		})
		if started {
			sent++
		}
	}

	responses = map[string]introduction{}
	failed := map[string]error{}
	for range sent {
		got := <-ch
		var rejected *raftnet.RejectedError
		if errors.As(got.err, &rejected) && rejected.Code == raftnet.RejectedBuild {
			err = fmt.Errorf("%w: this build supports feature level %d: %w", ErrOldBuild, r.cfg.Build, rejected)
		}
		if got.err != nil {
			failed[got.id] = got.err
			continue
		}

		if known, twice := responses[got.id]; !twice || known.Commit < got.intro.Commit {
			responses[got.id] = got.intro
		}
		r.addrs.learn(append(got.intro.Members, got.intro.Peer)...)

		isInCluster := got.intro.HasLog && got.intro.HasLeader // decide ignores a member without a log
		if isInCluster && got.intro.lists(r.DirectoryID()) {
			return map[string]introduction{got.id: got.intro}, nil, err
		}
	}

	for id, addr := range r.cfg.InitialCluster {
		_, responded := responses[id]
		if id == r.cfg.ID || r.ctx.Err() != nil {
			continue
		}

		var name *net.DNSError
		switch cause := failed[id]; {
		case responded:
			peers.update(r, id, addr, nil)
			continue
		case errors.As(cause, &name) && name.IsNotFound:
			missing = append(missing, fmt.Sprintf("%s (%s does not resolve)", id, name.Name))
		default:
			missing = append(missing, id)
		}
		peers.update(r, id, addr, failed[id])
	}

	slices.Sort(missing)
	return responses, missing, err
}

// decision is the next step for a new directory: to wait, or to participate in a cluster.
type decision struct {
	waitFor string            // a description, or empty if there is nothing to wait for
	cluster string            // empty while waiting
	initial map[string]string // the cluster's initial directories by node ID, if they are known
}

// decide evaluates the responses of the initial members. It returns an error if this directory must not
// participate.
func (r *Replica) decide(responses map[string]introduction, missing []string) (decision, error) {
	own := r.dir.identity().Directory
	_, isInitial := r.cfg.InitialCluster[r.cfg.ID]
	newest := uint64(0) // a lagging member may not know yet that this node was removed
	for _, intro := range responses {
		newest = max(newest, intro.Commit)
	}

	// An initial member first waits for the missing ones, which may know it.
	mustBeAdded := len(missing) == 0 || !isInitial
	wait := ""
	for _, peer := range slices.Sorted(maps.Keys(responses)) {
		intro := responses[peer]
		lagging := len(intro.Members) > 0 && intro.Commit < newest
		if !intro.HasLog || lagging {
			continue
		}

		i := slices.IndexFunc(intro.Members, func(p raftnet.Peer) bool { return p.Node == r.cfg.ID })
		switch {
		case i >= 0 && intro.Members[i].Directory != own:
			return decision{}, fmt.Errorf(
				"%w: node %s is a member with directory %q, but this directory is %q; a voter that has lost acknowledged "+
					"state can cause data loss. Either start it with its original data directory, or %s",
				ErrForgotten,
				r.cfg.ID,
				intro.Members[i].Directory,
				own,
				r.replaceCommands(),
			)
		case i >= 0:
			return decision{cluster: intro.Cluster, initial: intro.initialDirectories()}, nil
		case len(intro.Members) == 0:
			wait = "node " + peer + " to start"
		case wait == "" && mustBeAdded:
			wait = fmt.Sprintf("%s (cluster %s does not know this node)", addCommand(r.cfg.ID, r.cfg.Advertise), intro.Cluster)
		}
	}

	switch {
	case wait != "":
		return decision{waitFor: wait}, nil
	case !isInitial:
		names := strings.Join(slices.Sorted(maps.Keys(r.cfg.InitialCluster)), ", ")
		return decision{waitFor: "a member of the cluster among " + names}, nil
	case len(missing) > 0:
		return decision{waitFor: describeMissing(missing)}, nil
	case r.cfg.RequireExisting && !IsCreationApproved(r.cfg.Dir):
		return decision{waitFor: r.describeApprovalWait(responses)}, nil
	}

	initial := map[string]string{r.cfg.ID: own}
	for id := range r.cfg.InitialCluster {
		if id != r.cfg.ID {
			initial[id] = responses[id].Directory
		}
	}
	return decision{cluster: groupID(initial), initial: initial}, nil
}

// describeMissing returns a message that lists the initial members that have not responded yet.
func describeMissing(missing []string) string {
	return "the initial members " + strings.Join(missing, ", ")
}

// bootstrap writes the initial configuration as the first entry of an empty log. Every initial
// member writes an identical entry. A member that does not know the initial directory IDs receives
// the entry from the leader instead. The function is safe to retry.
func (r *Replica) bootstrap() error {
	if err := r.discardApproval(); err != nil {
		return err
	}

	initial := r.dir.identity().Initial
	last, err := r.stores.LastIndex()
	if err != nil {
		return fmt.Errorf("read last log index: %w", err)
	}

	snapshot, _ := r.snaps.Newest()
	hasState := last > 0 || snapshot > 0
	isInitial := initial[r.cfg.ID] == r.dir.identity().Directory
	if hasState || !isInitial {
		return nil
	}

	var conf raft.Configuration
	for _, node := range slices.Sorted(maps.Keys(initial)) {
		conf.Servers = append(conf.Servers, serverOf(node, initial[node]))
	}

	failpoint.Hit(failpoint.BootstrapBegin)
	// raft.BootstrapCluster is not used because it treats a stored term as existing state. If the
	// process crashed between the function's two writes, a retry would always fail.
	term, err := r.storedTerm()
	if err != nil {
		return err
	}
	if term == 0 {
		if err := r.stores.Stable().SetUint64([]byte(termKey), 1); err != nil {
			return fmt.Errorf("bootstrap: %w", err)
		}
	}

	first := &raft.Log{Index: 1, Term: 1, Type: raft.LogConfiguration, Data: raft.EncodeConfiguration(conf)}
	if err := r.stores.StoreLog(first); err != nil {
		return fmt.Errorf("bootstrap: %w", err)
	}

	failpoint.Hit(failpoint.BootstrapDone)
	return nil
}

// introduction describes a replica and its cluster. It is sent to current and former members, and
// to new nodes that do not belong to a cluster yet. See greet.
type introduction struct {
	raftnet.Peer `codec:"-"` // filled in from the handshake

	Cluster   string    // empty if the replica does not belong to a cluster yet
	Initial   []founder // empty if they are unknown
	HasLog    bool      // whether the replica has log entries or a snapshot
	HasLeader bool      // whether the replica knows a leader
	// Members is the latest configuration that the replica knows, including addresses. Commit is
	// its commit index. A replica with a higher commit index may know of later changes.
	Members []raftnet.Peer
	Commit  uint64
	// PermanentID is the result of Config.ClusterID, whereas Cluster is the group ID.
	PermanentID string
	// Approved is true if the directory is new and may create a cluster; see ApproveCreation.
	Approved bool
	Stored   []storedIndex
}

// founder is an initial member of a cluster.
type founder struct{ Node, Directory string }

// initialDirectories returns the founders' directories by node ID, or nil if they are unknown.
func (intro *introduction) initialDirectories() map[string]string {
	if len(intro.Initial) == 0 {
		return nil
	}

	directories := map[string]string{}
	for _, f := range intro.Initial {
		directories[f.Node] = f.Directory
	}
	return directories
}

// lists reports whether a directory is one of the members.
func (intro *introduction) lists(directory string) bool {
	return slices.ContainsFunc(intro.Members, func(p raftnet.Peer) bool { return p.Directory == directory })
}

func (r *Replica) introduce() ([]byte, error) {
	// The directory is bound before the instance exists. In the other order, the response could list members
	// but no cluster, and a new node would join that.
	i := r.current.Load()
	id := r.dir.identity()

	// Until the log has been opened, assume that the directory has a log if it belongs to a
	// cluster.
	out := introduction{Cluster: id.Cluster, HasLog: id.isBound()}
	for node, directory := range id.Initial {
		out.Initial = append(out.Initial, founder{Node: node, Directory: directory})
	}
	out.Approved = !id.isBound() && IsCreationApproved(r.cfg.Dir)
	if i != nil {
		out.HasLog = r.lastIndex() > 0
		out.HasLeader = r.Leader() != ""
		out.Commit = i.raft.CommitIndex()
		out.Stored = r.reportStored(i)
		if r.cfg.ClusterID != nil {
			out.PermanentID = r.cfg.ClusterID()
		}
		for _, m := range i.members() {
			out.Members = append(out.Members, r.addrs.peer(m))
		}
	}
	return codec.Marshal(&out)
}

// queryIdentity requests the introduction of the node at addr.
func (r *Replica) queryIdentity(ctx context.Context, addr string) (introduction, error) {
	peer, data, err := r.mux.QueryIdentity(ctx, addr)
	intro := introduction{Peer: clearRunToken(peer)} // a node also identifies itself when it rejects the query
	if err != nil {
		return intro, err
	}

	err = codec.Unmarshal(data, &intro)
	intro.Peer = clearRunToken(peer)
	return intro, err
}

// ignoredMembers returns a warning if this node once started a cluster alone, and is now configured as one of
// several initial members. Those would wait for it forever. Otherwise it returns "".
func (r *Replica) ignoredMembers() string {
	if len(r.cfg.InitialCluster) < 2 || len(r.dir.identity().Initial) != 1 || len(r.Members()) != 1 {
		return ""
	}
	if r.addrs.knowsOtherLog(r.DirectoryID()) { // the others were added, and have been removed on purpose
		return ""
	}

	return fmt.Sprintf(
		"the initial members %s are ignored, because %s already belongs to a one-node cluster; to keep its "+
			"data, run 'stave cluster add ID=HOST:PORT' for each other node; "+
			"to start over, stop this node and empty the directory",
		strings.Join(slices.Sorted(maps.Keys(r.cfg.InitialCluster)), ", "),
		r.cfg.Dir,
	)
}
