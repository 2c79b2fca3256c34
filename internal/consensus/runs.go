package consensus

import (
	"crypto/rand"
	"encoding/binary"
	"fmt"

	"github.com/stavedb/stave/internal/consensus/raftnet"
)

// runHistory contains a random token for each run, oldest first. A run starts each time the
// directory is opened.
//
// The history is used to detect a directory that was rolled back to an older copy and has therefore
// lost acknowledged entries and votes. Each member remembers the latest run of every peer and sends
// it to that peer in each handshake. A copy made before that run does not contain the run's token,
// no matter how often the copy has been opened.
type runHistory []byte

const tokenBytes = 4

// extend returns the history with a new run appended.
func (h runHistory) extend() runHistory {
	var token [tokenBytes]byte
	rand.Read(token[:]) // crypto/rand never fails
	token[0] |= 1       // a token is never 0
	return append(h, token[:]...)
}

// run returns the run with the given number, counted from 1, or the zero Run if there is none.
func (h runHistory) run(number uint32) raftnet.Run {
	if number == 0 || int(number) > len(h)/tokenBytes {
		return raftnet.Run{}
	}
	return raftnet.Run{Number: number, Token: binary.BigEndian.Uint32(h[(number-1)*tokenBytes:])}
}

func (h runHistory) latest() raftnet.Run { return h.run(uint32(len(h) / tokenBytes)) }

// clearRunToken clears the run token of a peer that has not passed the rollback check, and
// returns the modified copy. The run number is still used to find the peer's most recent address,
// but the run is not used for rollback detection. The peer may be an older copy of a directory. If
// the copy's run were recorded, the original directory would be rejected for not having that run.
func clearRunToken(p raftnet.Peer) raftnet.Peer {
	p.Run.Token = 0
	return p
}

// runChecker implements raftnet.RunChecker for a replica.
type runChecker Replica

// Known implements raftnet.RunChecker.
func (c *runChecker) Known(directory string) raftnet.PeerHistory {
	return c.addrs.peerHistory(directory)
}

// Record implements raftnet.RunChecker.
func (c *runChecker) Record(p raftnet.Peer) { c.addrs.recordPeer(p) }

// RecordAddress implements raftnet.RunChecker.
func (c *runChecker) RecordAddress(p raftnet.Peer) {
	if known := c.addrs.peer(Member{Directory: p.Directory}); known.Addr != p.Addr {
		c.addrs.learn(clearRunToken(p))
	}
}

// Check implements raftnet.RunChecker. It stops the replica if the replica's directory was rolled
// back. If the peer that reports the rollback may itself be a copy or a former member, Check only rejects the
// connection.
func (c *runChecker) Check(by raftnet.Peer, known raftnet.PeerHistory, credible bool) error {
	r := (*Replica)(c)
	missing := r.findMissing(known)
	if missing == "" {
		return nil
	}

	err := fmt.Errorf("the data directory of node %s was rolled back to an older copy: "+
		"it has no record of %s that node %s has seen", r.cfg.ID, missing, by.Node)
	if credible && r.trusts(by) {
		r.retire(fmt.Sprintf("%s, and may be missing acknowledged writes; put its latest directory back, or %s",
			err, r.replaceCommands()))
	}
	return err
}

// findMissing describes what a peer remembers and this directory lacks, or returns "".
func (r *Replica) findMissing(known raftnet.PeerHistory) string {
	for _, run := range known.Runs {
		if run.Token != 0 && r.dir.identity().Runs.run(run.Number) != run {
			return "a start"
		}
	}

	stored := r.stored.Load()
	if known.Stored > stored {
		return fmt.Sprintf("log entries %d to %d", stored+1, known.Stored)
	}
	return ""
}

// storedIndex is the raftnet.PeerHistory.Stored of a directory. Members exchange these indexes with their status, in
// order to detect the copy of a running node's directory, which has all of its runs.
type storedIndex struct {
	Directory string
	Index     uint64
}

// reportStored returns the indexes of all members.
func (r *Replica) reportStored(i *instance) []storedIndex {
	own := i.Synced(i.raft.AppliedIndex())
	r.raiseStored(own)

	indexes := []storedIndex{{Directory: r.DirectoryID(), Index: own}}
	for _, m := range i.otherMembers() {
		indexes = append(indexes, storedIndex{Directory: m.Directory, Index: r.addrs.peerHistory(m.Directory).Stored})
	}
	return indexes
}

func (r *Replica) raiseStored(index uint64) {
	for {
		previous := r.stored.Load()
		replaced := r.stored.CompareAndSwap(previous, max(previous, index))
		if replaced {
			return
		}
	}
}
