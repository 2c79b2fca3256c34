package demo

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/routing"
)

// keepReading is the reader. It checks all rows once per checkInterval, and reports each change since the given finding,
// until ctx is done.
func (l *load) keepReading(ctx context.Context, last finding) {
	for platform.Sleep(ctx, checkInterval) == nil {
		next := l.checkTable(ctx)
		if next.condition != last.condition && ctx.Err() == nil {
			l.report(l.table + ": " + next.text)
		}
		last = next
	}
}

// finding is the result of checking a table.
type finding struct {
	condition condition
	text      string
}

// condition is the part of a finding whose change is worth a report.
type condition struct {
	isDropped, readsFail, writesFail, lacksRows bool
	layout                                      string
}

func (l *load) checkTable(ctx context.Context) finding {
	// A user can change the table at any time, so the rows are read after the layout that they confirm.
	layout, err := l.describeLayout(ctx)
	if err != nil {
		return failedRead(err)
	}
	partitions, err := l.refresh(ctx)
	if err != nil {
		return failedRead(err)
	}
	found, total, err := l.checkRows(ctx, partitions)
	if err != nil {
		return failedRead(err)
	}

	f := finding{
		condition: condition{lacksRows: found < total, layout: layout},
		text:      fmt.Sprintf("found %d of %d rows; %s", found, total, layout),
	}
	if _, err := l.current(); err != nil {
		f.condition.writesFail = true
		f.text += "; writes fail: " + err.Error()
	}
	return f
}

func failedRead(err error) finding {
	if errors.Is(err, catalog.ErrTableNotExist) {
		return finding{condition: condition{isDropped: true}, text: "dropped; 'stave undrop' lists what can return"}
	}
	return finding{condition: condition{readsFail: true}, text: "reads fail: " + err.Error()}
}

// refresh lists the partitions, and passes them to the writers.
func (l *load) refresh(ctx context.Context) ([]partition, error) {
	partitions, err := listPartitions(ctx, l.client, l.table)
	if err != nil {
		return nil, err
	}
	l.ledger.retain(l.table, partitions)

	l.mu.Lock()
	defer l.mu.Unlock()
	l.partitions = partitions
	return partitions, nil
}

// checkRows reads every acknowledged row. It skips the partitions that are dropped meanwhile.
func (l *load) checkRows(ctx context.Context, partitions []partition) (found, total int, err error) {
	for _, p := range partitions {
		for _, want := range l.ledger.expected(p.lineage) {
			isFound, err := l.check(ctx, p, want)
			if isPartitionGone(err) {
				break
			}
			if err != nil {
				return 0, 0, err
			}

			total++
			if isFound {
				found++
			}
		}
	}
	return found, total, nil
}

// check reports whether a read finds an acknowledged version or a later one, and counts a loss otherwise.
func (l *load) check(ctx context.Context, p partition, want row) (isFound bool, err error) {
	got, err := l.read(ctx, p, want.id)
	if err != nil {
		return false, err
	}

	if got < want.version {
		l.ledger.countLoss(p.lineage, want)
		return false, nil
	}
	return true, nil
}

// read returns the version of a row, or 0 if its bucket does not have it.
func (l *load) read(ctx context.Context, p partition, id int64) (version int64, err error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()

	get := func(ctx context.Context, route routing.Route) error {
		if err := l.checkRoute(ctx, p, route); err != nil {
			return err
		}
		leader, err := l.servers.dial(route.Addr())
		if err != nil {
			return err
		}
		b, err := leader.store.find(route.TableBucket())
		if err != nil {
			return err
		}

		if _, err := leader.CatchUp(ctx, route.Request()); err != nil {
			return err
		}
		version = b.get(id)
		return nil
	}
	err = l.router.Do(ctx, columnsOf(p.partition, id), get, client.ReadOnly())
	return version, err
}

// describeLayout lists the bucket count of each partition, and the servers that lead any bucket.
func (l *load) describeLayout(ctx context.Context) (string, error) {
	layout, err := l.client.CompleteLayout(ctx, l.table)
	if err != nil {
		return "", err
	}
	partitions := layout.Known()
	slices.SortFunc(partitions, func(a, b *routing.LayoutPartition) int { return cmp.Compare(a.Name, b.Name) })

	var counts []int32
	leaders := map[catalog.ServerID]bool{}
	for _, p := range partitions[max(len(partitions)-retainedDays, 0):] {
		counts = append(counts, p.Count)
		for bucket := range p.Count {
			if leader, ok := p.Leader(bucket); ok {
				leaders[leader.Server] = true
			}
		}
	}
	return fmt.Sprintf("buckets %s; led by tablet servers %s", join(counts), join(slices.Sorted(maps.Keys(leaders)))), nil
}

func join[T any](values []T) string {
	return cmp.Or(strings.Trim(fmt.Sprint(values), "[]"), "none")
}
