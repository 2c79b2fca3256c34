package raftnode

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/fsm"
	"github.com/stavedb/stave/internal/base/codec"
	"github.com/stavedb/stave/internal/consensus"
	"github.com/stavedb/stave/internal/consensus/raftnet"
	"github.com/stavedb/stave/internal/protocol/deadline"
)

// Peer protocol methods. Package codec encodes their requests and responses. The numbers are part of peer
// protocol v1 and must not change.
const (
	methodReadIndex   = 1 // takes an empty request and returns a Raft index
	methodForward     = 2 // takes a forwardMessage and returns a forwardResponse
	methodHash        = 3 // takes the log index of a hash point and returns an optional state hash
	methodActivity    = 4 // takes a salt and returns an activityResponse
	methodNextChanges = 5 // takes an empty request and returns an outlook
	methodConnections = 6 // takes a list of sessions and returns a list of Connections
	methodAdmin       = 7 // takes an adminRequest and returns an adminResponse
	methodReadUpload  = 8 // takes the ID of an upload and returns its next part
	methodBackups     = 9 // takes an empty request and returns the listing of Monitor.SetBackupListing

	// See sizes.go for these.
	methodRecordSizes = 10
	methodReadSizes   = 11
	methodTableSize   = 12
	methodSizeAdvice  = 13
	methodServerSizes = 14
)

// maxForwarded limits the number of commands in one forwardMessage.
const maxForwarded = 4096

// forwardMessage is the request for methodForward. The format is part of peer protocol v1 and must
// not change.
type forwardMessage struct {
	Term     uint64   // the only term in which the commands may be proposed
	Commands [][]byte `limit:"4096"` // the limit must equal maxForwarded
	// TimeoutsMs has the remaining time of each command, or 0 for a command without a deadline.
	TimeoutsMs []uint32 `limit:"4096"`
}

// forwardResponse is the response to methodForward.
type forwardResponse struct {
	Results []catalog.Result `limit:"4096"` // one for each command
	// Times applies to all commands, because the leader queues a message as one batch.
	Times WriteTimes
}

// appendTimeouts appends the values for forwardMessage.TimeoutsMs. The fallback applies to commands
// without a deadline of their own.
func appendTimeouts(timeouts []uint32, list []Submission, fallback time.Time) []uint32 {
	now := time.Now()
	for i := range list {
		timeouts = append(timeouts, deadline.ToMillis(cmp.Or(list[i].Deadline, fallback), now))
	}
	return timeouts
}

// forwardedBytes is charged to Config.MaxInFlightBytes for each forwarded call. It keeps the waiting
// calls below the limit of the peer connection, which also carries renewals and reads.
const forwardedBytes = 8 << 10

// serveForward executes commands forwarded by another node. It never forwards them again.
func (d *dispatcher) serveForward(ctx context.Context, from consensus.Member, req []byte) ([]byte, error) {
	var m forwardMessage
	if err := codec.Unmarshal(req, &m); err != nil {
		return nil, fmt.Errorf("forwarded commands: %w", err)
	}

	outcomes := d.executeForwarded(ctx, m)
	d.replica.NotifyCommit(from) // a ZooKeeper write is acknowledged only after its own node has applied it
	results := make([]catalog.Result, len(outcomes))
	var times WriteTimes
	for i, o := range outcomes {
		times = cmp.Or(times, o.Times)
		results[i] = o.Result
		if o.Err != nil && o.Result.Rejection.Code == catalog.Done {
			results[i] = resultOf(o.Err)
		}
		results[i].Znodes = nil // the follower reads znode results from its own state
	}
	return encodeResults(results, times)
}

// encodeResults encodes the results of forwarded commands. If the results do not fit in one
// message, it replaces the trailing results with OUTCOME_UNKNOWN. The proposer can retry to obtain
// those results, because the state stores each command's result under the command's sequence
// number.
func encodeResults(results []catalog.Result, times WriteTimes) ([]byte, error) {
	for whole := len(results); ; {
		data, err := codec.Marshal(&forwardResponse{Results: results, Times: times})
		if err != nil {
			return nil, err
		}
		if len(data) <= raftnet.MaxPayload || whole == 0 {
			return data, nil
		}

		whole /= 2
		for i := whole; i < len(results); i++ {
			results[i] = catalog.Result{
				Rejection: catalog.Error{Code: catalog.ErrOutcomeUnknown, Message: "the results are too large for one message"},
			}
		}
	}
}

func (d *dispatcher) executeForwarded(ctx context.Context, m forwardMessage) []Outcome {
	l := d.role.currentLeadership()
	commands := m.Commands
	if l == nil || l.term != m.Term {
		return failAll(len(commands), d.notLeader())
	}

	list := make([]Submission, 0, len(commands))
	now := time.Now()
	var decoder fsm.Decoder
	unknown := map[int]error{} // by position; the other commands may belong to other callers
	for i, data := range commands {
		one, err := decoder.Decode(data)
		if err == nil && len(one) != 1 {
			err = fmt.Errorf("%d commands in one entry", len(one))
		}
		if err != nil {
			unknown[i] = &catalog.Error{Code: catalog.ErrUnknownCommand, Message: "forwarded command: " + err.Error()}
			continue
		}

		s := Submission{Envelope: one[0].Envelope, Command: one[0].Command}
		if i < len(m.TimeoutsMs) {
			s.Deadline = deadline.FromMillis(m.TimeoutsMs[i], now)
		}
		list = append(list, s)
	}

	out := d.proposer.submit(ctx, l, list, forwardedBytes)
	for i := 0; len(out) < len(commands); i++ {
		if err := unknown[i]; err != nil {
			out = slices.Insert(out, i, Outcome{Err: err})
		}
	}
	return out
}

// resultOf converts a node error to a result, so that it can be sent to a peer.
func resultOf(err error) catalog.Result {
	var e *catalog.Error
	if !errors.Is(err, ErrOutcomeUnknown) && errors.As(err, &e) {
		return catalog.Result{Rejection: *e}
	}
	return catalog.Result{Rejection: catalog.Error{Code: codeOf(err), Message: err.Error()}}
}

// codeOf returns the code of err, or ErrUnavailable if it has none.
func codeOf(err error) catalog.Code {
	var c catalog.Code
	if errors.As(err, &c) {
		return c
	}
	return catalog.ErrUnavailable
}

// forward sends commands to the leader. A command that cannot be encoded is rejected individually,
// as it would be on the leader.
func (d *dispatcher) forward(ctx context.Context, list []Submission) []Outcome {
	out := make([]Outcome, len(list))
	var commands [][]byte
	var valid []Submission // parallel to the commands slice
	var sent []*Outcome
	for i, s := range list {
		entry, err := fsm.AppendEntry(nil, s.Envelope, s.Command)
		if err != nil {
			out[i].Err = err
			continue
		}
		commands = append(commands, entry)
		valid = append(valid, s)
		sent = append(sent, &out[i])
	}

	var err error // error of the previous command
	for len(commands) > 0 {
		k := countFitting(commands)
		var outcomes []Outcome
		if EndsBatch(err) {
			outcomes = failAll(k, err)
		} else {
			outcomes = d.executeAtLeader(ctx, valid[:k], commands[:k])
		}

		for i, o := range outcomes {
			*sent[i] = o
		}

		err = sent[k-1].Err
		commands = commands[k:]
		valid = valid[k:]
		sent = sent[k:]
	}
	return out
}

// countFitting returns how many of the encoded commands fit in one message.
func countFitting(commands [][]byte) int {
	const overhead = 16 // bytes per command
	size := 32          // bytes for the other fields of a forwardMessage
	for i, c := range commands {
		size += len(c) + overhead
		overflows := i > 0 && size > raftnet.MaxPayload // the first command is always sent
		if i == maxForwarded || overflows {
			return i
		}
	}
	return len(commands)
}

// executeAtLeader sends commands to the leader in one message. encoded[i] is the encoded entry for
// list[i].
func (d *dispatcher) executeAtLeader(ctx context.Context, list []Submission, encoded [][]byte) []Outcome {
	leader, ok := d.replica.RemoteLeader()
	if !ok {
		return failAll(len(list), d.notLeader())
	}
	return d.merger.forwardMerged(ctx, leader, d.proposer.queueOf(list), list, encoded)
}

func (c *core) sendForward(ctx context.Context, leader consensus.RemoteLeader, m forwardMessage) []Outcome {
	count := len(m.Commands)
	req, err := codec.Marshal(&m)
	if err != nil {
		return failAll(count, unavailable("forward to %s: %s", leader.ID, err))
	}

	data, err := leader.Call(ctx, methodForward, req)
	if err != nil {
		return failAll(count, c.callError(err))
	}

	var response forwardResponse
	if err := codec.Unmarshal(data, &response); err != nil {
		return failAll(count, outcomeUnknown("response from "+leader.ID, err))
	}
	results := response.Results
	if len(results) != count {
		err := fmt.Errorf("%d results for %d commands", len(results), count)
		return failAll(count, outcomeUnknown("response from "+leader.ID, err))
	}

	out := make([]Outcome, count)
	for i, res := range results {
		switch res.Rejection.Code {
		case catalog.ErrNotLeader:
			out[i].Err = c.notLeader()
		case catalog.ErrOutcomeUnknown:
			out[i].Err = outcomeUnknown("forwarded command", errors.New(res.Rejection.Message))
		default:
			out[i] = newOutcome(res, response.Times)
		}
	}
	return out
}
