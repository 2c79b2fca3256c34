package raftnode

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/fsm"
	"github.com/stavedb/stave/internal/consensus"
	"github.com/stavedb/stave/internal/msgpack"
	"github.com/stavedb/stave/internal/raftnet"
)

// Methods of the peer protocol. Frozen: peer protocol v1.
const (
	methodReadIndex   = 1 // request: nothing; response: an index
	methodForward     = 2 // request: encoded commands; response: a result each
	methodReport      = 3 // request: the revision of a checksum marker or 0; response: a report
	methodActivity    = 4 // request: nothing; response: an Activity
	methodNextChanges = 5 // request: nothing; response: sentences
)

// forwardTimeout bounds a forwarded command whose caller allows more time.
const forwardTimeout = 10 * time.Second

func (n *Node) handlers() map[uint8]consensus.Handler {
	return map[uint8]consensus.Handler{
		methodReadIndex: n.serveReadIndex, methodForward: n.serveForward, methodReport: n.serveReport, methodActivity: n.serveActivity, methodNextChanges: n.serveNextChanges,
	}
}

func (n *Node) serveReadIndex(ctx context.Context, _ consensus.Member, _ []byte) ([]byte, error) {
	if n.leading() == nil {
		return nil, n.notLeader()
	}
	index, err := n.rounds.join(ctx)
	if err != nil {
		return nil, err
	}
	return binary.BigEndian.AppendUint64(nil, index), nil
}

// maxForwarded bounds the commands of one message.
const maxForwarded = 4096

// serveForward executes commands that another node forwarded. It never forwards them again.
func (n *Node) serveForward(ctx context.Context, _ consensus.Member, req []byte) ([]byte, error) {
	var commands [][]byte
	in := msgpack.NewDecoder(req)
	msgpack.Slice(in, &commands, maxForwarded, (*msgpack.Codec).Blob)
	if err := in.Finish(); err != nil {
		return nil, fmt.Errorf("forwarded commands: %w", err)
	}
	outcomes := n.executeForwarded(ctx, commands)
	results := make([]catalog.Result, len(outcomes))
	for i, o := range outcomes {
		results[i] = o.Result
		if o.Err != nil && o.Result.Code == catalog.Done {
			results[i] = resultOf(o.Err)
		}
	}
	return encodeResults(results)
}

// encodeResults encodes the results of forwarded commands that were executed. If they do not fit
// into one message, it replaces the last results by OUTCOME_UNKNOWN. The proposer can ask for them
// again, because the state keeps the result of a command under its sequence.
func encodeResults(results []catalog.Result) ([]byte, error) {
	for whole := len(results); ; {
		out := msgpack.NewEncoder(nil)
		msgpack.Slice(out, &results, maxForwarded, catalog.Fields[catalog.Result])
		if err := out.Finish(); err != nil || len(out.Bytes()) <= raftnet.MaxPayload || whole == 0 {
			return out.Bytes(), err
		}
		whole /= 2
		for i := whole; i < len(results); i++ {
			results[i] = catalog.Result{Code: catalog.ErrOutcomeUnknown, Message: "the results are too large for one message"}
		}
	}
}

func (n *Node) executeForwarded(ctx context.Context, commands [][]byte) []Outcome {
	l := n.leading()
	if l == nil {
		return failAll(len(commands), n.notLeader())
	}
	list := make([]Submission, 0, len(commands))
	var d fsm.Decoder
	for _, data := range commands {
		one, err := d.Decode(data)
		if err == nil && len(one) != 1 {
			err = fmt.Errorf("%d commands in one entry", len(one))
		}
		if err != nil {
			return failAll(len(commands), &catalog.Error{Code: catalog.ErrUnknownCommand, Message: "forwarded command: " + err.Error()})
		}
		list = append(list, one...)
	}
	return n.submitLocal(ctx, l, list)
}

// resultOf carries an error of a node in the form of a result.
func resultOf(err error) catalog.Result {
	var e *catalog.Error
	if !errors.Is(err, ErrOutcomeUnknown) && errors.As(err, &e) {
		return e.Result()
	}
	return catalog.Result{Code: codeOf(err), Message: err.Error()}
}

// codeOf returns the code of an error, ErrUnavailable if it has none.
func codeOf(err error) catalog.Code {
	var c catalog.Code
	if errors.As(err, &c) {
		return c
	}
	return catalog.ErrUnavailable
}

// forward sends commands to the leader once. A command that cannot be encoded is refused alone, as
// at the leader.
func (n *Node) forward(ctx context.Context, list []Submission) []Outcome {
	out := make([]Outcome, len(list))
	var commands [][]byte
	var sent []*Outcome // of each entry
	for i, s := range list {
		entry, err := fsm.AppendEntry(nil, s.Envelope, s.Command)
		if err != nil {
			out[i].Err = err
			continue
		}
		commands, sent = append(commands, entry), append(sent, &out[i])
	}
	var err error // of the last command
	for len(commands) > 0 {
		k := fitting(commands)
		var results []catalog.Result
		if !EndsBatch(err) {
			results, err = n.executeAtLeader(ctx, commands[:k])
		}
		for i, o := range sent[:k] {
			switch {
			case results == nil:
				o.Err = err
			case results[i].Code == catalog.ErrNotLeader:
				o.Err = n.notLeader()
			case results[i].Code == catalog.ErrOutcomeUnknown:
				o.Err = outcomeUnknown("forwarded command", errors.New(results[i].Message))
			default:
				*o = Outcome{results[i], results[i].Err()}
			}
		}
		err = sent[k-1].Err
		commands, sent = commands[k:], sent[k:]
	}
	return out
}

// fitting returns how many of the encoded commands fit into one message.
func fitting(commands [][]byte) int {
	const overhead = 8 // of each command, and of the list
	size := overhead
	for i, c := range commands {
		if size += len(c) + overhead; i == maxForwarded || i > 0 && size > raftnet.MaxPayload {
			return i
		}
	}
	return len(commands)
}

// executeAtLeader sends encoded commands to the leader, in one message, and returns a result each.
func (n *Node) executeAtLeader(ctx context.Context, commands [][]byte) ([]catalog.Result, error) {
	leader, ok := n.otherLeader()
	if !ok {
		return nil, n.notLeader()
	}
	c := msgpack.NewEncoder(nil)
	msgpack.Slice(c, &commands, maxForwarded, (*msgpack.Codec).Blob)
	if err := c.Finish(); err != nil {
		return nil, unavailable("forward to %s: %s", leader.ID, err)
	}
	ctx, cancel := context.WithTimeout(ctx, forwardTimeout)
	defer cancel()
	data, err := n.replica.Call(ctx, leader, methodForward, c.Bytes())
	if err != nil {
		return nil, n.callError(err)
	}
	var results []catalog.Result
	in := msgpack.NewDecoder(data)
	msgpack.Slice(in, &results, maxForwarded, catalog.Fields[catalog.Result])
	if err := in.Finish(); err != nil || len(results) != len(commands) {
		return nil, outcomeUnknown("answer of "+leader.ID, fmt.Errorf("%d results for %d commands: %w", len(results), len(commands), err))
	}
	return results, nil
}
