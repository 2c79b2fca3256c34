package raftnode

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/codec"
	"github.com/stavedb/stave/internal/consensus"
	"github.com/stavedb/stave/internal/protocol/sizing"
)

// maxAdvisedTables limits the result of SizeService.Advice.
const maxAdvisedTables = 10

// SizeService passes reports and queries of bucket sizes to the leader, which alone has them; see package sizing.
// Its methods are safe for concurrent use.
type SizeService struct {
	*core
	role *role
	// scan has a capacity of one, so that the readers on all nodes together cannot take more than one CPU of the leader.
	scan chan struct{}
}

// Sizes returns the node's size service.
func (n *Node) Sizes() *SizeService { return n.sizes }

// sizeCall is a peer method that only the leader serves.
type sizeCall[Request, Response any] struct {
	method uint8
	serve  func(*core, *leadership, Request) Response
	// timeout is how long a caller waits, apart from the slack for the network.
	timeout time.Duration
	// isScan is set if the work grows with the size of tables instead of the request.
	isScan bool
}

var (
	recordSizesCall = sizeCall[sizing.Report, catalog.Opt[catalog.CoordinatorEpoch]]{
		method: methodRecordSizes, serve: recordSizes, timeout: renewInterval,
	}
	readSizesCall = sizeCall[[]SizeQuery, []SizeResult]{
		method: methodReadSizes, serve: readSizes, timeout: membersTimeout,
	}
	tableSizeCall = sizeCall[catalog.TableID, TableSize]{
		method: methodTableSize, serve: readTableSize, timeout: membersTimeout, isScan: true,
	}
	sizeAdviceCall = sizeCall[[]catalog.TableID, []string]{
		method: methodSizeAdvice, serve: readSizeAdvice, timeout: membersTimeout, isScan: true,
	}
	serverSizesCall = sizeCall[struct{}, []sizing.ServerSize]{
		method: methodServerSizes, serve: readServerSizes, timeout: membersTimeout, isScan: true,
	}
)

// run executes the call on this node, or on the leader. It waits for at most half of the time until the deadline,
// because the caller must still respond without sizes.
func (c sizeCall[Request, Response]) run(ctx context.Context, s *SizeService, req Request) (res Response, err error) {
	timeout := c.timeout + s.replica.Slack()
	if deadline, ok := ctx.Deadline(); ok {
		timeout = min(timeout, time.Until(deadline)/2)
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	if l := s.role.currentLeadership(); l != nil {
		return c.runOnLeader(ctx, s, l, req)
	}
	leader, ok := s.replica.RemoteLeader()
	if !ok {
		return res, s.notLeader()
	}

	data, err := codec.Marshal(&req)
	if err != nil {
		return res, err
	}
	data, err = leader.Call(ctx, c.method, data)
	if err != nil {
		return res, unavailable("request bucket sizes from %s: %s", leader.ID, err)
	}
	if err := codec.Unmarshal(data, &res); err != nil {
		return res, fmt.Errorf("bucket sizes from %s: %w", leader.ID, err)
	}
	return res, nil
}

func (c sizeCall[Request, Response]) runOnLeader(
	ctx context.Context, s *SizeService, l *leadership, req Request,
) (res Response, err error) {
	if c.isScan {
		select {
		case s.scan <- struct{}{}:
			defer func() { <-s.scan }()
		case <-ctx.Done():
			return res, unavailable("the leader is busy with other queries of bucket sizes; retry later")
		}
	}
	return c.serve(s.core, l, req), nil
}

// handler serves the call for other nodes.
func (c sizeCall[Request, Response]) handler(s *SizeService) consensus.Handler {
	return func(ctx context.Context, _ consensus.Member, data []byte) ([]byte, error) {
		l := s.role.currentLeadership()
		if l == nil {
			return nil, consensus.ErrNotLeader
		}

		var req Request
		if err := codec.Unmarshal(data, &req); err != nil {
			return nil, fmt.Errorf("request for bucket sizes: %w", err)
		}

		ctx, cancel := context.WithTimeout(ctx, c.timeout)
		defer cancel()
		res, err := c.runOnLeader(ctx, s, l, req)
		if err != nil {
			return nil, err
		}
		return codec.Marshal(&res)
	}
}

// Record passes a report to the leader, and returns the coordinator epoch of the term for which it is stored, or false.
// Call it after the server's keepalive has succeeded, so that the leader knows all buckets that the server does. It waits
// no longer than a keepalive waits for its batch, so that it does not endanger the lease.
func (s *SizeService) Record(ctx context.Context, report sizing.Report) (catalog.CoordinatorEpoch, bool) {
	epoch, err := recordSizesCall.run(ctx, s, report)
	return epoch.V, err == nil && epoch.Set
}

func recordSizes(c *core, l *leadership, report sizing.Report) catalog.Opt[catalog.CoordinatorEpoch] {
	return catalog.Opt[catalog.CoordinatorEpoch]{V: l.fence.Coordinator, Set: l.sizes.Record(c.fsm.State(), report)}
}

// SizeQuery selects a table without partitions, a partition, or one of their buckets.
type SizeQuery struct {
	Object catalog.ObjectRef
	Bucket catalog.Opt[catalog.BucketID]
	// PerBucket requests SizeResult.Buckets.
	PerBucket bool
}

// SizeResult has the total size of the selected buckets, and the size of each. Any of them can be sizing.Unknown.
type SizeResult struct {
	Bytes   int64
	Buckets []int64
}

// Query returns the leader's result for each query. It fails after about a second if the leader does not respond.
func (s *SizeService) Query(ctx context.Context, queries []SizeQuery) ([]SizeResult, error) {
	results, err := readSizesCall.run(ctx, s, queries)
	if err == nil && len(results) != len(queries) {
		return nil, fmt.Errorf("the leader has sent %d sizes for %d queries", len(results), len(queries))
	}
	return results, err
}

func readSizes(c *core, l *leadership, queries []SizeQuery) []SizeResult {
	view := l.sizes.View(c.fsm.State())
	results := make([]SizeResult, len(queries))
	var buckets []int64
	for i, q := range queries {
		if i == 0 || q.Object != queries[i-1].Object {
			buckets = view.Buckets(q.Object)
		}

		selected := buckets
		if q.Bucket.Set {
			selected = selectBucket(buckets, int(q.Bucket.V))
		}
		results[i].Bytes = sizing.Sum(selected)
		if q.PerBucket {
			results[i].Buckets = slices.Clone(selected)
		}
	}
	return results
}

func selectBucket(buckets []int64, index int) []int64 {
	if index < 0 || index >= len(buckets) {
		return nil
	}
	return buckets[index : index+1]
}

// TableSize is the size of a table, and how that relates to its target.
type TableSize struct {
	Totals sizing.Totals
	Review sizing.Review
}

// Table returns the leader's view of a table, which is empty if it does not exist. It fails like Query.
func (s *SizeService) Table(ctx context.Context, id catalog.TableID) (TableSize, error) {
	return tableSizeCall.run(ctx, s, id)
}

func readTableSize(c *core, l *leadership, id catalog.TableID) TableSize {
	st := c.fsm.State()
	t, ok := st.TableByID(id)
	if !ok {
		return TableSize{}
	}

	view := l.sizes.View(st)
	return TableSize{Totals: view.Totals(t), Review: view.Review(t, l.clocksAfter(st).Wall)}
}

// Servers returns the leader's view of the rows on each tablet server. It fails like Query.
func (s *SizeService) Servers(ctx context.Context) ([]sizing.ServerSize, error) {
	return serverSizesCall.run(ctx, s, struct{}{})
}

func readServerSizes(c *core, l *leadership, _ struct{}) []sizing.ServerSize {
	return l.sizes.View(c.fsm.State()).Servers()
}

// Advice returns the leader's advice for the first of the given tables that have some. It fails like Query.
func (s *SizeService) Advice(ctx context.Context, tables []catalog.TableID) ([]string, error) {
	return sizeAdviceCall.run(ctx, s, tables)
}

func readSizeAdvice(c *core, l *leadership, tables []catalog.TableID) (list []string) {
	st := c.fsm.State()
	view := l.sizes.View(st)
	now := l.clocksAfter(st).Wall
	advised := 0
	for _, id := range tables {
		if advised == maxAdvisedTables {
			break
		}
		t, ok := st.TableByID(id)
		if !ok {
			continue
		}
		if advice := view.Review(t, now).Advice; len(advice) > 0 {
			list = append(list, advice...)
			advised++
		}
	}
	return list
}

// pruneSizes is the leader task that forgets the sizes of dropped objects.
func (d *leaderDuties) pruneSizes(_ context.Context, l *leadership) error {
	l.sizes.Prune(d.fsm.State)
	return nil
}
