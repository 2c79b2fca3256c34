package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client/internal/backoff"
	"github.com/stavedb/stave/client/internal/router"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/base/plural"
	"github.com/stavedb/stave/internal/protocol/readplan"
	"github.com/stavedb/stave/routing"
)

// ReaderOptions configures a Reader. Zero values select the defaults.
type ReaderOptions struct {
	// Checkpoint is a result of Reader.Checkpoint. Without one, the reader starts at Positions.
	Checkpoint []byte
	// Positions is where a reader without a Checkpoint starts, for a consumer that has stored them itself. They must be
	// from this table in this cluster. Other buckets start at their first row.
	Positions map[routing.TableBucket]catalog.LogPosition
	// Parallel is the number of servers that are read at one time. The default is 1, so a ReadFunc needs no lock.
	Parallel int
	// Attempts is like RouterOptions.Attempts, for each bucket in one call of Read.
	Attempts int
	// DroppedTable or DroppedPartition selects a dropped table or partition by the ID that 'stave undrop' lists. The
	// reader then reads only that, and does not give it its name back. A table includes all of its dropped partitions.
	DroppedTable     catalog.Opt[catalog.TableID]
	DroppedPartition catalog.Opt[catalog.PartitionID]
}

// ReadFunc sends reads to the tablet server at addr, which executes each with a ServeRead method of package tablet or
// replog. It processes the rows, and returns the results in the same order. After a failure, it must still return
// the results of the reads whose rows it has processed; the others are repeated.
//
// Errors are classified as in Router.Do with ReadOnly. The context expires after the client's timeout.
type ReadFunc func(ctx context.Context, addr string, reads []routing.Read) ([]routing.ReadResult, error)

// Reader delivers every row of a table once, and the rows of a key in order, or reports what it has missed. It continues
// through failovers, rescales, reshards, drops, undrops and restores. It does not delay the deletion of rows.
//
// A reader stays with one table, even if another gets its name. It finishes the partitions that are dropped after its
// first round. It is not safe for concurrent use, and needs no Close.
type Reader struct {
	client     *Client
	path       string
	options    ReaderOptions
	checkpoint readplan.Checkpoint
	lag        Lag
	skip       func() // accepts the last *routing.MissedError
}

// Lag is how far a reader was behind at the end of its last Read.
type Lag struct {
	// Records counts the committed records that were left in the buckets that it has read.
	Records int64
	// UnknownBuckets counts the other buckets that may have unread rows.
	UnknownBuckets int
}

// NewReader returns a reader of a table. It performs no I/O, and only fails for invalid options.
func (c *Client) NewReader(table string, o ReaderOptions) (*Reader, error) {
	o.Parallel = cmp.Or(o.Parallel, 1)
	retries := router.Options{Attempts: o.Attempts}.WithDefaults()
	o.Attempts = retries.Attempts

	checkpoint, decodeErr := readplan.Decode(o.Checkpoint)
	errs := []error{decodeErr, retries.Validate()}
	if !checkpoint.IsStarted() {
		var positionsErr error
		checkpoint, positionsErr = readplan.StartAt(o.Positions)
		errs = append(errs, positionsErr)
	}
	if o.Parallel < 1 {
		errs = append(errs, fmt.Errorf("parallel is %d, want at least 1", o.Parallel))
	}
	if err := errors.Join(errs...); err != nil {
		return nil, fmt.Errorf("reader of %s: %w", table, err)
	}
	return &Reader{client: c, path: table, options: o, checkpoint: checkpoint}, nil
}

// Read reads one round: it calls read once for each server, with all of that server's buckets. It repeats the reads that
// fail, and continues in the successor of a reshard once it has finished the source. Whatever it returns, Checkpoint
// then covers exactly the results that read has returned.
//
// Read returns:
//
//   - A *routing.MissedError if rows are gone, or would be delivered again. It does so until Skip is called.
//   - catalog.ErrTableNotExist if the table does not exist. The reader first finishes a dropped table, and continues
//     after an undrop. For as long as that is possible, the error has catalog.ReasonDropped.
//   - catalog.ErrRestored if the checkpoint belongs to a table of another cluster.
//   - An error that wraps routing.ErrAttempts and the last failure, or a permanent error of read.
//   - A *CallError if the cluster did not respond.
func (r *Reader) Read(ctx context.Context, read ReadFunc) error {
	r.skip = nil
	pass := readPass{reader: r, read: read, ends: map[visit]catalog.LogOffset{}}
	for {
		logs, round, err := r.plan(ctx)
		if err != nil {
			return err
		}

		r.checkpoint = round.Next
		outcome := pass.run(ctx, logs.Table.GetServers(), round)
		r.lag = outcome.lag

		switch {
		case len(outcome.misses) > 0:
			r.skip = outcome.skip
			return &routing.MissedError{Table: r.path, Misses: outcome.misses}
		case outcome.permanent != nil:
			return outcome.permanent
		case outcome.transient != nil:
			if err := r.pause(ctx, pass.failures, outcome.transient); err != nil {
				return err
			}
		case !outcome.hasFinishedSource:
			return r.checkEnd(logs, round)
		}
	}
}

func (r *Reader) readsDropped() bool {
	return r.options.DroppedTable.Set || r.options.DroppedPartition.Set
}

// plan returns a round that has no misses.
func (r *Reader) plan(ctx context.Context) (*readplan.List, *readplan.Round, error) {
	logs, err := r.listLogs(ctx)
	if gone, ok := errors.AsType[*catalog.Error](err); ok && gone.Code == catalog.ErrTableNotExist {
		round := readplan.PlanDeleted(&r.checkpoint, catalog.Revision(gone.Current))
		return nil, nil, cmp.Or(r.checkMisses(round), err)
	}
	if err != nil {
		return nil, nil, err
	}

	scope := readplan.Scope{IncludesDropped: r.readsDropped(), Partition: r.options.DroppedPartition}
	round, err := readplan.Plan(&r.checkpoint, logs, scope)
	if err != nil {
		return nil, nil, fmt.Errorf("reader of %s: %w", r.path, err)
	}
	return logs, round, r.checkMisses(round)
}

func (r *Reader) checkMisses(round *readplan.Round) error {
	if len(round.Misses) == 0 {
		return nil
	}
	r.skip = func() { r.checkpoint = round.Next }
	return &routing.MissedError{Table: r.path, Misses: round.Misses}
}

func (r *Reader) listLogs(ctx context.Context) (*readplan.List, error) {
	req := &pb.ListLogsRequest{Table: r.path, FirstRevision: uint64(r.checkpoint.FirstRevision)}
	if r.checkpoint.IsStarted() {
		req.TableId = new(uint64(r.checkpoint.Table))
	} else if id := r.options.DroppedTable; id.Set {
		req.TableId = new(uint64(id.V))
	}

	pages, meta, err := list[pb.ListLogsResponse](ctx, r.client, pb.Catalog_ListLogs_FullMethodName, req)
	if err != nil {
		return nil, err
	}

	logs := &readplan.List{Revision: meta.Revision}
	for _, page := range pages {
		logs.Table = cmp.Or(logs.Table, page.GetTable())
		logs.Logs = append(logs.Logs, page.GetLogs()...)
	}
	return logs, nil
}

// pause waits before the next attempt, or returns an error if there is none.
func (r *Reader) pause(ctx context.Context, failures int, cause error) error {
	if failures >= r.options.Attempts {
		return fmt.Errorf("%w: reader of %s after %s: %w", routing.ErrAttempts, r.path, plural.Count(failures, "attempt"),
			cause)
	}
	if platform.Sleep(ctx, backoff.Delay(failures, router.MaxRetryPause)) != nil {
		return fmt.Errorf("%w: %w", r.client.calls.StopReason(ctx), cause)
	}
	return nil
}

// checkEnd returns an error if a round without failures has not had the rows that the caller expects.
func (r *Reader) checkEnd(logs *readplan.List, round *readplan.Round) error {
	fail := func(code catalog.Code, format string, args ...any) error {
		return &catalog.Error{Code: code, Message: fmt.Sprintf(format, args...)}
	}

	switch partition := r.options.DroppedPartition; {
	case partition.Set && len(round.Next.Cursors) == 0:
		return fail(
			catalog.ErrPartitionNotExists,
			"table %s has no partition with ID %d that can return",
			r.path,
			partition.V,
		)
	case r.readsDropped() && round.Unreadable > 0:
		return fail(catalog.ErrLeaderNotAvailable,
			"found %s of table %s frozen or lost; only 'stave undrop' can give such buckets leaders",
			plural.Count(round.Unreadable, "dropped bucket"), r.path)
	case !r.readsDropped() && logs.Table.GetIsDropped() && r.lag.Records == 0:
		message := fmt.Sprintf("table %s with ID %d is dropped", r.path, logs.Table.GetId())
		return &catalog.Error{Code: catalog.ErrTableNotExist, Reason: catalog.ReasonDropped, Message: message}
	}
	return nil
}

// Skip accepts the *routing.MissedError of the last Read, so that the next one continues after those misses. Otherwise,
// it does nothing.
func (r *Reader) Skip() {
	if r.skip != nil {
		r.skip()
		r.skip = nil
	}
}

// Checkpoint returns the reader's progress, for ReaderOptions.Checkpoint. Store it atomically with the effects of the
// rows. Later versions can read it, and 50,000 buckets fit in one key's value.
func (r *Reader) Checkpoint() []byte {
	if !r.checkpoint.IsStarted() {
		return nil
	}
	return r.checkpoint.Encode()
}

// Positions returns an iterator over the positions in the checkpoint. The buckets of a partition are consecutive, and
// include those of dropped partitions and of unfinished sources.
func (r *Reader) Positions() iter.Seq2[routing.TableBucket, catalog.LogPosition] {
	return func(yield func(routing.TableBucket, catalog.LogPosition) bool) {
		for _, cursor := range r.checkpoint.Cursors {
			for i, progress := range cursor.Buckets {
				if !yield(cursor.Bucket(int32(i)), progress.Position) {
					return
				}
			}
		}
	}
}

// Lag returns how far the reader is behind. It is zero if the last Read has reached the end of every bucket.
func (r *Reader) Lag() Lag { return r.lag }

// isTransientRead reports whether a read may succeed with a newer list of logs. It also returns err with a code.
func isTransientRead(err error) (bool, error) {
	_, cause := router.ClassifySendError(err)
	action := router.React(api.CodeOf(cause))
	return action.Retry || action.DropPartition || action.DropTable, cause
}
