package demo

import (
	"context"
	"errors"
	"fmt"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/routing"
)

// keepWriting is the steady writer. It sends rows to all partitions in turn, until ctx is done.
func (l *load) keepWriting(ctx context.Context) {
	for n := 0; platform.Sleep(ctx, steadyInterval) == nil; n++ {
		partitions, _ := l.current()
		if len(partitions) == 0 {
			continue
		}

		p := partitions[n%len(partitions)]
		err := l.overwrite(ctx, p, int64(n/len(partitions)%steadyRows))
		if isPartitionGone(err) || errors.Is(err, catalog.ErrTableNotExist) {
			err = nil // the reader reports that
		}
		l.mu.Lock()
		l.writeErr = err
		l.mu.Unlock()
	}
}

// keepWritingWith is the stale writer. It chooses buckets in the latest partition with a layout from before a rescale,
// until ctx is done. If a server accepted such a row, the reader would look for it in another bucket.
func (l *load) keepWritingWith(ctx context.Context, old *routing.Layout) {
	for n := 0; platform.Sleep(ctx, staleInterval) == nil; n++ {
		partitions, _ := l.current()
		if len(partitions) == 0 {
			continue
		}

		p := partitions[len(partitions)-1]
		r, err := l.nextVersion(ctx, p, int64(steadyRows+n%staleRows))
		if err != nil {
			continue
		}

		// A real writer would keep the count that the error has. This one only corrects the row, and repeats its mistake.
		if err := l.writeWith(ctx, old, p, r); err != nil {
			_ = l.write(ctx, p, r) // the steady writer reports failures
		}
	}
}

// nextVersion returns a new version of a row. It first checks the previous one, because overwriting that would hide its
// loss from the reader.
func (l *load) nextVersion(ctx context.Context, p partition, id int64) (row, error) {
	if _, err := l.check(ctx, p, l.ledger.latest(p.lineage, id)); err != nil {
		return row{}, err
	}
	return l.ledger.newVersion(id), nil
}

func (l *load) overwrite(ctx context.Context, p partition, id int64) error {
	r, err := l.nextVersion(ctx, p, id)
	if err != nil {
		return err
	}
	return l.write(ctx, p, r)
}

// write sends a row through the router, which finds the partition's own bucket count and follows its leaders.
func (l *load) write(ctx context.Context, p partition, r row) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()

	send := func(ctx context.Context, route routing.Route) error { return l.send(ctx, p, route, r) }
	return l.router.Do(ctx, columnsOf(p.partition, r.id), send, client.Idempotent())
}

// writeWith sends a row once, to the bucket that it would have in the first partition of the old layout.
func (l *load) writeWith(ctx context.Context, old *routing.Layout, p partition, r row) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()

	stale, err := old.Route(columnsOf(dayName(0), r.id), &routing.Scratch{})
	if err != nil {
		return err
	}
	route, err := l.router.Route(ctx, columnsOf(p.partition, r.id))
	if err != nil {
		return err
	}

	wrong := route
	wrong.Bucket = stale.Bucket
	wrong.Count = stale.Count
	err = l.send(ctx, p, wrong, r)
	if errors.Is(err, catalog.ErrStaleMetadata) && wrong.Bucket != route.Bucket {
		l.explainOnce.Do(func() { l.explain(p, r, wrong, route) })
	}
	return err
}

// explain describes a rejected row in words.
func (l *load) explain(p partition, r row, wrong, right routing.Route) {
	l.report(fmt.Sprintf("%s: the stale writer assumed %d buckets, and sent the row id=%d dt=%s to bucket %d.",
		l.table, wrong.Count, r.id, p.partition, wrong.Bucket))
	l.report(fmt.Sprintf("%s: that partition has %d buckets, so readers look for the row in bucket %d.",
		l.table, right.Count, right.Bucket))
	l.report(l.table + ": the tablet server rejected it with STALE_METADATA, and the writer sends it there instead.")
}

// send appends a row on the leader of a route, and records the outcome.
func (l *load) send(ctx context.Context, p partition, route routing.Route, r row) error {
	if err := l.checkRoute(ctx, p, route); err != nil {
		return err
	}
	leader, err := l.servers.dial(route.Addr())
	if err != nil {
		return err
	}

	_, err = leader.Append(ctx, route.Request(), r.encode())
	if errors.Is(err, catalog.ErrStaleMetadata) {
		l.ledger.countRejection()
	}
	if err != nil {
		return err
	}

	l.ledger.acknowledge(p.lineage, r)
	return nil
}
