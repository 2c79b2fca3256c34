package writequeue

import (
	"iter"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/fsm"
)

// Command is a command that is ready to enter the log.
type Command struct {
	// Data is the result of fsm.AppendCommand.
	Data []byte
	// Index identifies the command in the outcome of its call.
	Index int
	// Write identifies the command to Packer.MarkCanceled.
	Write WriteID
	// Deadline is optional. If the command has not entered the log by then, it is dropped.
	Deadline time.Time
}

// sizeWork returns the part of a command's work that is known before it is applied.
func (c Command) sizeWork() int64 { return fsm.ByteWork * int64(len(c.Data)) }

// Call is the commands of one submission, which are executed in order. Once it has ended, each command is in exactly
// one of Results, Dropped and Remaining. Only Done may be called before then.
type Call struct {
	queue    *queue
	commands []Command
	reserved int64 // the part of the budget that the call holds
	queued   time.Time
	recorder *Recorder
	// bytes, work and times are the call's Usage. They are complete once finish has been called.
	bytes, work int64
	times       Times
	// results has one element for each command that was executed. Once done is closed,
	// the fields do not change, and err applies to all other commands.
	results []catalog.Result
	dropped []int // the indexes of the commands that dropAbandoned has removed
	err     error
	done    chan struct{}
}

// Done returns a channel that is closed when the call has ended.
func (c *Call) Done() <-chan struct{} { return c.done }

// Results returns the Command.Index and the result of each command that was executed.
func (c *Call) Results() iter.Seq2[int, catalog.Result] {
	return func(yield func(int, catalog.Result) bool) {
		for i, result := range c.results {
			if !yield(c.commands[i].Index, result) {
				return
			}
		}
	}
}

// Dropped returns the Command.Index of each command that expired or was canceled before it entered the log.
func (c *Call) Dropped() []int { return c.dropped }

// Remaining returns the commands to which Err applies. The caller must not modify them.
func (c *Call) Remaining() []Command { return c.commands[len(c.results):] }

// Err returns the error that ended the call, or nil. It comes from the log or from Packer.Abandon, or is
// consensus.ErrNotLeader after Packer.Close.
func (c *Call) Err() error { return c.err }

// Times returns where the call's time went. It is zero if the call ended with an error.
func (c *Call) Times() Times {
	if c.err != nil { // an abandoned call may still be in flight
		return Times{}
	}
	return c.times
}

// addResults records the results of the call's next commands. It may retain the slice.
func (c *Call) addResults(results []catalog.Result) {
	if c.err != nil { // the call was abandoned, and its caller is reading the results
		return
	}
	if len(results) == len(c.commands) { // the common case needs no copy
		c.results = results
		return
	}
	c.results = append(c.results, results...)
}

// finish records and releases a call that is neither queued nor in flight, and wakes its caller.
func (c *Call) finish(now time.Time, err error) {
	c.times.Queue = now.Sub(c.queued) - c.times.Replication - c.times.Apply
	c.recorder.record(c, now)

	c.queue.reserved.Shrink(c.reserved)
	if c.err == nil {
		c.err = err
		close(c.done)
	}
}
