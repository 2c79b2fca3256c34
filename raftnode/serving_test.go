package raftnode

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/fsm/watch"
	"github.com/stavedb/stave/internal/base/opcode"
)

// On an isolated node, subscriptions are closed, reads that use WhileServing are canceled, and new
// subscriptions are rejected. Once the node has a leader again, a subscription can resume from the
// last delivered revision.
func TestNode_Watch_Isolated(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		l := c.leader()
		f := c.followers()[0]
		c.converge()
		from := f.State().Revision()
		sub, err := f.Watch(watch.Options{From: from})
		if err != nil {
			t.Fatal(err)
		}
		defer sub.Close()

		c.isolate(f.cfg.ID)
		c.propose(l, catalog.CreateDatabase{Name: "shop"})
		read := make(chan error, 1)
		go func() {
			ctx, release := f.WhileServing(c.timeout(time.Minute))
			defer release()
			_, err := f.Read(ctx, AtLeast(from+1000))
			read <- err
		}()

		var b watch.Batch
		for err == nil {
			b, err = sub.Next(c.timeout(20 * time.Second))
		}

		if !errors.Is(err, catalog.ErrUnavailable) {
			t.Errorf("the subscription was closed with an unexpected error %v after delivering %+v", err, b)
		}

		time.Sleep(time.Second)
		select {
		case err := <-read:
			if !errors.Is(err, catalog.ErrUnavailable) {
				t.Errorf("pending read returned %v, want ErrUnavailable", err)
			}
		default:
			t.Error("a read is still pending")
		}

		if _, err := f.Watch(watch.Options{From: from}); !errors.Is(err, catalog.ErrUnavailable) {
			t.Errorf("Watch on an isolated node = %v, want ErrUnavailable", err)
		}

		reason := func() string {
			ctx, release := f.WhileServing(c.timeout(time.Minute))
			defer release()
			<-ctx.Done()
			return context.Cause(ctx).Error()
		}

		before := reason()
		time.Sleep(5 * time.Second)
		if reason() == before {
			t.Errorf("the reason is still %q after 5 s, want the current time without a leader", before)
		}

		c.net.HealAll()
		c.until("the node is no longer isolated", func() bool { return f.CheckServing() == nil })
		time.Sleep(time.Second)
		again, err := f.Watch(watch.Options{From: sub.Last()})
		if err != nil {
			t.Fatal(err)
		}
		defer again.Close()

		for b.Event == nil || b.Event.Kind != opcode.CreateDatabase {
			b, err = again.Next(c.timeout(20 * time.Second))
			if err != nil {
				t.Fatal(err)
			}
		}
	})
}
