package consensus

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"

	"github.com/stavedb/stave/internal/consensus/raftnet"
	"github.com/stavedb/stave/internal/failpoint"
)

const (
	askTimeout  = 2 * time.Second
	askInterval = 200 * time.Millisecond
)

// ErrNoInitialCluster is returned for a new directory without Config.InitialCluster.
var ErrNoInitialCluster = errors.New("no initial members are configured")

// joinOrBootstrap binds a new directory to a cluster: it waits until every initial member
// has answered and then begins the cluster with them, joins an existing one, or returns an
// error. When it returns nil, the directory is bound durably.
func (r *Replica) joinOrBootstrap(ctx context.Context) error {
	if len(r.cfg.InitialCluster) == 0 {
		return fmt.Errorf("data directory %s is new, and %w", r.cfg.Dir, ErrNoInitialCluster)
	}
	if r.cfg.OnNewDirectory != nil {
		r.cfg.OnNewDirectory()
	}
	r.log.Info("data directory is new, asking the initial members", "members", slices.Sorted(maps.Keys(r.cfg.InitialCluster)))
	last, peers := "", reachability{}
	for {
		answers, missing, err := r.askMembers(ctx, peers)
		if err != nil {
			return err
		}
		if err := r.Err(); err != nil {
			return err
		}
		if ctx.Err() != nil && last != "" {
			return fmt.Errorf("waiting for %s: %w", last, context.Cause(ctx)) // no answer could arrive any more
		}
		cluster, initial, wait, err := r.decide(answers, missing)
		if err != nil {
			return err
		}
		if wait == "" {
			if len(initial) == 1 && initial[r.cfg.ID] == r.DirectoryID() && !r.cfg.NewAddress {
				if err := r.awaitExistingCluster(ctx); err != nil {
					return err
				}
			}
			if err := r.book.save(nil); err != nil { // until the log names the members, only the book has their addresses
				return err
			}
			return r.dir.change(func(id *identity) { id.Cluster, id.Initial = cluster, initial })
		}
		if wait != last {
			r.log.Info("waiting", "for", wait)
			last = wait
			if r.cfg.OnWait != nil {
				r.cfg.OnWait(wait, wait == waitFor(missing))
			}
		}
		if err := Sleep(ctx, askInterval); err != nil {
			return fmt.Errorf("waiting for %s: %w", wait, err)
		}
	}
}

// askMembers asks all other initial members at the same time, and all nodes that introduced
// themselves since: members of the cluster that added this directory may have new
// addresses. missing has the initial members without an answer. The error is ErrOldBuild if
// a member refused this build.
func (r *Replica) askMembers(ctx context.Context, peers reachability) (answers map[string]introduction, missing []string, err error) {
	type place struct{ id, addr string }
	type reply struct {
		place
		a   introduction
		err error
	}
	places := map[place]bool{}
	for id, addr := range r.cfg.InitialCluster {
		places[place{id, addr}] = true
	}
	for _, m := range r.book.contacts() {
		places[place{m.ID, r.Address(m)}] = true
	}
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	ch := make(chan reply, len(places))
	asked := 0
	for p := range places {
		if p.id != r.cfg.ID && r.Go(func() {
			a, err := r.askIdentity(ctx, p.addr)
			if err == nil && a.Node != p.id {
				err = fmt.Errorf("node %s answers at %s, the address of %s", a.Node, p.addr, p.id)
			}
			ch <- reply{p, a, err}
		}) {
			asked++
		}
	}
	answers, failed := map[string]introduction{}, map[string]error{}
	for range asked {
		a := <-ch
		var refused *raftnet.RefusedError
		if errors.As(a.err, &refused) && refused.Code == raftnet.RefusedBuild {
			err = fmt.Errorf("%w: this build has feature level %d: %w", ErrOldBuild, r.cfg.Build, refused)
		}
		if a.err != nil {
			failed[a.id] = a.err
			continue
		}
		if known, twice := answers[a.id]; !twice || known.Commit < a.a.Commit {
			answers[a.id] = a.a
		}
		r.book.learn(append(a.a.Members, a.a.Peer)...)
	}
	for id, addr := range r.cfg.InitialCluster {
		_, answered := answers[id]
		if id == r.cfg.ID || r.ctx.Err() != nil {
			continue
		}
		var name *net.DNSError
		switch cause := failed[id]; {
		case answered:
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
	return answers, missing, err
}

// decide evaluates the answers. It returns the cluster to take part in, with the
// directories that began it if they are known; or what to wait for; or an error if this
// directory must not take part.
func (r *Replica) decide(answers map[string]introduction, missing []string) (cluster string, initial map[string]string, wait string, err error) {
	own := r.dir.identity().Directory
	_, isInitial := r.cfg.InitialCluster[r.cfg.ID]
	newest := uint64(0) // a member that is behind may not know yet that this node was removed
	for _, a := range answers {
		newest = max(newest, a.Commit)
	}
	for _, peer := range slices.Sorted(maps.Keys(answers)) {
		a := answers[peer]
		if !a.HasLog || len(a.Members) > 0 && a.Commit < newest {
			continue
		}
		i := slices.IndexFunc(a.Members, func(p raftnet.Peer) bool { return p.Node == r.cfg.ID })
		switch {
		case i >= 0 && a.Members[i].Directory != own:
			return "", nil, "", fmt.Errorf("%w: node %s is a member with directory %q, this directory is %q; a voter that forgot what it "+
				"acknowledged loses data. Either start it with its old data directory, or %s", ErrForgotten, r.cfg.ID, a.Members[i].Directory, own, r.replaceCommands())
		case i >= 0:
			return a.Cluster, a.Initial, "", nil
		case len(a.Members) == 0:
			wait = "node " + peer + " to start"
		case wait == "" && (len(missing) == 0 || !isInitial):
			wait = fmt.Sprintf("'stave cluster add %s=%s' (cluster %s does not know this node)", r.cfg.ID, r.cfg.Advertise, a.Cluster)
		}
	}
	switch {
	case wait != "":
		return "", nil, wait, nil
	case !isInitial:
		return "", nil, "a member of the cluster among " + strings.Join(slices.Sorted(maps.Keys(r.cfg.InitialCluster)), ", "), nil
	case len(missing) > 0:
		return "", nil, waitFor(missing), nil
	}
	initial = map[string]string{r.cfg.ID: own}
	for id := range r.cfg.InitialCluster {
		if id != r.cfg.ID {
			initial[id] = answers[id].Directory
		}
	}
	return clusterID(initial), initial, "", nil
}

// waitFor names initial members that do not answer.
func waitFor(missing []string) string { return "the initial members " + strings.Join(missing, ", ") }

// replaceCommands returns the commands that give this node a new directory.
func (r *Replica) replaceCommands() string {
	if r.startsAlone() {
		return fmt.Sprintf("run 'stave cluster remove %s', and start it with an empty directory so that it joins the cluster instead of starting one", r.cfg.ID)
	}
	return fmt.Sprintf("run 'stave cluster remove %s', start it with an empty directory, and then run 'stave cluster add %s=%s' and 'stave cluster promote %s'",
		r.cfg.ID, r.cfg.ID, r.cfg.Advertise, r.cfg.ID)
}

// bootstrap writes the initial configuration into an empty log: the same entry on every
// initial member. It can be repeated until it succeeds. A member that joined without
// knowing the initial directories gets this entry from its leader.
func (r *Replica) bootstrap() error {
	initial := r.dir.identity().Initial
	last, err := r.stores.LastIndex()
	if err != nil {
		return fmt.Errorf("last index of the log: %w", err)
	}
	if snapshot, _ := r.snaps.newest(); last > 0 || snapshot > 0 || initial[r.cfg.ID] != r.dir.identity().Directory {
		return nil
	}
	var conf raft.Configuration
	for _, node := range slices.Sorted(maps.Keys(initial)) {
		conf.Servers = append(conf.Servers, serverOf(node, initial[node]))
	}
	failpoint.Hit(failpoint.BootstrapBegin)
	// Raft's own bootstrap treats a stored term as an existing log: after a kill between
	// the two writes it could never be finished.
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

// introduction describes a replica and its cluster, for a new directory that belongs to no
// cluster yet, and for present and former members, see greet.
type introduction struct {
	raftnet.Peer `json:"-"` // from the handshake

	Cluster string            `json:"cluster"` // empty: it belongs to none yet
	Initial map[string]string `json:"initial"` // the directories that began it, by node id, if they are known
	HasLog  bool              `json:"has_log"` // the log or a snapshot is not empty
	Led     bool              `json:"led"`     // it knows a leader
	// Members is the latest configuration that the replica knows, with the members'
	// addresses. Commit is its commit index: a replica with a higher one may know later
	// changes.
	Members []raftnet.Peer `json:"members"`
	Commit  uint64         `json:"commit"`
}

func (r *Replica) introduce() ([]byte, error) {
	id := r.dir.identity()
	out := introduction{Cluster: id.Cluster, Initial: id.Initial, HasLog: id.bound()} // until the log is open it is not known to be empty
	if i := r.current.Load(); i != nil {
		out.HasLog, out.Led, out.Commit = r.lastIndex() > 0, r.Leader() != "", i.raft.CommitIndex()
		for _, m := range i.members() {
			out.Members = append(out.Members, r.book.peer(m))
		}
	}
	return json.Marshal(out)
}

// askIdentity asks the node at an address to introduce itself.
func (r *Replica) askIdentity(ctx context.Context, addr string) (a introduction, err error) {
	p, data, err := r.mux.AskIdentity(ctx, addr)
	if err == nil {
		err = json.Unmarshal(data, &a)
	}
	a.Peer = unchecked(p)
	return a, err
}
