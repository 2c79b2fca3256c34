package zookeeper

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/internal/base/knob"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/raftnode"
)

const (
	// maxUnsplitBytes is the size of the largest request that is submitted as a single command. Any
	// request of this size is guaranteed to fit in a log entry.
	maxUnsplitBytes = 256 << 10
	// A session's stored results are normally deleted by its next write. If more than maxStored
	// results are stored and no write follows within acknowledgeDelay, the connection submits an
	// empty command to delete them.
	maxStored        = 16
	acknowledgeDelay = time.Second
	// storedPathBytes of paths count as one more result. It must be low enough that maxStored results
	// never take the catalog's space for large writes, because an idle session keeps them.
	storedPathBytes = 96
	// maxBusyPause is the longest delay before a command that the cluster had no room for is retried.
	maxBusyPause = 500 * time.Millisecond
)

var (
	// maxBatchBytes limits the number of bytes submitted at a time, so that a large request does
	// not delay other clients or heartbeats.
	maxBatchBytes = knob.New[int64]("zookeeper.maxBatchBytes", 1<<20, 1)
	// Above maxStoredBriefly results, the connection deletes them at once, because other sessions may
	// be waiting for the space.
	maxStoredBriefly = knob.New("zookeeper.maxStoredBriefly", 4096, maxStored)
)

// writeQueue holds a connection's commands that have no result yet. Only conn.execute uses it.
type writeQueue struct {
	commands []command
	// next is the sequence number of the first command.
	next uint64
	// The acknowledge channel fires when it is time to delete the stored results. It is nil if no
	// deletion is scheduled.
	acknowledge <-chan time.Time
	// stored is the number of operation results that no command has acknowledged yet. A result with a
	// long path counts as several.
	stored int
}

type command struct {
	catalog.Command
	size int64
	// request is the client request to respond to when this command completes. It is nil if the
	// command needs no response.
	request *request
}

// isLarge reports whether the command or its result can take the catalog's space for large writes.
func (cmd command) isLarge() bool {
	if _, isPart := cmd.Command.(state.WriteZnodesPart); isPart {
		return true
	}
	if cmd.request == nil {
		return false
	}
	return len(cmd.request.writes) > maxStored || cmd.size > maxStored*storedPathBytes
}

// writeBatch executes the write request r together with the writes that directly follow r in the
// queue. If writeBatch dequeues a request that cannot join the batch, it returns that request.
func (c *conn) writeBatch(r *request) (following *request, err error) {
	var size int64
	for r != nil && r.isWrite() {
		if full := size >= maxBatchBytes.Get() || len(c.writes.commands) >= maxQueued.Get(); full {
			break
		}
		if err := c.enqueueWrite(r); err != nil {
			return nil, err
		}
		size += c.commandSize(r)
		select {
		case r = <-c.requests:
		default:
			r = nil
		}
	}

	if err := c.flushWrites(); err != nil {
		return r, err
	}
	if c.writes.stored > maxStoredBriefly.Get() {
		return r, c.acknowledge()
	}
	return r, nil
}

// commandSize returns the approximate size of a write in the log, where it includes the identities of
// the connection.
func (c *conn) commandSize(r *request) int64 {
	size := r.size
	for _, id := range c.caller.Load().Identities() {
		size += int64(len(id.Scheme) + len(id.ID))
	}
	return size
}

func (c *conn) enqueueWrite(r *request) error {
	if slices.ContainsFunc(r.writes, func(op znode.Op) bool { return op.Mode.Ephemeral() }) {
		// During the grace period after a restore, a client from before the restore may still rely
		// on an ephemeral znode as a lock. ZooKeeper has no error code for this situation, so the
		// request waits until the grace period ends.
		isPastGrace := func(st *state.State) bool {
			cluster := st.Cluster()
			return cluster.SessionGrace.Remaining(cluster.Lease) == 0
		}
		if _, err := c.server.awaitView(c.ctx, isPastGrace); err != nil {
			return err
		}
	}

	q := &c.writes
	write := state.WriteZnodes{Identities: c.caller.Load().Identities(), Ops: r.writes}
	if r.size <= maxUnsplitBytes {
		q.commands = append(q.commands, command{Command: write, size: c.commandSize(r), request: r})
		return nil
	}

	var parts []state.WriteZnodesPart
	var splitErr error
	if err := c.compute(true, func() { parts, splitErr = write.Split() }); err != nil {
		return err
	}
	if splitErr != nil {
		return splitErr
	}

	for _, part := range parts {
		q.commands = append(q.commands, command{Command: part, size: int64(len(part.Data))})
	}

	q.commands[len(q.commands)-1].request = r
	return nil
}

// acknowledge deletes the session's stored results.
func (c *conn) acknowledge() error {
	c.writes.commands = append(c.writes.commands, command{Command: syscmd.CancelWrite{}})
	return c.flushWrites()
}

// auditAbandoned audits the ACL changes that a closed connection leaves behind, because they may
// still take effect.
func (c *conn) auditAbandoned() {
	for _, cmd := range c.writes.commands {
		if r := cmd.request; r != nil && r.op == opSetACL {
			c.audit("setACL", r.writes[0].Path, znode.ConnectionLoss)
		}
	}
}

// abandonWrites tries to delete the parts and large results that a closed connection leaves behind.
// They would otherwise take shared space until the session is resumed or expires. If the session has
// been resumed already, the command's sequence number is too low for it to have any effect.
func (c *conn) abandonWrites() {
	q := &c.writes
	cause := context.Cause(c.ctx)
	large := q.stored > maxStored || slices.ContainsFunc(q.commands, command.isLarge)

	// Every command renews its session, which must not delay an ordinary expiry.
	if !large || errors.Is(cause, errNotRenewed) || errors.Is(cause, errDetached) {
		return
	}

	q.next += uint64(len(q.commands))
	q.commands = nil
	ctx, cancel := context.WithTimeout(c.server.ctx, stallTimeout)
	defer cancel()
	_, _ = c.server.node.Submit(ctx, c.envelope(0), syscmd.CancelWrite{}) // expiry also deletes them
}

// envelope returns the envelope of the queued command with index i.
func (c *conn) envelope(i int) state.Envelope {
	return state.Envelope{
		Client: c.session, Sequence: c.writes.next + uint64(i), Ack: c.writes.next - 1, Actor: state.ZooKeeperActor,
		Account: c.account.name,
	}
}

// flushWrites submits the queued commands until all have been executed, and queues the responses.
func (c *conn) flushWrites() error {
	// While the cluster is busy, the window limits how many commands are sent in vain.
	window := len(c.writes.commands)
	pause := retryInterval
	q := &c.writes
	for len(q.commands) > 0 {
		c.out.awaitWrites(q.next)
		outcomes := c.server.node.SubmitAll(c.ctx, c.nextSubmissions(window))
		if c.ctx.Err() != nil {
			return context.Cause(c.ctx)
		}

		var applied catalog.Revision
		for _, o := range outcomes {
			applied = max(applied, o.Result.Revision)
		}

		st, err := c.server.awaitRevision(c.ctx, applied)
		if err != nil {
			return err
		}

		done, err := c.completeWrites(st)
		if err != nil {
			return err
		}

		switch {
		case done >= len(outcomes):
			window = min(2*window, len(q.commands))
			pause = retryInterval
		case !errors.Is(outcomes[done].Err, catalog.ErrBusy):
			err = c.backOff(outcomes[done].Err)
		case done > 0: // the next attempt acknowledges these results, which may make room
			window = done
			pause = retryInterval
		default: // the cluster has no room even for the first command
			err = platform.Sleep(c.ctx, pause)
			window = 1
			pause = min(2*pause, maxBusyPause)
		}

		if err != nil {
			return err
		}
	}

	c.writes.commands = nil
	return nil
}

// nextSubmissions returns the first queued commands, up to the given number and about maxBatchBytes.
func (c *conn) nextSubmissions(window int) []raftnode.Submission {
	var list []raftnode.Submission
	var size int64
	for i, cmd := range c.writes.commands {
		if i >= window || size >= maxBatchBytes.Get() {
			break
		}
		list = append(list, raftnode.Submission{Envelope: c.envelope(i), Command: cmd.Command})
		size += cmd.size
	}
	return list
}

// completeWrites dequeues the commands whose results are stored in st, and queues their responses.
// It returns the number of dequeued commands. Results are always read from the state, because the
// state contains a command's result even if the leader failed before it could respond.
func (c *conn) completeWrites(st *state.State) (done int, err error) {
	session, ok := st.Client(c.session)
	if !ok {
		return 0, errDetached
	}

	q := &c.writes
	if session.Watermark+1 >= q.next {
		q.stored = 0 // all earlier results have been acknowledged
	}

	var responses []item
	for ; done < len(q.commands); done++ {
		res, ok := session.Result(q.next)
		if !ok {
			break
		}
		if r := q.commands[done].request; r != nil {
			c.reportWrite(r, res, st)
			zxid := st.ZxidAt(res.Revision)
			response := c.complete(r, encodeWrite(r, zxid, res))
			response.zxid = zxid
			responses = append(responses, response)
		}

		paths := 0
		for i := range res.Znodes {
			paths += len(res.Znodes[i].Path)
		}

		q.stored += len(res.Znodes) + paths/storedPathBytes
		q.next++
	}

	c.out.resumeWrites(responses)

	clear(q.commands[:done])
	q.commands = q.commands[done:]
	q.acknowledge = nil
	if q.stored > maxStored {
		q.acknowledge = time.After(acknowledgeDelay)
	}
	return done, nil
}

// reportWrite logs a write that exceeded a limit, and audits an ACL change.
func (c *conn) reportWrite(r *request, res catalog.Result, st *state.State) {
	failed := int(res.FailedOp) - 1
	if res.Rejection.Code != catalog.Done {
		c.server.reportRejection("limit", c, res.Err())
	} else if failed >= 0 && failed < len(r.writes) {
		if err := exceededLimit(&r.writes[failed], res.Znodes[0].Code, st); err != nil {
			c.server.reportRejection("limit", c, err)
		}
	}

	if r.op == opSetACL && len(res.Znodes) > 0 {
		c.audit("setACL", r.writes[0].Path, res.Znodes[0].Code)
	}
}

// backOff waits before a failed call is retried. If err shows that a retry cannot succeed, backOff
// returns an error instead. The connection is then closed, which is how ZooKeeper reports an
// unknown outcome.
func (c *conn) backOff(err error) error {
	switch {
	case errors.Is(err, catalog.ErrAlreadyAcknowledged), errors.Is(err, catalog.ErrClientExpired), err == nil:
		return errDetached
	case raftnode.EndsBatch(err):
		return c.server.awaitRetry(c.ctx, retryInterval)
	}
	return err
}
