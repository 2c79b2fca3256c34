package simulation

import (
	"context"
	"fmt"
	"time"

	"github.com/stavedb/stave/client"
)

// TrySlowClient runs a trial in a healthy cluster. One client is on the narrowest link for which progress is promised,
// and writes and reads a value of the given size while it holds a lock.
func (s *Simulation) TrySlowClient(ctx context.Context, valueBytes int, roundTrip time.Duration) error {
	t := &trial{
		description: fmt.Sprintf("a value of %d bytes on a slow link with a round trip of %s", valueBytes, roundTrip),
		isFinite:    true,
	}
	via := pick(s.rand, []access{viaBatched, viaUnbatched})
	t.inject = func(ctx context.Context) {
		s.runScenario(ctx, func(u *user) { u.transferSlowly(valueBytes, roundTrip) }, via, t)
	}
	return s.try(ctx, nil, t)
}

func (u *user) transferSlowly(valueBytes int, roundTrip time.Duration) {
	distant, err := u.sim.clients.newDistantClient(u.access == viaBatched, roundTrip)
	if err != nil {
		u.sim.must(err)
		return
	}
	defer func() { _ = distant.Close() }() // its session expires otherwise

	session := u.openSession(distant, leaseTTL)
	var lock client.Lock
	u.call("Session.TryLock", func(ctx context.Context) (err error) {
		lock, err = session.TryLock(ctx, u.name)
		return err
	})
	if u.phase == userStopped {
		return
	}

	key := u.name + "/value"
	u.transferTime = time.Duration(8*valueBytes) * time.Second / MinBandwidth
	u.call("Client.Put", func(ctx context.Context) error {
		return errorOf(distant.Put(ctx, key, make([]byte, valueBytes)))
	})
	u.call("Client.KeyValue", func(ctx context.Context) error { return readError(distant.KeyValue(ctx, key)) })
	u.transferTime = 0

	u.expect(lock.Context().Err() == nil, "the client lost its lock: %v", context.Cause(lock.Context()))
	u.call("Client.Delete", func(ctx context.Context) error { return distant.Delete(ctx, key) })
	u.call("Lock.Unlock", lock.Unlock)
}
