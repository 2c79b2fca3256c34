package replog

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/codec"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/tablet"
)

// ServeFetch serves a request that another server passed to [Store.Fetch], and returns the
// response. It waits for new records until ctx is done or the follower's time limit is reached.
//
// The caller can read all rows and influence commits, so the transport must admit only the
// cluster's tablet servers.
func (s *Server) ServeFetch(ctx context.Context, data []byte) ([]byte, error) {
	var req request
	if err := codec.Unmarshal(data, &req); err != nil {
		return nil, &catalog.Error{Code: catalog.ErrCorruptMessage, Message: "invalid fetch request: " + err.Error()}
	}
	if req.Copy != nil {
		return s.serveCopy(ctx, req.Copy)
	}
	if id := s.cfg.Tablet.ID; req.Leader != id {
		return nil, fmt.Errorf("the request is for tablet server %d, but this is server %d", req.Leader, id)
	}

	o := s.outbox(req.Follower)
	var res response
	if len(req.Replies) == 0 {
		res = s.servePoll(ctx, o, &req)
	}
	for _, r := range req.Replies {
		if r.Position.Set {
			_ = s.tablet.Acknowledge(ctx, r.Position.V) // a server that has yet to lead will probe the follower
		}

		// A hung log never finishes its instruction. Without further probes, its whole server would seem to be stalled.
		isOffline := r.Position.Set && r.Position.V.Offline
		if r.Finished || isOffline {
			o.finish(r.Bucket)
		}
	}

	if err := s.Err(); err != nil {
		return nil, err
	}
	return codec.Marshal(&res)
}

// servePoll waits until there are instructions for a follower, or until its next poll has arrived.
func (s *Server) servePoll(ctx context.Context, o *outbox, req *request) response {
	poll, wake := o.startPoll(req)
	timeout := time.After(time.Duration(min(req.Wait, syscmd.MaxServerTTL)) * time.Millisecond)
	for {
		res := s.collect(ctx, o, req, poll)
		if len(res.Shipments) > 0 {
			return res
		}

		select {
		case _, isLatest := <-wake:
			if isLatest {
				continue
			}
		case <-timeout:
		case <-s.Done():
		case <-ctx.Done():
		}
		return res
	}
}

// collect prepares instructions until there are no more, or the response is full or overdue.
func (s *Server) collect(ctx context.Context, o *outbox, req *request, poll uint64) response {
	res := response{Poll: poll}
	deadline := time.Now().Add(s.cfg.Tablet.MaxLag / 10) // thousands of reads can take longer than a poll may
	room := min(int(req.MaxBytes), s.cfg.MaxMessageBytes) - headerBytes
	for room > itemBytes && ctx.Err() == nil {
		id, ok := o.take(poll)
		if !ok {
			break
		}

		var sh shipment
		read := func(log tablet.Log, from, end catalog.LogOffset) (err error) {
			sh.Records, err = unwrap(log).readInCallback(from, end, room-itemBytes)
			return err
		}

		var err error
		sh.Instruction, err = s.tablet.Prepare(ctx, id, o.follower, read)
		if err != nil || sh.Instruction.Action == tablet.ActionNone {
			o.finish(id)
			continue
		}

		room -= sh.size()
		if room < 0 && len(res.Shipments) > 0 {
			o.putBack(id)
			break
		}
		res.Shipments = append(res.Shipments, sh)
		if !sh.needsReply() {
			o.finish(id)
		}
		if time.Now().After(deadline) {
			break
		}
	}
	return res
}

// outbox tracks the buckets that have instructions for one follower. Each bucket has at most one in flight.
type outbox struct {
	follower catalog.ServerID

	mu            sync.Mutex
	session, poll uint64
	wake          chan struct{} // wakes the latest poll, and is closed when another one starts
	// due has the buckets that need another instruction, and says whether commits wait for it.
	due      map[routing.TableBucket]bool
	inFlight map[routing.TableBucket]bool
	// Each bucket that is due and not in flight is in one of these queues. The urgent one goes first, so that a
	// follower that is catching up stays in the ISRs that it has joined.
	urgent, bulk []routing.TableBucket
}

func (s *Server) outbox(follower catalog.ServerID) *outbox {
	s.mu.Lock()
	defer s.mu.Unlock()
	o := s.outboxes[follower]
	if o == nil {
		o = &outbox{follower: follower, due: map[routing.TableBucket]bool{}, inFlight: map[routing.TableBucket]bool{}}
		s.outboxes[follower] = o
	}
	return o
}

func (o *outbox) add(c *tablet.Change) {
	o.mu.Lock()
	defer o.mu.Unlock()

	isUrgent := slices.Contains(c.Awaited, o.follower)
	wasUrgent, wasDue := o.due[c.Bucket]
	o.due[c.Bucket] = isUrgent
	if !wasDue || isUrgent != wasUrgent {
		o.enqueue(c.Bucket)
	}
}

// enqueue queues a bucket if it is due and not in flight. The caller must hold o.mu.
func (o *outbox) enqueue(id routing.TableBucket) {
	isUrgent, isDue := o.due[id]
	switch {
	case !isDue || o.inFlight[id]:
		return
	case isUrgent:
		o.urgent = append(o.urgent, id)
	default:
		o.bulk = append(o.bulk, id)
	}
	signal(o.wake)
}

// startPoll ends the previous poll, and returns the number of the new one and the channel that wakes it. The leader
// cannot tell which of two polls the follower is waiting for, so both must return soon.
func (o *outbox) startPoll(req *request) (poll uint64, wake <-chan struct{}) {
	o.mu.Lock()
	defer o.mu.Unlock()

	isInOrder := req.Session == o.session && req.LastPoll == o.poll
	o.session = req.Session
	o.poll++
	if !isInOrder {
		for id := range o.inFlight {
			delete(o.inFlight, id)
			o.enqueue(id) // if it is not due, tablet.Server.Changes repeats it
		}
	}

	if o.wake != nil {
		close(o.wake)
	}
	o.wake = make(chan struct{}, 1)
	return o.poll, o.wake
}

// take marks the next bucket as in flight. Only the latest poll gets one.
func (o *outbox) take(poll uint64) (routing.TableBucket, bool) {
	o.mu.Lock()
	defer o.mu.Unlock()

	for _, queue := range []*[]routing.TableBucket{&o.urgent, &o.bulk} {
		for len(*queue) > 0 && poll == o.poll {
			id := (*queue)[0]
			*queue = (*queue)[1:]

			// A bucket whose urgency has changed is in both queues.
			isUrgent, isDue := o.due[id]
			isOwnQueue := isUrgent == (queue == &o.urgent)
			if isDue && isOwnQueue && !o.inFlight[id] {
				delete(o.due, id)
				o.inFlight[id] = true
				return id, true
			}
		}
	}
	return routing.TableBucket{}, false
}

// finish allows the next instruction for a bucket.
func (o *outbox) finish(id routing.TableBucket) {
	o.mu.Lock()
	defer o.mu.Unlock()
	delete(o.inFlight, id)
	o.enqueue(id)
}

// putBack makes a bucket the first of the next response, which has room for any record.
func (o *outbox) putBack(id routing.TableBucket) {
	o.mu.Lock()
	defer o.mu.Unlock()
	delete(o.inFlight, id)
	o.due[id] = true
	o.urgent = slices.Insert(o.urgent, 0, id)
}

// signal wakes the receiver of a channel with a capacity of one, which may be nil.
func signal(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
