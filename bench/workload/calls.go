package workload

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/stavedb/stave/bench/cluster"
	"github.com/stavedb/stave/bench/load"
	"github.com/stavedb/stave/bench/report"
	"github.com/stavedb/stave/bench/target"
)

// keys are the keys that are written and read, and value is the value of each of them.
var (
	keys = func() []string {
		out := make([]string, 4096)
		for i := range out {
			out[i] = fmt.Sprintf("k%04d", i)
		}
		return out
	}()
	value = bytes.Repeat([]byte("v"), target.RecordBytes)
)

// pickKey returns the key for the nth call of a caller, so that calls are spread over all keys.
func pickKey(caller, n int) string { return keys[(caller*61+n)%len(keys)] }

// operation is one call on one key.
type operation func(ctx context.Context, s target.Session, key string) error

func put(ctx context.Context, s target.Session, key string) error { return s.Put(ctx, key, value) }

func get(ctx context.Context, s target.Session, key string) error { return checkValue(s.Get(ctx, key)) }

func getStale(ctx context.Context, s target.Session, key string) error {
	return checkValue(s.GetStale(ctx, key))
}

func checkValue(got []byte, err error) error {
	if err == nil && !bytes.Equal(got, value) {
		return fmt.Errorf("read %q, want %q", got, value)
	}
	return err
}

// on returns a load that distributes the callers over the sessions.
func (op operation) on(sessions ...target.Session) load.Op {
	return func(ctx context.Context, caller, n int) error {
		return op(ctx, sessions[caller%len(sessions)], pickKey(caller, n))
	}
}

// warmupCallers is the number of callers that warm up a new cluster.
const warmupCallers = 96

// warmUp creates the keys, and then runs a mix of writes and reads through all servers for d.
func (t *trial) warmUp(ctx context.Context, d time.Duration) (err error) {
	if t.cluster.Kind == cluster.Bare { // it has no state
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, d+trialTimeout)
	defer cancel()

	w := trial{cluster: t.cluster}
	defer func() { err = errors.Join(err, w.cleanUp()) }()

	sessions, err := w.openSpread(ctx, len(t.cluster.Endpoints()))
	if err != nil {
		return err
	}
	if err := sessions[0].Prepare(ctx, keys, value); err != nil {
		return fmt.Errorf("create keys: %w", err)
	}

	mix := []load.Op{operation(put).on(sessions...), operation(get).on(sessions...)}
	res := load.Run(ctx, load.Options{Callers: warmupCallers, Duration: d, Timeout: callTimeout},
		func(ctx context.Context, caller, n int) error { return mix[n%len(mix)](ctx, caller, n) })
	if len(res.Latencies) == 0 {
		return fmt.Errorf("warm-up: no call succeeded: %w", errors.Join(res.First, context.Cause(ctx)))
	}
	return nil
}

// calls returns a workload that measures the throughput of op.
func calls(op operation, unbatched bool) func(context.Context, *trial) error {
	return func(ctx context.Context, t *trial) error {
		sessions, err := t.openTopology(ctx, unbatched)
		if err != nil {
			return err
		}
		return t.measure(ctx, t.key.Size, 1, op.on(sessions...))
	}
}

// measureSeparateClients measures the throughput of writes if no two callers share a client.
func measureSeparateClients(ctx context.Context, t *trial) error {
	options := t.spreadOptions
	if t.key.Topology == report.OnLeader {
		options = func(int) target.Options { return t.directOptions() }
	}
	sessions, err := t.openMany(ctx, t.key.Size, options)
	if err != nil {
		return err
	}

	// Some clients connect and register on first use, which is not part of the measurement.
	write := operation(put).on(sessions...)
	err = load.Each(ctx, openWorkers, len(sessions), func(ctx context.Context, i int) error { return write(ctx, i, 0) })
	if err != nil {
		return err
	}

	// Stave's clients move to the leader after their first calls. Those of the peers are placed there from the start.
	if t.cluster.Kind == cluster.Stave {
		load.Run(ctx, load.Options{Callers: t.key.Size, Duration: 2 * t.Scale.ClusterWarmup, Timeout: callTimeout}, write)
	}
	return t.measure(ctx, t.key.Size, 1, write)
}

// embedded returns a workload that measures the throughput of op on a cluster in this process.
func embedded(op operation) func(context.Context, *trial) error {
	return func(ctx context.Context, t *trial) error {
		dir, err := os.MkdirTemp(t.Dir, "bench-embedded-")
		if err != nil {
			return err
		}
		err = target.Embed(ctx, t.system(), dir, func(s target.Session) error {
			if err := s.Prepare(ctx, keys, value); err != nil {
				return err
			}
			return t.measure(ctx, t.key.Size, 1, op.on(s))
		})
		return errors.Join(err, os.RemoveAll(dir))
	}
}

// writeAtRate writes at Scale.Rate in an open loop for as long as more returns true.
func (t *trial) writeAtRate(ctx context.Context, s target.Session, more func(n int) bool) (load.Result, error) {
	return load.Paced(ctx, time.Second/time.Duration(t.Scale.Rate), more, func(ctx context.Context, _, n int) error {
		ctx, cancel := context.WithTimeout(ctx, callTimeout)
		defer cancel()
		return put(ctx, s, pickKey(0, n))
	})
}

// whileWithin returns a condition for writeAtRate that holds for the given duration.
func (t *trial) whileWithin(d time.Duration) func(n int) bool {
	return func(n int) bool { return float64(n) < d.Seconds()*float64(t.Scale.Rate) }
}

// measureLatency measures write latency at a fixed rate. It runs for two windows, because measuring tail
// latency requires more calls than measuring throughput.
func measureLatency(ctx context.Context, t *trial) error {
	t.key.Size = t.Scale.Rate
	s, err := t.open(ctx, t.directOptions())
	if err != nil {
		return err
	}
	if _, err := t.writeAtRate(ctx, s, t.whileWithin(t.Scale.Warmup)); err != nil {
		return err
	}

	stop := t.profile(ctx, 2*t.Scale.Window)
	res, err := t.writeAtRate(ctx, s, t.whileWithin(2*t.Scale.Window))
	profileErr := stop()
	if err := errors.Join(err, profileErr); err != nil {
		return err
	}
	return t.addLatencies(res)
}
