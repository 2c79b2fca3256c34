package history

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
	"github.com/stavedb/stave/internal/testing/tabletserver"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/routing/sink"
)

// consumer reads the log of a Resharded in rounds. When it arrives in a bucket that has a leader, the rows before its
// offset must be exactly those that it has received for the bucket's keys. It is not safe for concurrent use.
type consumer struct {
	subject *Resharded
	// era and losses are as of the first round. The logs may have gone back if either changes.
	era, losses int
	last        sink.Round
	received    [reshardedKeys][]string
	isChecked   map[routing.TableBucket]bool
}

// restart forgets all rows, so that the next round is a first one.
func (c *consumer) restart() {
	r := c.subject
	*c = consumer{
		subject: r, era: r.history.currentEra(), losses: len(r.listLosses()), isChecked: map[routing.TableBucket]bool{},
	}
}

func (c *consumer) mayHaveLostRows() bool {
	r := c.subject
	return c.era%2 == 1 || c.era != r.history.currentEra() || c.losses != len(r.listLosses())
}

// run pauses between its rounds, so that it is behind at most commits, and at times by several reshards.
func (c *consumer) run(ctx context.Context, cl *client.Client, random *rand.Rand) {
	for ; ctx.Err() == nil; cluster.Sleep(ctx, time.Duration(random.Int64N(int64(reshardGap/2)))) {
		_ = c.catchUp(ctx, cl) // faults make it fail, and it has reported any violation
	}
}

// catchUp reads until it has reached the end of the current table or partition, or an error.
func (c *consumer) catchUp(ctx context.Context, cl *client.Client) error {
	servers := tabletserver.NewClient(c.subject.cluster.Dial)
	defer servers.Close()

	for {
		hasReadSource, err := c.readRound(ctx, cl, servers)
		if err != nil || !hasReadSource {
			return err
		}
	}
}

func (c *consumer) readRound(
	ctx context.Context, cl *client.Client, servers tabletserver.Client,
) (hasReadSource bool, err error) {
	if c.mayHaveLostRows() {
		c.restart()
	}

	l, err := cl.CompleteLayout(ctx, c.subject.table)
	if err != nil {
		return false, err
	}
	next, _, err := sink.NextRound(l, c.last)
	if err != nil { // after a restore or a purge
		c.restart()
		return false, err
	}

	c.last = next
	var errs []error
	for i := range next.Offsets {
		o := &next.Offsets[i]
		if source, ok := l.Source(o.Bucket); ok {
			hasReadSource = true
			errs = append(errs, c.readSource(ctx, servers, source, o))
		} else {
			errs = append(errs, c.readLeader(ctx, servers, l, o))
		}
	}
	return hasReadSource, errors.Join(errs...)
}

func (c *consumer) readSource(
	ctx context.Context, servers tabletserver.Client, source *routing.SourceBucket, o *sink.BucketOffset,
) error {
	errs := []error{fmt.Errorf("no server has served %s up to %s", o.Bucket, source.End)}
	for _, replica := range source.Replicas {
		ctx, cancel := context.WithTimeout(ctx, reshardPoll)
		scan, err := servers.ReadSource(
			ctx,
			tabletserver.Destination{Addr: replica.Addr(), Request: source.Request},
			o.Offset,
		)
		cancel()
		if err != nil {
			errs = append(errs, err)
			continue
		}

		c.receive(scan, o)
		if o.Offset == source.End.Offset {
			c.subject.history.countEffect("reshard-source-read")
			return nil
		}
		c.reportViolation("server %d ended %s at offset %d, want %s", replica.Server, o.Bucket, o.Offset, source.End)
	}
	return errors.Join(errs...)
}

func (c *consumer) readLeader(
	ctx context.Context, servers tabletserver.Client, l *routing.Layout, o *sink.BucketOffset,
) error {
	p, _ := l.PartitionByID(o.Bucket.Partition)
	leader, ok := p.Leader(o.Bucket.Bucket)
	if !ok {
		return catalog.ErrLeaderNotAvailable
	}

	from := o.Offset
	if !c.isChecked[o.Bucket] {
		from = 0
	}

	ctx, cancel := context.WithTimeout(ctx, reshardPoll)
	defer cancel()
	req := routing.Request{Bucket: o.Bucket, Count: p.Count}
	scan, err := servers.Read(ctx, tabletserver.Destination{Addr: leader.Addr(), Request: req}, from)
	if err != nil {
		return err
	}

	if !c.isChecked[o.Bucket] {
		c.isChecked[o.Bucket] = true
		c.checkArrival(l, scan, *o)
	}
	c.receive(scan, o)
	return nil
}

// receive takes the rows from an offset on, and advances it.
func (c *consumer) receive(scan tabletserver.Scan, o *sink.BucketOffset) {
	for _, row := range scan.Rows {
		if row.Offset >= o.Offset {
			key, _ := tabletserver.KeyOf(row.Value) // all rows are from keyClient.append
			c.received[key] = append(c.received[key], row.Value)
		}
	}
	o.Offset = scan.Next
}

// checkArrival compares the received rows with a scan of the whole bucket.
func (c *consumer) checkArrival(l *routing.Layout, scan tabletserver.Scan, o sink.BucketOffset) {
	var skipped [reshardedKeys][]string
	for _, row := range scan.Rows {
		if row.Offset < o.Offset {
			key, _ := tabletserver.KeyOf(row.Value) // all rows are from keyClient.append
			skipped[key] = append(skipped[key], row.Value)
		}
	}

	for _, w := range c.subject.writers {
		route, err := l.Route(w.columns(), new(routing.Scratch))
		isInBucket := err == nil && route.Bucket == o.Bucket.Bucket
		if isInBucket && !slices.Equal(c.received[w.id], skipped[w.id]) {
			c.reportViolation("it has received %v, but continues at offset %d of %s, after the rows %v",
				c.received[w.id], o.Offset, o.Bucket, skipped[w.id])
		}
	}
	if o.Offset > 0 {
		c.subject.history.countEffect("reshard-crossed")
	}
}

func (c *consumer) reportViolation(format string, args ...any) {
	if c.mayHaveLostRows() {
		return
	}

	h := c.subject.history
	h.Violation("at %s, the consumer of %s failed: %s", seconds(h.now()), c.subject.table, fmt.Sprintf(format, args...))
}

// prepare makes the consumer read the current table or partition of a healed cluster. The faults may have destroyed
// all replicas of a source, which are not repaired, so it starts again if it cannot catch up.
func (c *consumer) prepare(ctx context.Context, cl *client.Client) error {
	err := c.catchUp(ctx, cl)
	if err != nil {
		c.restart()
	}
	return err
}

// finish takes a prepared consumer across a reshard. Only the end of the grace period may make it too late.
func (c *consumer) finish(ctx context.Context, cl *client.Client) error {
	err := c.catchUp(ctx, cl)
	if errors.Is(err, sink.ErrRestoreState) && !c.subject.hasEndedGrace() {
		c.reportViolation("%v", err)
	}
	return err
}
