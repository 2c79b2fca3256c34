package consensus

import (
	"crypto/rand"
	"encoding/binary"
	"fmt"

	"github.com/stavedb/stave/internal/consensus/raftnet"
)

// runHistory has a random token for each time a directory was opened, oldest first.
//
// It detects a directory that was rolled back to an older copy, and so lacks entries and votes that
// it acknowledged. Members remember each other's last run and include it in every handshake. A copy
// that was made before that run does not have its token, no matter how often it has been opened
// since.
type runHistory []byte

const tokenBytes = 4

// extend returns the history with a new run.
func (h runHistory) extend() runHistory {
	var token [tokenBytes]byte
	rand.Read(token[:]) //nolint:errcheck // crypto/rand never fails
	token[0] |= 1       // never 0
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

// unchecked returns a peer whose run orders its addresses but proves nothing: the peer may be an
// older copy, and the original would then be rejected for lacking that run.
func unchecked(p raftnet.Peer) raftnet.Peer {
	p.Run.Token = 0
	return p
}

// runChecker implements raftnet.RunChecker for a replica.
type runChecker Replica

// Known implements raftnet.RunChecker.
func (c *runChecker) Known(directory string) raftnet.KnownRuns { return c.book.runs(directory) }

// Record implements raftnet.RunChecker.
func (c *runChecker) Record(p raftnet.Peer) { c.book.recordPeer(p) }

// Check implements raftnet.RunChecker. It stops the replica if its directory was rolled back.
// An untrusted peer that reports a rollback only loses its connection.
func (c *runChecker) Check(by raftnet.Peer, known raftnet.KnownRuns) error {
	r := (*Replica)(c)
	for _, run := range known {
		if run.Token != 0 && r.dir.identity().Runs.run(run.Number) != run {
			err := fmt.Errorf("the data directory of node %s was rolled back to an older copy: it has no record of a start that node %s has seen", r.cfg.ID, by.Node)
			if r.trusts(by) {
				r.retire(fmt.Sprintf("%s, and may lack writes that it acknowledged; %s", err, r.replaceCommands()))
			}
			return err
		}
	}
	return nil
}
