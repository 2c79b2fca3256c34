package history

import (
	"bytes"
	"cmp"
	"errors"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/fsm"
	"github.com/stavedb/stave/internal/syscmd"
)

// checkReplay executes the reference log, and compares all responses and reads with the results of the
// replay.
func (c *checker) checkReplay() {
	var err error
	c.reference, err = replay(c.history.Log, c.readChecks())
	if errors.Is(err, errRestored) {
		c.found = nil
		c.Skip("reference-log", err.Error())
		return
	}
	if err != nil {
		c.failf("%v", err)
		c.conclude("reference-log", "the archive has the whole log")
		return
	}

	c.Entries = len(c.reference.Entries) - 1
	c.Repeats = c.reference.Repeats
	c.Events = c.reference.Events
	for i := range c.reference.Entries {
		e := &c.reference.Entries[i]
		id := writeID{client: e.Client, sequence: e.Sequence}
		if e.Client != 0 && c.firstRevisions[id] == 0 {
			c.firstRevisions[id] = uint64(i)
		}
	}

	c.checkZnodeWrites()
	c.checkResponses()
	c.conclude("replay", "%d responses, including %d reads, equal a replay of the log", c.Acked, c.Reads)
	c.found = c.reference.problems
	c.checkTerms()
	c.conclude("invariants", "catalog invariants, leases and epochs in %d commands", c.Entries)
}

// findRevision looks up a write whose outcome is unknown. It returns the revision at which the write
// took effect, or 0 if the write had no effect or there is no reference log.
func (c *checker) findRevision(op *Op) uint64 {
	if c.reference == nil {
		return 0
	}
	if value := registerValue(op.Command); value != "" {
		return c.values[value]
	}
	at := c.firstRevisions[writeID{client: op.Client, sequence: op.Sequence}]
	if _, canceled := c.reference.Entries[at].Command.(syscmd.CancelWrite); canceled {
		return 0
	}
	return at
}

// readChecks returns one check for each read. The check compares the result of the read with the
// replayed state at the read's revision.
func (c *checker) readChecks() []stateCheck {
	var out []stateCheck
	for i := range c.history.Ops {
		op := &c.history.Ops[i]
		if op.Read == nil || op.Revision == 0 {
			continue
		}
		out = append(out, stateCheck{revision: op.Revision, do: func(s *state.State) {
			if want := expectedRead(s, op); want != *op.Read {
				c.failf("caller %d read %s at revision %d: got %+v, want %+v from the log", op.Caller,
					cmp.Or(op.Object, op.Read.Value), op.Revision, *op.Read, want)
			}
		}})
	}

	slices.SortStableFunc(out, func(a, b stateCheck) int { return cmp.Compare(a.revision, b.revision) })
	return out
}

// see returns what a read of a key, a znode or a layout observes in state s.
func see(s *state.State, object string) Seen {
	switch kind, name, _ := strings.Cut(object, " "); kind {
	case "kv":
		if v, ok := s.KeyValue(name); ok {
			return Seen{Version: v.Version, Value: string(v.Value)}
		}
	case "znode":
		return seeZnode(s, name)
	case "layout":
		if t, ok := s.Table(name); ok {
			return Seen{Version: uint64(t.Epoch), Value: strconv.Itoa(int(t.Buckets))}
		}
	}
	return Seen{}
}

// expectedRead returns what a read should have observed in state s.
func expectedRead(s *state.State, op *Op) Seen {
	if op.Object != "" {
		return see(s, op.Object)
	}
	if op.Read.Value == "bank/" {
		return Seen{Value: "bank/", Sum: bankSum(s)}
	}

	t, ok := s.Table(op.Read.Value)
	if !ok {
		return Seen{Value: op.Read.Value}
	}

	sum := uint64(t.Epoch)
	for p := range s.Partitions(t.ID, "") {
		sum = partitionSum(sum, p)
	}
	return Seen{Value: t.Path, Version: uint64(t.ID) + 1, Sum: sum}
}

// bankSum returns the expected total of all accounts, or 0 if they do not exist yet.
func bankSum(s *state.State) uint64 {
	if _, open := s.KeyValue(account(0)); open {
		return accounts * deposit
	}
	return 0
}

// checkResponses compares every response with the result of replaying the call's log entry.
func (c *checker) checkResponses() {
	for i := range c.history.Ops {
		op := &c.history.Ops[i]
		isLoggedWrite := op.Outcome == Acked && op.Command != nil && op.Result.Revision != 0
		if !isLoggedWrite {
			continue
		}
		if registerValue(op.Command) != "" {
			continue // see checkZnodeWrites
		}
		if uint64(op.Result.Revision) >= uint64(len(c.reference.Entries)) {
			c.failf("acknowledged command lost: caller %d got a response to %s at revision %d, but the log ends at %d",
				op.Caller, op.Command.Kind(), op.Result.Revision, len(c.reference.Entries)-1)
			continue
		}

		e := &c.reference.Entries[op.Result.Revision]
		if cmd, ok := e.Command.(syscmd.CancelWrite); ok && cmd.Rejection.Code == op.Result.Rejection.Code {
			continue // the leader rejected the command
		}
		if !sameCommand(e.Command, op.Command) {
			c.failf("caller %d received a response that %+v committed at revision %d, but the log has %+v at that revision",
				op.Caller, op.Command,
				op.Result.Revision, e.Command)
		} else if !sameResult(e.Result, op.Result) {
			c.failf("caller %d got %+v for %s at revision %d, want %+v from the log", op.Caller, op.Result, op.Command.Kind(),
				e.Revision, e.Result)
		}
	}
}

// checkOutcomes checks that the log agrees with the outcome of each unacknowledged write of a unique
// value. A failed write must not be in the log. A write with an unknown outcome may be in the log,
// but only with the client ID and sequence number that its caller used.
func (c *checker) checkOutcomes() {
	byValue := map[string]*Op{}
	for i := range c.history.Ops {
		op := &c.history.Ops[i]
		if cmd, ok := op.Command.(catalog.PutKV); ok && op.Outcome != Acked {
			byValue[cmd.Key+" "+string(cmd.Value)] = op
		}
	}

	for i := range c.reference.Entries {
		e := &c.reference.Entries[i]
		cmd, ok := e.Command.(catalog.PutKV)
		if !ok || e.Repeat {
			continue
		}
		op := byValue[cmd.Key+" "+string(cmd.Value)]
		if op == nil {
			continue
		}

		sameID := op.Client == e.Client && op.Sequence == e.Sequence
		if op.Outcome == Failed || !sameID {
			c.failf("revision %d (term %d) has a write by client %d, sequence %d, "+
				"but the call of caller %d from %s to %s (client %d, sequence %d) returned: %v",
				e.Revision, e.Term, e.Client, e.Sequence, op.Caller, op.Call, op.Return, op.Client, op.Sequence, op.Err)
		}
	}
}

func sameCommand(a, b catalog.Command) bool {
	if a == nil || b == nil || a.Kind() != b.Kind() {
		return false
	}
	if reflect.DeepEqual(a, b) {
		return true
	}
	x, errX := fsm.AppendEntry(nil, state.Envelope{}, a)
	y, errY := fsm.AppendEntry(nil, state.Envelope{}, b)
	return errX == nil && errY == nil && bytes.Equal(x, y)
}
