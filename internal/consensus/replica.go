package consensus

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/stavedb/stave/internal/consensus/raftlog"
	"github.com/stavedb/stave/internal/consensus/raftnet"
)

// Replica is one member's copy of the log. All methods may be called concurrently.
type Replica struct {
	cfg  Config
	log  *slog.Logger
	dir  *directory
	book *addressBook
	mux  *raftnet.Mux
	// stores and snaps are opened before raft, and closed after it.
	stores *raftlog.Stores
	snaps  *snapshotStore

	current atomic.Pointer[instance] // nil while none is open
	terms   terms
	lost    atomic.Int64 // lost connections with the leader that are being examined
	// installs counts the snapshots received from a leader.
	installs atomic.Int64
	removed  atomic.Pointer[string] // why this replica is no longer a member; nil: it is one
	// silentSince is when contact with the leader was lost, nil while there is contact.
	// unreachable has the ids of the members that do not answer.
	silentSince atomic.Pointer[time.Time]
	unreachable atomic.Pointer[[]string]
	tasks
	ending sync.Once
	// shutdown runs close once, for Close.
	shutdown func() error
	// changing is held, cap 1, while a member is promoted or removed.
	changing chan struct{}
	// checkingCaller is a semaphore (capacity 1) held while misdirected queries another cluster.
	checkingCaller chan struct{}
	rival          atomic.Pointer[rival] // nil: none was seen
}

// New returns a replica that is not open yet: it does not lead, knows no members and
// answers no requests.
func New(cfg Config) *Replica {
	r := &Replica{cfg: cfg, log: cfg.Logger, changing: make(chan struct{}, 1), checkingCaller: make(chan struct{}, 1)}
	r.ctx, r.cancel = context.WithCancelCause(context.Background())
	r.shutdown = sync.OnceValue(r.close)
	r.terms.r = r
	return r
}

// Open starts the replica. With a new directory it waits until the replica has begun or
// joined a cluster, or until ctx ends. It does not wait for a leader. After an error the
// replica is closed.
func (r *Replica) Open(ctx context.Context) error {
	if err := r.open(ctx); err != nil {
		_ = r.Close() //nolint:errcheck // the first error says more
		if errors.Is(err, ErrCorrupt) {
			return fmt.Errorf("%w. If the directory is lost, %s", err, r.replaceCommands())
		}
		return err
	}
	return nil
}

func (r *Replica) open(ctx context.Context) (err error) {
	if r.dir, err = openDirectory(&r.cfg); err != nil {
		return err
	}
	r.book = openBook(&r.cfg)
	r.checkingCaller <- struct{}{} // misdirected needs r.mux
	r.mux, err = raftnet.Listen(raftnet.MuxConfig{
		Network: r.cfg.Network, TLS: r.cfg.TLS, Listen: r.cfg.Listen, Build: r.cfg.Build, Resolver: (*resolver)(r), Logger: r.log,
		Self: r.self(),
		Runs: (*runChecker)(r), OnMisdirected: r.misdirected,
		Admit: r.introduced, MinBuild: func() uint32 { return r.dir.identity().Build },
		OnRefused: r.refused, OnClosed: r.lostConnection, Identity: r.introduce,
	})
	<-r.checkingCaller
	if err != nil {
		return fmt.Errorf("listen for nodes on %s: %w", r.cfg.Listen, err)
	}
	if !r.dir.identity().bound() {
		if err := r.joinOrBootstrap(ctx); err != nil {
			return err
		}
	}
	if err := r.openStores(); err != nil {
		return err
	}
	if err := r.scan(func(*raft.Log) error { return nil }); err != nil { // raft panics on an entry it cannot read
		return err
	}
	r.handle()
	r.mux.SetCluster(r.dir.identity().Cluster)
	opened := make(chan error, 1)
	r.Go(func() { r.runRaft(opened) })
	select { // a hanging disk may block raft: Close ends that
	case err = <-opened:
	case <-ctx.Done():
		err = fmt.Errorf("open raft: %w", context.Cause(ctx))
	case <-r.Done():
		err = r.Err()
	}
	if err != nil {
		return err
	}
	r.Go(r.maintain)
	r.Go(r.watchLeader)
	go r.watchDirectory() // a hanging disk may block it, so Close does not wait for it
	return nil
}

// self returns how this replica introduces itself.
func (r *Replica) self() raftnet.Peer {
	return raftnet.Peer{Node: r.cfg.ID, Directory: r.dir.identity().Directory, Addr: r.cfg.Advertise, Run: r.dir.identity().Runs.latest()}
}

// ClusterID returns the id of the cluster, DirectoryID that of the data directory.
func (r *Replica) ClusterID() string { return r.dir.identity().Cluster }

// DirectoryID returns the id under which this replica votes.
func (r *Replica) DirectoryID() string { return r.dir.identity().Directory }

// Fail ends the replica with an error. Its files stay unchanged; the owner should still
// call Close. Only the first error counts.
func (r *Replica) Fail(err error) {
	r.ending.Do(func() {
		if !errors.Is(err, ErrClosed) {
			r.log.Error("node stopped", "error", err)
		}
		r.terms.forbid(faultEnded)
		r.cancel(err)
	})
}

// RequireBuild makes the directory and the raft port refuse builds below a feature
// level from now on. The level never falls.
func (r *Replica) RequireBuild(level uint32) error {
	if r.dir.identity().Build >= level {
		return nil
	}
	return r.dir.change(func(id *identity) { id.Build = max(id.Build, level) })
}

// refused stops this replica if the cluster has reached a feature level that this build lacks.
// After any other rejection the next connection may be accepted.
func (r *Replica) refused(why *raftnet.RefusedError) {
	if why.Code == raftnet.RefusedBuild {
		r.Fail(fmt.Errorf("%w: this build has feature level %d: %w", ErrOldBuild, r.cfg.Build, why))
	}
}

// retire stops this replica with ErrForgotten, and marks its directory so that it never opens
// again. It does not block.
func (r *Replica) retire(reason string) {
	r.Go(func() { // before Fail, so that Close waits for it
		if err := r.dir.change(func(id *identity) { id.Refused = cmp.Or(id.Refused, reason) }); err != nil {
			r.log.Error("failed to mark the data directory as rejected", "error", err)
		}
	})
	r.Fail(fmt.Errorf("%w: %s", ErrForgotten, reason))
}

// introduced is called for each node that connects. A new directory accepts no connection yet, but
// needs the addresses of the cluster that has added it.
func (r *Replica) introduced(p raftnet.Peer) error {
	if !r.dir.identity().bound() {
		r.book.learn(unchecked(p))
	}
	return r.checkDirectory(p)
}

// saveBook writes the address book as soon as it changes: a run that is forgotten in a crash cannot
// reveal a rollback. It retries after an error.
func (r *Replica) saveBook(i *instance) {
	for r.Err() == nil {
		select {
		case <-r.book.changed:
		case <-time.After(maintainInterval):
		case <-r.Done():
		}
		if err := r.book.save(i.members()); err != nil && r.Err() == nil {
			r.log.Warn("data directory not written, trying again", "error", err)
		}
	}
}

// Close hands leadership over if this replica leads, ends everything it started and
// releases the directory. It returns within about 10 s even when a disk hangs; raft then
// ends when the disk answers again. Further calls return the same error.
func (r *Replica) Close() error { return r.shutdown() }

func (r *Replica) close() error {
	i := r.current.Load()
	if i != nil && r.terms.leads() && len(Voters(r.Members())) > 1 {
		if err := r.TransferLeadership(r.ctx, ""); err != nil {
			r.log.Debug("leadership not handed over", "error", err)
		}
	}
	r.Fail(ErrClosed)
	var errs []error
	if i != nil {
		i.await(shutdownTimeout) // runRaft closes the instance
	}
	r.cfg.Machine.Close()
	var requests sync.WaitGroup
	var muxErr error
	if r.mux != nil {
		requests.Go(func() { muxErr = r.mux.Close() })
	}
	if r.stores != nil { // this ends every call that a disk blocks, including requests of other nodes
		errs = append(errs, r.stores.Close())
	}
	requests.Wait()
	errs = append(errs, muxErr)
	r.wait()
	if r.dir != nil {
		errs = append(errs, r.dir.lock.Close())
	}
	return errors.Join(errs...)
}

const maintainInterval = 500 * time.Millisecond

// maintain greets members; see reachability.toGreet.
func (r *Replica) maintain() {
	peers := reachability{}
	for r.Sleep(maintainInterval) {
		i := r.current.Load()
		if i == nil {
			continue
		}
		members := i.members()
		if err := r.markStarted(r.lastIndex()); err != nil { // a member that joined began without a log
			r.log.Warn("data directory not written, trying again", "error", err)
		}
		if len(members) == 0 { // this replica has just joined, and its log is empty
			members = r.book.contacts()
		}
		removed := r.greet(peers, peers.toGreet(r, members))
		if r.Leader() != "" {
			removed = nil
		}
		if r.removed.Swap(removed) == nil && removed != nil {
			r.log.Warn("no longer a member", "reason", *removed)
		}
		maps.DeleteFunc(peers, func(node string, _ *outage) bool {
			return !slices.ContainsFunc(members, func(m Member) bool { return m.ID == node })
		})
		names := slices.DeleteFunc(slices.Sorted(maps.Keys(peers)), func(node string) bool { return !peers.missing(node) })
		r.unreachable.Store(&names)
	}
}

// greet connects to members, so that both sides learn each other's address, and asks for
// the addresses of the other members. So all members find each other after any change of
// addresses, without a leader. It also asks whether this replica is still a member, and
// returns the reason if it is not: a leader sends the entry that removes a member to that
// member only once, and a member that missed it receives nothing more.
func (r *Replica) greet(peers reachability, members []Member) (removed *string) {
	ctx, cancel := context.WithTimeout(r.ctx, time.Second+r.Slack())
	defer cancel()
	self := r.self()
	for a := range r.Ask(ctx, members, methodGreet, nil) {
		if r.ctx.Err() != nil {
			return nil
		}
		peers.update(r, a.Member.ID, r.Address(a.Member), a.Err)
		var g introduction
		if a.Err != nil || json.Unmarshal(a.Data, &g) != nil {
			continue
		}
		if g.Led && !slices.ContainsFunc(g.Members, func(p raftnet.Peer) bool { return p.Directory == self.Directory }) {
			text := fmt.Sprintf("node %s is not a member of the cluster any more (known to %s), and gets nothing new; stop it, or bring it back with 'stave cluster add %s=%s'",
				self.Node, a.Member.ID, self.Node, self.Addr)
			if slices.ContainsFunc(g.Members, func(p raftnet.Peer) bool { return p.Node == self.Node }) {
				text = fmt.Sprintf("node %s runs with another data directory now (known to %s): stop this process, and delete %s", self.Node, a.Member.ID, r.cfg.Dir)
			}
			removed = &text
		}
		r.book.learn(g.Members...)
	}
	return removed
}

// watchDirectory ends the replica when its directory is removed or replaced.
func (r *Replica) watchDirectory() {
	for r.Sleep(time.Second) {
		if err := r.dir.missing(); err != nil {
			r.Fail(fmt.Errorf("%w. If the directory cannot be put back, %s", err, r.replaceCommands()))
			return
		}
	}
}
