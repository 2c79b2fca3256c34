package consensus

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"github.com/stavedb/stave/internal/base/tlscreds"
	"github.com/stavedb/stave/internal/consensus/raftnet"
)

// A copy of a data directory has the identity of the original, so only the address tells them apart. A
// directory does not start at another address unless the operator says that it has moved, and members accept
// a new run only after they have dialed the address that they know. test/model/copies_test.go checks the rules.

// AnyAddress is the value of Config.MovedFrom for a node whose address may change at every start.
const AnyAddress = "any"

// MovedError is returned by Open if the directory was last used at another address. Nothing was changed.
type MovedError struct{ Dir, From, To string }

// Error returns a message that includes both addresses.
func (e *MovedError) Error() string {
	return fmt.Sprintf("data directory %s belongs to the member at %s, but this node advertises %s", e.Dir, e.From, e.To)
}

// Unwrap returns ErrForeignDir.
func (e *MovedError) Unwrap() error { return ErrForeignDir }

// checkAddress returns a *MovedError if a directory may not start at the configured address.
func checkAddress(cfg *Config, id identity) error {
	hasMoved := id.isBound() && id.Address != "" && !raftnet.SameAddr(id.Address, cfg.Advertise)
	isIntended := cfg.MovedFrom == AnyAddress || raftnet.SameAddr(cfg.MovedFrom, id.Address)
	if !hasMoved || isIntended || isLocalAndAlone(cfg, id) {
		return nil
	}
	return &MovedError{Dir: cfg.Dir, From: id.Address, To: cfg.Advertise}
}

// isLocalAndAlone reports whether a node has only run on loopback, and neither its directory nor its
// configuration knows another member. Such a node, as in a test, may change its port freely.
func isLocalAndAlone(cfg *Config, id identity) bool {
	if !tlscreds.Loopback(id.Address) {
		return false
	}
	for node := range cfg.InitialCluster {
		if node != cfg.ID {
			return false
		}
	}

	isSoleFounder := len(id.Initial) == 1 && id.Initial[id.Node] == id.Directory
	contacts, _ := readAddressBook(filepath.Join(cfg.Dir, addressBookFile)) // the replica cannot dial what it cannot read
	return isSoleFounder && !slices.ContainsFunc(contacts, func(c contact) bool { return c.Directory != id.Directory })
}

// formerAddressTimeout is how long a member that has moved waits for the query of its former address.
const formerAddressTimeout = time.Second

// Verify implements raftnet.RunChecker.
func (c *runChecker) Verify(ctx context.Context, caller raftnet.Peer) *raftnet.RejectedError {
	r := (*Replica)(c)
	known := r.addrs.peer(Member{Directory: caller.Directory})
	history := r.addrs.peerHistory(caller.Directory)
	if known.Addr == "" || history.HasSeen(caller.Run) {
		return nil
	}

	hasMoved := !raftnet.SameAddr(known.Addr, caller.Addr)
	if hasMoved {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, formerAddressTimeout+r.mux.Slack(caller.Directory))
		defer cancel()
	}
	found, _, _ := r.mux.QueryIdentity(ctx, known.Addr) // found is zero if no node responds
	isOccupied := found.Directory == caller.Directory

	switch {
	case isOccupied && found.Run == caller.Run:
		return nil
	case isOccupied && history.HasSeen(found.Run):
		reason := fmt.Sprintf("node %s is already running at %s with the same data directory", caller.Node, known.Addr)
		return &raftnet.RejectedError{Code: raftnet.RejectedCopy, Node: caller.Node, Reason: reason}
	case !isOccupied && hasMoved:
		return nil // the caller has passed checkAddress
	default:
		reason := fmt.Sprintf("node %s cannot reach this process of node %s at %s", r.cfg.ID, caller.Node, known.Addr)
		return &raftnet.RejectedError{Code: raftnet.RejectedUnverified, Node: caller.Node, Reason: reason}
	}
}

// retireCopy stops a replica whose original is running. It must not start again, because it would take the
// original's place during that node's next restart.
func (r *Replica) retireCopy(why *raftnet.RejectedError) {
	r.retire(fmt.Sprintf("%s is a copy: %s (reported by %s). To try out its data, load it into another "+
		"cluster with 'stave snapshot restore'; to move the node, stop the original and copy its directory again",
		r.cfg.Dir, why.Reason, why.Node))
}
