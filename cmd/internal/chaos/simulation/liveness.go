package simulation

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
	"github.com/stavedb/stave/raftnode"
)

// These constants define the worst conditions under which a quorum must make progress, and the time
// limit for each step.
const (
	maxFsync        = 300 * time.Millisecond
	maxRTT          = 300 * time.Millisecond
	minBandwidth    = 1e6 // bits per second
	maxLoss         = 0.03
	degradedTimeout = time.Minute
)

// slowDisks gives some or all disks a random fsync latency until the next heal.
func slowDisks(_ context.Context, s *simulation) error {
	slow := s.world.members()
	if s.world.rand.IntN(3) == 0 {
		slow = s.pickSome(slow)
	}
	fsync := time.Duration(s.world.rand.Int64N(int64(maxFsync)))
	for _, m := range slow {
		m.fsync.Store(int64(fsync))
		s.world.record("slow-disk", "fsync at %s takes %s", m.name, fsync)
	}
	return nil
}

// narrowLinks degrades either all links or the links of one machine until the next heal. The links
// get a random bandwidth, round-trip time and loss rate.
func narrowLinks(_ context.Context, s *simulation) error {
	r := s.world.rand
	bandwidth := int64(minBandwidth * math.Pow(25, r.Float64()*r.Float64()))
	rtt := time.Duration(r.Int64N(int64(maxRTT)))
	loss := max(0, (2*r.Float64()-1)*maxLoss)
	only := "all"
	if r.IntN(3) == 0 {
		only = pick(r, s.world.members()).name
	}

	for _, a := range s.world.all() {
		for _, b := range s.world.all() {
			affected := only == "all" || only == a.name || only == b.name
			if a != b && affected {
				s.world.net.Throttle(a.name, b.name, bandwidth)
				s.world.net.Delay(a.name, b.name, rtt/2)
				s.world.net.Loss(a.name, b.name, loss, r.Uint64())
			}
		}
	}

	s.world.record("narrow", "links of %s: %d bit/s, RTT %s, %.1f%% loss", only, bandwidth, rtt, 100*loss)
	return nil
}

// whenStable clears all faults and then calls f with the leader's machine. It does not call f if a
// membership change is in progress.
func (s *simulation) whenStable(ctx context.Context, f func(leader *machine) error) error {
	if err := s.world.heal(); err != nil {
		return err
	}
	if !s.operator.pause() {
		return nil
	}
	defer s.operator.resume()

	isLeaderless := func(m *machine) bool { return !knowsLeader(m) }
	isStable := func() bool { return s.world.leader() != nil && !slices.ContainsFunc(s.world.members(), isLeaderless) }
	if !pollUntil(ctx, convergeTimeout, isStable) {
		return fmt.Errorf("some members have no leader %s after healing; %s", convergeTimeout, s.world.describe())
	}
	if err := s.readEverywhere(ctx); err != nil {
		return err
	}

	if l := s.world.leader(); l != nil {
		return f(l)
	}
	return nil
}

// degraded leaves only a bare majority of the nodes running. One of the remaining nodes is far
// behind the leader. The fault also slows the disks, limits the link bandwidth, or both. Every
// remaining member must serve writes and reads under these conditions.
func degraded(ctx context.Context, s *simulation) error {
	return s.whenStable(ctx, func(leader *machine) error {
		r := s.world.rand
		late := pick(r, s.world.others(leader))
		if err := s.world.kill(late); err != nil {
			return err
		}
		bulk := catalog.PutKV{Key: "bulk", Value: make([]byte, r.IntN(500_000))}
		if err := s.checkProgress(ctx, leader, bulk); err != nil {
			return err
		}

		cluster.Sleep(ctx, time.Duration(r.IntN(1500))*time.Millisecond)
		var err error
		conditions := r.IntN(3)
		if conditions != 0 {
			err = slowDisks(ctx, s)
		}
		if conditions != 1 {
			err = errors.Join(err, narrowLinks(ctx, s))
		}

		s.world.start(late)
		cluster.Sleep(ctx, time.Duration(r.IntN(2000))*time.Millisecond)
		others := s.world.others(late)
		r.Shuffle(len(others), func(i, k int) { others[i], others[k] = others[k], others[i] })
		minority := len(others) / 2
		for _, m := range others[:minority] {
			if r.IntN(2) == 0 {
				s.world.isolate(m)
			} else {
				err = errors.Join(err, s.world.kill(m))
			}
		}

		start := s.world.now()
		for _, m := range append(others[minority:], late) {
			if err != nil {
				break
			}
			err = s.checkProgress(ctx, m, catalog.DeleteKV{Key: "bulk", IfExists: true})
		}

		s.world.record("degraded", "a bare majority served requests after %s: %v", s.world.now()-start, err)
		return err
	})
}

// checkProgress checks that machine m can execute cmd and then a linearizable read within degradedTimeout.
// The command must be idempotent, because it is retried.
func (s *simulation) checkProgress(ctx context.Context, m *machine, cmd catalog.Command) error {
	ctx, cancel := context.WithTimeout(ctx, degradedTimeout)
	defer cancel()

	via := s.world.clients.grpcTo(m)
	var err error
	for ; ctx.Err() == nil; cluster.Sleep(ctx, 100*time.Millisecond) {
		_, err = submit(ctx, via, nil, cmd)
		if err != nil {
			s.world.clients.logf("write through %s: %v", m.name, err)
			continue
		}
		_, err = invoke(ctx, via, &pb.ListRequest{Prefix: "bulk", KeysOnly: true})
		if err == nil {
			return nil
		}
		s.world.clients.logf("read through %s: %v", m.name, err)
	}

	return fmt.Errorf("%s made no progress for %s although a majority is up: %w; %s", m.name,
		degradedTimeout, err, s.world.describe())
}

// form bootstraps the cluster. Either all nodes bootstrap together, or n1 bootstraps alone and the
// others join it.
func (s *simulation) form(ctx context.Context) error {
	initial := s.world.nodes
	if s.world.rand.IntN(3) == 0 {
		initial = 1
		s.world.record("grown", "n1 starts alone")
	}

	for i := range initial {
		id := fmt.Sprintf("n%d", i+1)
		s.world.founders[id] = id + ":7001"
	}

	ctx, cancel := context.WithTimeout(ctx, membershipTimeout)
	defer cancel()

	for i := range s.world.nodes {
		id := fmt.Sprintf("n%d", i+1)
		if i < initial {
			m := s.world.newMachine(id, s.world.founders)
			s.world.start(m)
		} else {
			s.operator.join(ctx, id)
		}
	}

	if err := s.world.clients.enableAccessControl(ctx); err != nil {
		return fmt.Errorf("the cluster did not form within %s: %w; %s", membershipTimeout, err, s.world.describe())
	}
	return nil
}

// wipeFounder restarts the node that bootstrapped the cluster, using an empty directory but the
// same settings. The node must fail to open. Afterward, the original directory is put back. The
// fault applies only if a single node bootstrapped the cluster.
func wipeFounder(ctx context.Context, s *simulation) error {
	m := s.world.all()[0]
	if len(m.initial) != 1 {
		return nil
	}

	return s.whenStable(ctx, func(*machine) error {
		if s.world.isRetired(m) {
			return nil
		}
		if err := s.world.kill(m); err != nil {
			return err
		}

		dir := m.dir
		m.dir += ".wiped"
		cluster.Sleep(ctx, time.Duration(s.world.rand.IntN(2000))*time.Millisecond)
		s.world.start(m)
		s.world.record("wipe", "%s with an empty directory", m.name)
		p := m.process()
		pollUntil(ctx, writeTimeout, func() bool { return p.exitErr() != nil || p.openNode() != nil })
		if p.openNode() != nil || !errors.Is(p.exitErr(), raftnode.ErrForgotten) {
			s.world.calls.Violation("%s started with an empty directory: err = %v, want ErrForgotten", m.name, p.exitErr())
		}

		err := s.world.kill(m)
		m.dir = dir
		return err
	})
}
