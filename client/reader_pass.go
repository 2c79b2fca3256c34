package client

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"golang.org/x/sync/errgroup"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/readplan"
	"github.com/stavedb/stave/routing"
)

// readPass is the state of one call of Reader.Read.
type readPass struct {
	reader *Reader
	read   ReadFunc
	// ends has the end offset of each bucket that has been read, so that no attempt reads it again.
	ends map[visit]catalog.LogOffset
	// failures counts the attempts that have had a transient error.
	failures int
}

// visit is a bucket before or after it was closed.
type visit struct {
	bucket routing.TableBucket
	close  catalog.Revision
}

func visitOf(t *readplan.Target) visit { return visit{bucket: t.Read.Request.Bucket, close: t.Close} }

// passOutcome is the result of one attempt.
type passOutcome struct {
	transient, permanent error
	misses               []routing.Miss
	// resumes has the position after each miss.
	resumes           map[*readplan.Target]catalog.LogPosition
	hasFinishedSource bool
	lag               Lag
}

// skip moves the checkpoint past the misses.
func (o *passOutcome) skip() {
	for target, resume := range o.resumes {
		target.Advance(resume, -1)
	}
}

func (o *passOutcome) fail(bucket routing.TableBucket, err error) {
	isTransient, cause := isTransientRead(err)
	if isTransient {
		o.transient = fmt.Errorf("%s: %w", bucket, cause)
	} else {
		o.permanent = fmt.Errorf("%s: %w", bucket, cause)
	}
}

// serverReads is one call of a ReadFunc.
type serverReads struct {
	addr    string
	targets []*readplan.Target
	results []routing.ReadResult
	err     error
}

// run reads the targets that this pass has not read yet, and advances the round's checkpoint.
func (p *readPass) run(ctx context.Context, servers []*pb.LogServer, round *readplan.Round) *passOutcome {
	outcome := &passOutcome{resumes: map[*readplan.Target]catalog.LogPosition{}}
	calls := p.groupByServer(servers, round.Targets)

	var group errgroup.Group
	group.SetLimit(p.reader.options.Parallel)
	for _, call := range calls {
		group.Go(func() error {
			call.results, call.err = p.call(ctx, call)
			return nil
		})
	}
	_ = group.Wait() // each call keeps its own error

	for _, call := range calls {
		for i, target := range call.targets {
			if i < len(call.results) {
				p.record(outcome, target, &call.results[i])
			} else {
				outcome.fail(target.Read.Request.Bucket, call.err)
			}
		}
	}

	if outcome.transient != nil {
		p.failures++
	}
	outcome.lag = p.measureLag(round)
	return outcome
}

// groupByServer returns the calls in the order of the servers' IDs. Each failure selects the next server of a source.
func (p *readPass) groupByServer(servers []*pb.LogServer, targets []readplan.Target) []*serverReads {
	calls := map[catalog.ServerID]*serverReads{}
	for i := range targets {
		target := &targets[i]
		if _, isRead := p.ends[visitOf(target)]; isRead {
			continue
		}

		id := catalog.NoServer
		if n := len(target.Servers); n > 0 {
			id = target.Servers[p.failures%n]
		}
		if calls[id] == nil {
			calls[id] = &serverReads{}
		}
		calls[id].targets = append(calls[id].targets, target)
	}

	for _, server := range servers {
		if call := calls[catalog.ServerID(server.GetId())]; call != nil {
			call.addr = routing.Leader{Listeners: server.GetListeners()}.Addr()
		}
	}

	var ordered []*serverReads
	for _, id := range slices.Sorted(maps.Keys(calls)) {
		ordered = append(ordered, calls[id])
	}
	return ordered
}

// call returns an error if there are fewer results than targets.
func (p *readPass) call(ctx context.Context, call *serverReads) ([]routing.ReadResult, error) {
	if call.addr == "" {
		return nil, &catalog.Error{Code: catalog.ErrLeaderNotAvailable, Message: "the bucket has no leader"}
	}

	reads := make([]routing.Read, len(call.targets))
	for i, target := range call.targets {
		reads[i] = target.Read
	}

	ctx, cancel := context.WithTimeout(ctx, p.reader.client.cfg.calls.Timeout)
	defer cancel()

	results, err := p.read(ctx, call.addr, reads)
	if err == nil && len(results) < len(reads) {
		return results, invalidResult("returned %d results for %d reads, and no error", len(results), len(reads))
	}
	return results, err
}

func invalidResult(format string, args ...any) error {
	return &catalog.Error{Code: catalog.ErrInvalidArgument, Message: "the ReadFunc " + fmt.Sprintf(format, args...)}
}

func (p *readPass) record(outcome *passOutcome, target *readplan.Target, result *routing.ReadResult) {
	bucket := target.Read.Request.Bucket
	from := target.Read.From.Offset

	switch {
	case result.IsMissing:
		outcome.misses = append(outcome.misses, target.Miss(result.Next.Offset))
		outcome.resumes[target] = result.Next
	case result.Error != "":
		if result.Next.Offset > from {
			target.Advance(result.Next, -1)
		}
		outcome.fail(bucket, routing.ParseError(result.Error))
	case result.Next.Offset < from || result.End < result.Next.Offset:
		outcome.fail(bucket, invalidResult("returned the offset %d and the end %d for a read from offset %d",
			result.Next.Offset, result.End, from))
	default:
		target.Advance(result.Next, result.End)
		p.ends[visitOf(target)] = result.End
		if target.SourceEnd == catalog.Some(result.Next.Offset) {
			outcome.hasFinishedSource = true
		}
	}
}

func (p *readPass) measureLag(round *readplan.Round) Lag {
	lag := Lag{UnknownBuckets: round.Unreadable + round.Deferred}
	for i := range round.Targets {
		target := &round.Targets[i]
		if end, isRead := p.ends[visitOf(target)]; isRead {
			lag.Records += int64(end - target.Offset())
		} else {
			lag.UnknownBuckets++
		}
	}
	return lag
}
