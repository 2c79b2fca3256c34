package tablet

import (
	"cmp"
	"context"
	"maps"
	"runtime/debug"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/routing"
)

// Sizer is implemented by a [Store], a [LogStore] or a replog.Store that knows how large its buckets are. The cluster
// shows the sizes, and uses them for a catalog.SizeTarget. Without a Sizer, they are unknown.
type Sizer interface {
	// Size returns the bytes that one replica of a bucket needs for all of its rows, including any that were moved to
	// remote storage. It returns 0 if there are no rows, and false if the size is not known, as while it is being loaded.
	//
	// Size is called for every bucket that the server leads, up to six times per Config.TTL, so it should return a number
	// from memory. Its calls do not overlap with each other, but do with all other methods. One that blocks for a TTL makes
	// the server's sizes unknown until it returns. It delays Server.Close, but never the lease. One that panics
	// makes that size unknown.
	Size(r Replica) (bytes int64, ok bool)
}

// minSizeBatch is the number of sizes in the first keepalive, and in one that follows a failure. It only doubles while
// full keepalives are quick, so that a slow network delays the sizes instead of costing the lease.
const minSizeBatch = 64

// measuredSize is the size of a bucket in one leader epoch.
type measuredSize struct {
	epoch catalog.LeaderEpoch
	bytes catalog.Opt[int64]
}

// sizeReports has the sizes that the keepalives of one registration carry. Its lock is not held while another is acquired.
type sizeReports struct {
	mu sync.Mutex
	// coordinator identifies the Raft leader's term that has stored the sizes that have left the queue, if any have.
	coordinator catalog.Opt[catalog.CoordinatorEpoch]
	sizes       map[routing.TableBucket]measuredSize
	// queue only grows when it is empty, so busy buckets cannot keep others from being sent.
	queue    []*pb.BucketSize
	sequence uint64
	limit    int
}

func newSizeReports() *sizeReports {
	return &sizeReports{sizes: map[routing.TableBucket]measuredSize{}, limit: minSizeBatch}
}

// sizeReporter measures the buckets that the server leads, for the keepalives of each registration.
type sizeReporter struct {
	*core
	table *bucketTable

	// isMeasuring is set while the Sizer is being called, which can outlast a registration.
	isMeasuring atomic.Bool
	// hasSizerPanicked limits the log to the first panic, because each measurement would repeat it.
	hasSizerPanicked atomic.Bool
}

// sizer returns the server's Sizer, or nil.
func (sr *sizeReporter) sizer() Sizer {
	var store any = sr.cfg.Store
	if sr.cfg.Logs != nil {
		store = sr.cfg.Logs
	}
	if adapter, ok := store.(interface{ Original() any }); ok { // see replog.Adapt
		store = adapter.Original()
	}

	sizer, _ := store.(Sizer)
	return sizer
}

// measureSizes queues the sizes that change, until ctx is done.
func (sr *sizeReporter) measureSizes(ctx context.Context, reports *sizeReports) {
	sizer := sr.sizer()
	if sizer == nil {
		return
	}

	for platform.Sleep(ctx, sr.keepAliveInterval()/2) == nil {
		if !reports.isSent() {
			continue
		}

		// The cluster would otherwise keep what an earlier leader has reported for an unopened bucket.
		opened, unopened := sr.ledReplicas()
		sizes := slices.Concat(sr.measureAll(ctx, sizer, opened), unknownSizes(unopened))
		reports.queueChanges(slices.Concat(opened, unopened), sizes)
	}
}

// measureAll returns the size of each replica. If a call blocks for a TTL, the remaining sizes are unknown. The lease is
// still renewed, so the cluster would otherwise trust the last report of a bucket that has grown since.
func (sr *sizeReporter) measureAll(ctx context.Context, sizer Sizer, replicas []Replica) []measuredSize {
	sizes := unknownSizes(replicas)
	isIdle := sr.isMeasuring.CompareAndSwap(false, true)
	if !isIdle {
		return sizes
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	results := make(chan catalog.Opt[int64], len(replicas))
	sr.wg.Go(func() {
		defer sr.isMeasuring.Store(false)
		for _, r := range replicas {
			if ctx.Err() != nil {
				return
			}
			results <- sr.measureSize(sizer, r)
		}
	})

	blocked := time.NewTimer(sr.cfg.TTL)
	defer blocked.Stop()
	for i := range sizes {
		select {
		case sizes[i].bytes = <-results:
			blocked.Reset(sr.cfg.TTL)
		case <-blocked.C:
			return sizes
		case <-ctx.Done():
			return sizes
		}
	}
	return sizes
}

func unknownSizes(replicas []Replica) []measuredSize {
	sizes := make([]measuredSize, len(replicas))
	for i, r := range replicas {
		sizes[i].epoch = r.LeaderEpoch
	}
	return sizes
}

func (sr *sizeReporter) measureSize(sizer Sizer, r Replica) catalog.Opt[int64] {
	// The application cannot recover on this goroutine, and the same bucket would crash each next leader too.
	defer func() {
		cause := recover()
		if cause != nil && sr.hasSizerPanicked.CompareAndSwap(false, true) {
			sr.cfg.Logger.Error("measuring a bucket panicked",
				"bucket", r.Bucket.String(), "cause", cause, "stack", string(debug.Stack()))
		}
	}()

	if bytes, ok := sizer.Size(r); ok && bytes >= 0 {
		return catalog.Some(bytes)
	}
	return catalog.Opt[int64]{}
}

// ledReplicas returns the buckets whose leader is this server. Only the opened ones are sure to have all rows.
func (sr *sizeReporter) ledReplicas() (opened, unopened []Replica) {
	for b := range sr.table.all {
		isLed := b.assigned && !b.isKept() && b.latest.State.Leader == sr.cfg.ID
		if !isLed {
			continue
		}

		r := b.replica
		isOpened := b.isServing() && (r == nil || r.holds(r.isLeading))
		if isOpened {
			opened = append(opened, b.describe())
		} else {
			unopened = append(unopened, b.describe())
		}
	}
	return opened, unopened
}

func (r *sizeReports) isSent() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.queue) == 0
}

// queueChanges takes the sizes of all buckets that the server leads.
func (r *sizeReports) queueChanges(replicas []Replica, sizes []measuredSize) {
	r.mu.Lock()
	defer r.mu.Unlock()

	for i, replica := range replicas {
		if last, ok := r.sizes[replica.Bucket]; !ok || last != sizes[i] {
			r.sizes[replica.Bucket] = sizes[i]
			r.queue = append(r.queue, sizeToProto(replica.Bucket, sizes[i]))
		}
	}

	// Decisions depend on the newest partitions.
	slices.SortFunc(r.queue, func(a, b *pb.BucketSize) int { return cmp.Compare(b.GetPartitionId(), a.GetPartitionId()) })

	if len(r.sizes) > len(replicas) {
		r.forgetOthers(replicas)
	}
}

func (r *sizeReports) forgetOthers(replicas []Replica) {
	isLed := map[routing.TableBucket]bool{}
	for _, replica := range replicas {
		isLed[replica.Bucket] = true
	}
	maps.DeleteFunc(r.sizes, func(id routing.TableBucket, _ measuredSize) bool { return !isLed[id] })
}

func sizeToProto(id routing.TableBucket, size measuredSize) *pb.BucketSize {
	out := &pb.BucketSize{TableId: uint64(id.Table), Bucket: id.Bucket, LeaderEpoch: int32(size.epoch)}
	if id.Partition != routing.NoPartition {
		out.PartitionId = new(uint64(id.Partition))
	}
	if size.bytes.Set {
		out.Bytes = &size.bytes.V
	}
	return out
}

// addTo puts the next sizes into a keepalive. Pass its outcome to acknowledge before the next call.
func (r *sizeReports) addTo(req *pb.KeepAliveRequest) {
	r.mu.Lock()
	defer r.mu.Unlock()

	if len(r.queue) > 0 {
		r.sequence++
		req.SizeSequence = r.sequence
		req.Sizes = slices.Clone(r.queue[:min(len(r.queue), r.limit)])
	}
}

// acknowledge takes the outcome of a keepalive. The response is nil if it has failed. hasSpareTime is set if a
// keepalive of twice its size would have been on time.
func (r *sizeReports) acknowledge(req *pb.KeepAliveRequest, res *pb.KeepAliveResponse, hasSpareTime bool) {
	r.mu.Lock()
	defer r.mu.Unlock()

	sent := len(req.GetSizes())
	coordinator := catalog.Some(catalog.CoordinatorEpoch(res.GetCoordinatorEpoch()))
	isNewTerm := res != nil && r.coordinator.Set && r.coordinator != coordinator
	switch {
	case isNewTerm: // its leader has no sizes
		r.coordinator.Set = false
		r.queue = nil
		clear(r.sizes)
	case res.GetSizesStored():
		r.coordinator = coordinator
		r.queue = r.queue[sent:]
		if sent == r.limit && hasSpareTime {
			r.limit = min(2*r.limit, syscmd.MaxReportedSizes)
		}
	case sent > 0:
		r.limit = minSizeBatch
	}
}
