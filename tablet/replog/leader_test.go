package replog

import (
	"slices"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/tablet"
)

// polledOutbox is an outbox whose follower has started session 1.
type polledOutbox struct {
	*outbox
	t *testing.T
}

func newPolledOutbox(t *testing.T) polledOutbox {
	s := &Server{outboxes: map[catalog.ServerID]*outbox{}}
	o := polledOutbox{s.outbox(2), t}
	o.startPoll(&request{Session: 1})
	return o
}

func (o polledOutbox) addBulk(bucket int32) {
	o.add(&tablet.Change{Bucket: routing.TableBucket{Bucket: bucket}})
}

func (o polledOutbox) addUrgent(bucket int32) {
	o.add(&tablet.Change{Bucket: routing.TableBucket{Bucket: bucket}, Awaited: []catalog.ServerID{2}})
}

// wantTaken takes all buckets that a poll gets.
func (o polledOutbox) wantTaken(poll uint64, want ...int32) {
	o.t.Helper()
	var got []int32
	for id, ok := o.take(poll); ok; id, ok = o.take(poll) {
		got = append(got, id.Bucket)
	}
	if !slices.Equal(got, want) {
		o.t.Fatalf("took buckets %v, want %v", got, want)
	}
}

func TestOutbox_ServesAwaitedBucketsFirst(t *testing.T) {
	o := newPolledOutbox(t)
	o.addBulk(1)
	o.addBulk(2)
	o.addUrgent(3)
	o.addUrgent(4)
	o.addBulk(1)
	o.addUrgent(2)
	o.addBulk(3)
	o.wantTaken(1, 4, 2, 1, 3)
}

func TestOutbox_HasOneInstructionInFlightPerBucket(t *testing.T) {
	o := newPolledOutbox(t)
	o.addUrgent(0)
	o.wantTaken(1, 0)
	o.addUrgent(0)
	o.wantTaken(1)

	o.finish(routing.TableBucket{})
	o.wantTaken(1, 0)
	o.finish(routing.TableBucket{})
	o.wantTaken(1)
}

func TestOutbox_BucketThatDidNotFitGoesFirst(t *testing.T) {
	o := newPolledOutbox(t)
	o.addBulk(0)
	o.wantTaken(1, 0)
	o.addUrgent(1)
	o.putBack(routing.TableBucket{})
	o.wantTaken(1, 0, 1)
}

func TestOutbox_LostResponseReleasesBuckets(t *testing.T) {
	cases := map[string]struct {
		poll request
		want []int32
	}{
		"next poll":     {request{Session: 1, LastPoll: 1}, nil},
		"repeated poll": {request{Session: 1}, []int32{0}},
		"new session":   {request{Session: 2, LastPoll: 1}, []int32{0}},
	}
	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			o := newPolledOutbox(t)
			o.addUrgent(0)
			o.wantTaken(1, 0)
			o.addUrgent(0)

			o.startPoll(&c.poll)
			o.wantTaken(1)
			o.wantTaken(2, c.want...)
		})
	}
}

// The transport delivers a poll twice, and the follower only receives the response to the first copy.
func TestOutbox_ReleasesBucketsOfDiscardedTwin(t *testing.T) {
	o := newPolledOutbox(t)
	twin, _ := o.startPoll(&request{Session: 1})
	o.addUrgent(0)
	o.wantTaken(twin, 0)
	o.addUrgent(0)

	next, _ := o.startPoll(&request{Session: 1, LastPoll: 1})
	o.wantTaken(next, 0)
}

func TestOutbox_EndsEarlierPoll(t *testing.T) {
	o := newPolledOutbox(t)
	_, earlier := o.startPoll(&request{Session: 1, LastPoll: 1})
	_, latest := o.startPoll(&request{Session: 2})
	o.addBulk(0)

	if _, isOpen := <-earlier; isOpen || len(latest) != 1 {
		t.Errorf("the earlier poll continues: %t; the latest has %d signals, want false and 1", isOpen, len(latest))
	}
}
