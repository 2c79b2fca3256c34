package raftnode

import (
	"encoding/binary"
	"errors"
	"fmt"
	"sync"

	"github.com/hashicorp/raft"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/fsm"
	"github.com/stavedb/stave/internal/admission"
	"github.com/stavedb/stave/internal/consensus"
)

// maxEntriesInFlight is how many log entries of one term are replicated at a time. Meanwhile
// commands gather for the next entry. With a higher limit each entry would hold fewer
// commands, and the cost per entry would limit throughput.
const maxEntriesInFlight = 2

// packer puts the commands of one term that wait at the same time into one log entry. A
// caller adds all its commands and then calls propose. When an entry has its outcome, the
// packer proposes the next one.
type packer struct {
	n  *Node
	mu sync.Mutex // guards the rest
	// over is true when the term has ended: no command is accepted.
	over     bool
	inFlight int
	// waiting holds the entries that are not proposed yet. The last one still accepts
	// commands.
	waiting []*proposal
}

// proposal is one log entry and the outcome of its commands.
type proposal struct {
	entry fsm.Entry
	tags  []byte // encoded forwardTags
	// reserved has the part of Config.MaxInFlight of each principal with commands in the entry.
	reserved map[admission.Principal]*admission.Reservation
	done     chan struct{} // closed when the rest is set
	// results has one result for each command, unless err is set, which applies to all of
	// them.
	results []catalog.Result
	err     error
}

// place is where a command is in a proposal.
type place struct {
	proposal *proposal
	index    int
}

// add puts an encoded command into the next entry. After an error the command will not
// enter the log.
func (p *packer) add(command []byte, tag forwardTag, owner admission.Principal) (place, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.over {
		return place{}, consensus.ErrNotLeader
	}
	// The command is charged to the last entry even if it does not fit there, which saves a reservation
	// per command.
	var reserved *admission.Reservation
	if len(p.waiting) > 0 {
		reserved = p.waiting[len(p.waiting)-1].reserved[owner]
	}
	var err error
	first := reserved == nil
	if first {
		reserved, err = p.n.inFlight.Reserve(owner, int64(len(command)), admission.High, nil)
	} else {
		err = reserved.Grow(int64(len(command)), admission.High)
	}
	if e, full := errors.AsType[*admission.Error](err); full {
		return place{}, &catalog.Error{
			Code: catalog.ErrBusy, Limit: uint64(e.Limit), Size: uint64(e.Used + e.Need),
			Message: fmt.Sprintf("%d bytes of this principal's commands are waiting to be replicated, above its current share of %d: retry later", e.Used+e.Need, e.Limit),
		}
	}
	if len(p.waiting) == 0 || !p.waiting[len(p.waiting)-1].entry.Add(command) {
		b := &proposal{done: make(chan struct{}), reserved: map[admission.Principal]*admission.Reservation{}}
		b.entry.Add(command)
		p.waiting = append(p.waiting, b)
	}
	b := p.waiting[len(p.waiting)-1]
	if first {
		b.reserved[owner] = reserved
	}
	if tag.Request != 0 {
		tag.InEntry = uint32(b.entry.Len() - 1)
		b.tags, _ = binary.Append(b.tags, binary.BigEndian, tag) //nolint:errcheck // the type has a fixed size
	}
	return place{b, b.entry.Len() - 1}, nil
}

// ownerOf returns who is charged for a command in flight. Internal commands such as lease renewals, and
// those of operators and tablet servers, can use the reserve.
func (n *Node) ownerOf(env catalog.Envelope, cmd catalog.Command) admission.Principal {
	p, _ := n.fsm.State().Principal(env.Actor)
	return admission.Principal{Name: env.Actor, Privileged: p.Allows(catalog.Tablet, catalog.AllDatabases) || checkPublic(env, cmd) != nil}
}

// propose hands waiting entries to the replica while fewer than maxEntriesInFlight have no outcome
// yet. It holds mu meanwhile, so that the log gets the entries in order.
func (p *packer) propose() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for len(p.waiting) > 0 && p.inFlight < maxEntriesInFlight {
		b := p.waiting[0]
		p.waiting = p.waiting[1:]
		err := p.n.replica.ProposeLog(raft.Log{Data: b.entry.Seal(), Extensions: b.tags}, func(response any, err error) {
			p.n.finish(b, response, err)
			p.mu.Lock()
			p.inFlight--
			p.mu.Unlock()
			p.propose()
		})
		if err != nil {
			p.n.finish(b, nil, err)
			continue
		}
		p.inFlight++
	}
}

// end refuses all waiting and all later commands.
func (p *packer) end() {
	p.mu.Lock()
	refused := p.waiting
	p.over, p.waiting = true, nil
	p.mu.Unlock()
	for _, b := range refused {
		p.n.finish(b, nil, consensus.ErrNotLeader)
	}
}

// finish reports the outcome of an entry to its callers.
func (n *Node) finish(b *proposal, response any, err error) {
	if b.results, _ = response.([]catalog.Result); err == nil && b.results == nil {
		// The state machine had already applied another entry at that index.
		err = fmt.Errorf("%w: %w", consensus.ErrOutcomeUnknown, errNoAnswer)
	}
	b.err = err
	for _, r := range b.reserved {
		r.Release()
	}
	close(b.done)
}

var errNoAnswer = errors.New("the state machine gave no answer")
