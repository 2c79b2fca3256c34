package rowcheck

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sync/semaphore"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/base/platform"
)

const (
	// callTimeout limits each call.
	callTimeout = 3 * time.Second
	// RecoveryLimit is how long a healthy cluster may take to serve a row.
	RecoveryLimit = time.Minute
	retryPause    = 200 * time.Millisecond
	finalCallers  = 8

	// The load has three kinds of rows:
	//   - Hot rows have the keys 1 to hotKeys in one early partition, so every rescale concerns them. That partition
	//     is resharded. All hosts overwrite and read them all the time.
	//   - Each solo row is alone in a partition with one bucket. All hosts read it, but only the first one writes it.
	//     A router reloads a partition after any failed request, so an isolated host soon stops serving the hot rows
	//     even if it ignores its lease. Nothing fails for a solo row that it leads.
	//   - The other rows are written once, so that no later write hides their loss. Some of them are in the hot rows'
	//     partition, where half of them are deleted later.
	hotKeys = 12
	soloKey = "0"
	// maxWritesPerHost leaves most hot rows readable on a host whose writes hang. A router runs the calls for one key
	// in order, so a read would wait behind such a write, and never show what the host believes.
	maxWritesPerHost = 4
	// minDeletable is the number of rows among which the next deletion is chosen. Some of them are therefore old enough
	// to have been trimmed from the log.
	minDeletable = 10
	// deletionsPerReshard is the number of those rows that are deleted just before each reshard.
	deletionsPerReshard = 3

	// minRescaleInterval grows in a long run, which would otherwise create thousands of buckets.
	minRescaleInterval = 4 * time.Second
	maxBuckets         = 6
)

// Config describes a load. All fields but Seed are required.
type Config struct {
	// Client needs the permission to rescale and reshard Table, which the server creates.
	Client *client.Client
	Table  string
	Store  Store
	// Hosts returns the hosts that should be serving. It is called concurrently.
	Hosts func() []string
	// Interval is the time between two writes through each host. There are about twice as many reads.
	Interval time.Duration
	// Origin is the time to which the history is relative.
	Origin time.Time
	Seed   uint64
}

// Load sends reads at a fixed rate, whether or not earlier calls have returned. A host that hangs therefore
// does not hide what it would respond for other rows.
type Load struct {
	cfg       Config
	stopLoad  context.CancelFunc
	requests  sync.WaitGroup
	resharder *resharder
	// The failovers are counted until the final reads are done.
	stopWatch context.CancelFunc
	watcher   sync.WaitGroup
	// The solo rows have the partitions from firstPartition up to hotPartition.
	firstPartition, hotPartition int

	mu          sync.Mutex // protects the fields below
	rand        *rand.Rand
	history     History
	writes      int
	partitions  int
	written     []Row // the acknowledged rows that are written once
	deletable   []Row // those of them that are still to be deleted
	lacksDelete bool
}

// Start waits until the table exists and every host has acknowledged a write, and then starts the load. The context
// only applies to that wait. The caller must call Finish or Stop.
func Start(ctx context.Context, cfg Config) (*Load, error) {
	l := &Load{cfg: cfg, rand: rand.New(rand.NewPCG(cfg.Seed, 1))}
	table, err := l.awaitTable(ctx)
	if err != nil {
		return nil, err
	}

	l.firstPartition, err = l.findUnusedPartition(ctx)
	if err != nil {
		return nil, err
	}
	l.hotPartition = l.firstPartition + max(1, len(cfg.Hosts()))
	l.partitions = l.hotPartition + 1
	l.resharder = newResharder(l, table)

	var watching, loading context.Context
	watching, l.stopWatch = context.WithCancel(context.WithoutCancel(ctx))
	loading, l.stopLoad = context.WithCancel(context.WithoutCancel(ctx))
	l.watcher.Go(func() { l.countFailovers(watching, table) })

	if err := l.createPartitions(ctx, table.Buckets); err != nil {
		l.Stop()
		return nil, err
	}

	// The rescales so far have had no concurrent requests, so they have tested nothing.
	l.mu.Lock()
	l.history.Rescales = 0
	l.mu.Unlock()

	l.requests.Go(func() { l.sendRequests(loading) })
	l.requests.Go(func() { l.keepRescaling(loading, table) })
	l.requests.Go(func() { l.resharder.run(loading) })
	return l, nil
}

func (l *Load) awaitTable(ctx context.Context) (*catalog.Table, error) {
	ctx, cancel := context.WithTimeout(ctx, RecoveryLimit)
	defer cancel()

	for {
		table, _, err := l.cfg.Client.Table(ctx, l.cfg.Table)
		if err == nil {
			return table, nil
		}
		if errors.Is(err, catalog.ErrInvalidTable) || platform.Sleep(ctx, retryPause) != nil {
			return nil, fmt.Errorf("wait for the server to create table %s: %w", l.cfg.Table, err)
		}
	}
}

// findUnusedPartition returns a number above those of all partitions. The checkers would take the rows of an earlier
// load for values that nobody has written.
func (l *Load) findUnusedPartition(ctx context.Context) (int, error) {
	list, _, err := l.cfg.Client.Partitions(ctx, l.cfg.Table)
	if err != nil {
		return 0, fmt.Errorf("list the partitions of table %s: %w", l.cfg.Table, err)
	}

	unused := 0
	for _, partition := range list.Partitions {
		if number, err := strconv.Atoi(partition.Name); err == nil {
			unused = max(unused, number+1)
		}
	}
	return unused, nil
}

// createPartitions writes the solo rows and a hot row through every host, which also fills the hosts' routers.
func (l *Load) createPartitions(ctx context.Context, buckets int32) error {
	writeEverywhere := func(row Row) error {
		for _, host := range l.cfg.Hosts() {
			call := l.insist(ctx, func() Call { return l.write(host, row, false) })
			if !call.succeeded() {
				return fmt.Errorf("%s did not accept a row within %s: %s", host, RecoveryLimit, call.Err)
			}
		}
		return nil
	}

	isRescaled := buckets != 1 && l.rescale(ctx, 1)
	for partition := l.firstPartition; partition < l.hotPartition; partition++ {
		if err := writeEverywhere(soloRow(partition)); err != nil {
			return err
		}
	}

	if isRescaled {
		l.rescale(ctx, buckets)
	}
	return writeEverywhere(l.hotRow(0))
}

func soloRow(partition int) Row { return Row{Partition: strconv.Itoa(partition), Key: soloKey} }

func (l *Load) hotRow(i int) Row {
	return Row{Partition: strconv.Itoa(l.hotPartition), Key: strconv.Itoa(1 + i)}
}

func (r Row) isHot() bool {
	key, err := strconv.Atoi(r.Key)
	return err == nil && 1 <= key && key <= hotKeys
}

func (l *Load) now() time.Duration { return time.Since(l.cfg.Origin) }

func (l *Load) sendRequests(ctx context.Context) {
	writing := map[string]*semaphore.Weighted{}
	for {
		hosts := l.cfg.Hosts()
		for i, host := range hosts {
			writes, toRead := l.chooseCalls(host, i == 0)
			if writing[host] == nil {
				writing[host] = semaphore.NewWeighted(maxWritesPerHost)
			}
			slots := writing[host]
			for _, write := range writes {
				if !slots.TryAcquire(1) {
					break
				}
				l.requests.Go(func() {
					defer slots.Release(1)
					write()
				})
			}
			for _, row := range toRead {
				l.requests.Go(func() { l.read(host, row, false) })
			}
			if platform.Sleep(ctx, l.cfg.Interval/time.Duration(len(hosts))) != nil {
				return
			}
		}
		if len(hosts) == 0 && platform.Sleep(ctx, l.cfg.Interval) != nil {
			return
		}
	}
}

func (l *Load) chooseCalls(host string, isFirstHost bool) (writes []func(), toRead []Row) {
	l.mu.Lock()
	defer l.mu.Unlock()

	toWrite := []Row{l.hotRow(l.rand.IntN(hotKeys))}
	if l.rand.IntN(3) == 0 {
		toWrite[0] = l.newRowLocked(max(l.hotPartition, l.partitions-1-l.rand.IntN(3)))
	}
	if isFirstHost {
		toWrite = append(toWrite, l.randomSoloRowLocked())
	}
	if l.rand.IntN(3) == 0 {
		toWrite = append(toWrite, l.newRowLocked(l.hotPartition))
	}
	for _, row := range toWrite {
		writes = append(writes, func() { l.write(host, row, false) })
	}

	if n := len(l.deletable); n >= minDeletable && !l.lacksDelete {
		i := l.rand.IntN(n)
		row := l.deletable[i]
		l.deletable = slices.Delete(l.deletable, i, i+1)
		writes = append(writes, func() { l.delete(host, row) })
	}

	toRead = []Row{l.hotRow(l.rand.IntN(hotKeys)), l.randomSoloRowLocked()}
	if n := len(l.written); n > 0 && l.rand.IntN(2) == 0 {
		toRead = append(toRead, l.written[n-1-l.rand.IntN(min(n, 20))])
	}
	return writes, toRead
}

func (l *Load) randomSoloRowLocked() Row {
	return soloRow(l.firstPartition + l.rand.IntN(l.hotPartition-l.firstPartition))
}

func (l *Load) newRowLocked(partition int) Row {
	l.writes++
	return Row{Partition: strconv.Itoa(partition), Key: strconv.Itoa(hotKeys + l.writes)}
}

func (l *Load) write(host string, row Row, isFinal bool) Call {
	l.mu.Lock()
	l.writes++
	call := Call{Host: host, Row: row, IsWrite: true, Value: fmt.Sprint("v", l.writes), IsFinal: isFinal}
	l.mu.Unlock()

	return l.record(call, func(ctx context.Context, call *Call) (err error) {
		call.Bucket, err = l.cfg.Store.Put(ctx, host, row, call.Value)
		return err
	})
}

func (l *Load) delete(host string, row Row) {
	l.record(Call{Host: host, Row: row, IsWrite: true, IsDelete: true}, func(ctx context.Context, call *Call) (err error) {
		call.Bucket, err = l.cfg.Store.Delete(ctx, host, row)
		return err
	})
}

// deleteOldest deletes the rows that a server has most likely saved in its state. If a reshard follows at once, the copy
// must combine that state with deletions that are only in the log. It does not wait, because a host may hang.
func (l *Load) deleteOldest() {
	hosts := l.cfg.Hosts()

	l.mu.Lock()
	defer l.mu.Unlock()
	if len(hosts) == 0 || l.lacksDelete {
		return
	}

	n := min(len(l.deletable), deletionsPerReshard)
	for i, row := range l.deletable[:n] {
		l.requests.Go(func() { l.delete(hosts[i%len(hosts)], row) })
	}
	l.deletable = slices.Delete(l.deletable, 0, n)
}

func (l *Load) read(host string, row Row, isFinal bool) Call {
	return l.record(Call{Host: host, Row: row, IsFinal: isFinal}, func(ctx context.Context, call *Call) (err error) {
		call.Value, call.Bucket, err = l.cfg.Store.Get(ctx, host, row)
		return err
	})
}

// record makes a call. It is not canceled with the load, which would only produce unknown outcomes.
func (l *Load) record(call Call, do func(context.Context, *Call) error) Call {
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()

	call.Start = l.now()
	err := do(ctx, &call)
	call.End = l.now()
	if err != nil {
		call.Err = fmt.Sprintf("%.300s ", err) // never empty
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	if call.IsDelete && err != nil {
		l.history.DeleteError = call.Err
	}
	if errors.Is(err, ErrNoDelete) { // the call has had no effect, so it must not excuse the loss of its row
		l.lacksDelete = true
		return call
	}

	l.history.Calls = append(l.history.Calls, call)
	isWrittenOnce := !call.Row.isHot() && call.Row.Key != soloKey
	if call.IsWrite && call.succeeded() && isWrittenOnce {
		l.written = append(l.written, call.Row)

		isResharded := call.Row.Partition == strconv.Itoa(l.hotPartition)
		if isResharded && !call.IsDelete && l.rand.IntN(2) == 0 {
			l.deletable = append(l.deletable, call.Row)
		}
	}
	return call
}

// insist repeats a call until it succeeds, for at most RecoveryLimit. It returns the last one.
func (l *Load) insist(ctx context.Context, attempt func() Call) Call {
	ctx, cancel := context.WithTimeout(ctx, RecoveryLimit)
	defer cancel()

	for {
		call := attempt()
		if call.succeeded() || platform.Sleep(ctx, retryPause) != nil {
			return call
		}
	}
}

// keepRescaling changes the table's bucket count, and then lets the writers create the next partition.
func (l *Load) keepRescaling(ctx context.Context, table *catalog.Table) {
	start := time.Now()
	count := table.Buckets
	counts := rand.New(rand.NewPCG(l.cfg.Seed, 2))
	for platform.Sleep(ctx, max(minRescaleInterval, time.Since(start)/10)) == nil {
		next := 1 + (count+counts.Int32N(maxBuckets-1))%maxBuckets // any count but the current one
		if l.rescale(ctx, next) {
			count = next
		}

		l.mu.Lock()
		l.partitions++
		l.mu.Unlock()
	}
}

// rescale makes one attempt, records its result, and reports whether it has succeeded.
func (l *Load) rescale(ctx context.Context, buckets int32) bool {
	attempt, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	_, err := l.cfg.Client.Do(attempt, catalog.RescaleTable{Table: l.cfg.Table, Buckets: buckets})

	l.mu.Lock()
	defer l.mu.Unlock()
	if err == nil {
		l.history.Rescales++
	} else if ctx.Err() == nil {
		l.history.RescaleError = err.Error()
	}
	return err == nil
}

// Pause stops the load, and waits for the calls in flight. It is idempotent.
func (l *Load) Pause() {
	l.stopLoad()
	l.requests.Wait()
}

// Stop stops the load, and returns the history so far.
func (l *Load) Stop() *History {
	l.Pause()
	l.stopWatch()
	l.watcher.Wait()

	l.history.Reshards = l.resharder.history
	l.history.ReshardError = l.resharder.rejection
	return &l.history
}

// Finish stops the load, waits for a reshard in progress, reads every row back, writes through every host, and returns
// the history. All faults must have been healed.
func (l *Load) Finish(ctx context.Context) *History {
	l.Pause()
	hosts := l.cfg.Hosts()
	if len(hosts) == 0 {
		return l.Stop()
	}

	resharding, cancel := context.WithTimeout(ctx, RecoveryLimit)
	defer cancel()
	l.resharder.await(resharding)

	rows := map[Row]bool{}
	for _, call := range l.history.Calls {
		if call.IsWrite {
			rows[call.Row] = true
		}
	}
	var reads, writes []func() Call
	for i, row := range slices.SortedFunc(maps.Keys(rows), compareRows) {
		reads = append(reads, func() Call { return l.read(hosts[i%len(hosts)], row, true) })
	}

	l.mu.Lock()
	for _, host := range hosts {
		newRow := l.newRowLocked(l.partitions)
		writes = append(writes, func() Call { return l.write(host, newRow, true) })
		for i := range hotKeys {
			writes = append(writes, func() Call { return l.write(host, l.hotRow(i), true) })
		}
	}
	l.mu.Unlock()

	stuck := l.insistOnAll(ctx, reads)
	if stuck == nil {
		stuck = l.insistOnAll(ctx, writes)
	}

	history := l.Stop()
	if ctx.Err() == nil {
		history.IsFinished = true
		history.Stuck = stuck
	}
	return history
}

// stuckError has a call that has kept failing.
type stuckError struct{ Call }

func (e *stuckError) Error() string { return e.Err }

// insistOnAll returns the first call that keeps failing, or nil if all have succeeded.
func (l *Load) insistOnAll(ctx context.Context, attempts []func() Call) *Call {
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(finalCallers)
	for _, attempt := range attempts {
		if ctx.Err() != nil {
			break
		}
		group.Go(func() error {
			if call := l.insist(ctx, attempt); !call.succeeded() {
				return &stuckError{call}
			}
			return nil
		})
	}

	if stuck, ok := errors.AsType[*stuckError](group.Wait()); ok {
		return &stuck.Call
	}
	return nil
}
