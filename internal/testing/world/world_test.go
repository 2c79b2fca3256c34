package world_test

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/world"
)

func newMachine(t *testing.T) (*world.World, *world.Machine) {
	dir := t.TempDir()
	w := world.New()
	t.Cleanup(w.Close)
	return w, w.AddMachine("m", filepath.Join(dir, "m"))
}

// startNode runs a cluster of one node on a machine.
func startNode(t *testing.T, m *world.Machine) *stave.Server {
	t.Helper()
	started := make(chan error)
	p := m.Start(func(ctx context.Context, p *world.Process) error {
		s, err := stave.Start(ctx, stave.Config{ID: "n1", Dir: p.Dir, RaftAddr: "m:0"})
		started <- err
		if err != nil {
			return err
		}
		<-ctx.Done()
		return s.Close()
	})
	testkit.NoError(t, <-started)
	testkit.NoError(t, p.Server().Ready(t.Context()))
	return p.Server()
}

func TestCrash_LosesWriteBeforeItReachesTheDisk(t *testing.T) {
	const syncTime = 40 * time.Millisecond
	for name, c := range map[string]struct {
		crashAfter time.Duration
		wantErr    error
	}{
		"early in the sync": {crashAfter: syncTime / 4, wantErr: catalog.ErrKeyNotExist},
		"late in the sync":  {crashAfter: 3 * syncTime / 4},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				_, m := newMachine(t)
				m.Disk.SetSyncTime(syncTime)
				first := startNode(t, m).Client()
				testkit.Must(first.Put(t.Context(), "synced", nil))(t)

				written := make(chan error)
				go func() {
					_, err := first.Put(t.Context(), "in flight", nil)
					written <- err
				}()
				time.Sleep(c.crashAfter)
				testkit.NoError(t, m.Crash())
				if <-written == nil {
					t.Error("the write was acknowledged after the crash")
				}

				second := startNode(t, m).Client()
				if _, _, err := second.KeyValue(t.Context(), "synced"); err != nil {
					t.Errorf("read the acknowledged key: %v", err)
				}
				if _, _, err := second.KeyValue(t.Context(), "in flight"); !errors.Is(err, c.wantErr) {
					t.Errorf("read the key that was in flight: error = %v, want %v", err, c.wantErr)
				}
			})
		})
	}
}

func TestCrash_LosesBlockedWriteInRealTime(t *testing.T) {
	testkit.Slow(t)
	_, m := newMachine(t)
	first := startNode(t, m).Client()
	testkit.Must(first.Put(t.Context(), "synced", nil))(t)

	repair := m.Disk.Hang()
	go first.Put(t.Context(), "in flight", nil) // the crash interrupts it
	testkit.AwaitState(t, "a blocked write", func() (bool, string) { return m.Disk.Counts().Stalled > 0, "none" })
	testkit.NoError(t, m.Crash())
	repair()

	st := startNode(t, m).Node().State()
	_, hasSynced := st.KeyValue("synced")
	_, hasBlocked := st.KeyValue("in flight")
	if !hasSynced || hasBlocked {
		t.Errorf("the node has the synced key: %t, and the blocked one: %t; want only the first", hasSynced, hasBlocked)
	}
}

func TestCrash_ShutdownHasNoEffect(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, m := newMachine(t)
		peer := testkit.Must(w.Network.Host("peer").Listen("peer:1"))(t)
		defer peer.Close()

		var listenErr, dialErr error
		old := m.Start(func(ctx context.Context, p *world.Process) error {
			<-ctx.Done()
			time.Sleep(time.Second) // until the next process is running
			_, listenErr = p.Listen("m:2")
			_, dialErr = p.Dial(t.Context(), "peer:1")
			return os.WriteFile(filepath.Join(p.Dir, "clean shutdown"), nil, 0o600)
		})

		before := time.Now()
		testkit.NoError(t, m.Crash())
		if took := time.Since(before); took > 0 {
			t.Errorf("the crash took %s, want no time", took)
		}

		next := m.Start(func(ctx context.Context, _ *world.Process) error {
			<-ctx.Done()
			return nil
		})
		conn := testkit.Must(next.Dial(t.Context(), "peer:1"))(t)
		<-old.Exited()

		if !errors.Is(listenErr, net.ErrClosed) || !errors.Is(dialErr, net.ErrClosed) {
			t.Errorf("after the crash, Listen returned %v and Dial %v, want net.ErrClosed", listenErr, dialErr)
		}
		if files := testkit.Must(os.ReadDir(next.Dir))(t); len(files) > 0 {
			t.Errorf("the next process sees %v, want no files", files)
		}
		if _, err := conn.Write([]byte("x")); err != nil {
			t.Errorf("the exit of the old process broke a connection of the next one: %v", err)
		}
	})
}

func TestStop_DeliversWrittenBytes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, m := newMachine(t)
		w.Network.SetLatency(time.Second)
		peer := testkit.Must(w.Network.Host("peer").Listen("peer:1"))(t)
		defer peer.Close()

		m.Start(func(ctx context.Context, p *world.Process) error {
			conn, err := p.Dial(ctx, "peer:1")
			if err != nil {
				return err
			}
			<-ctx.Done()
			_, err = conn.Write([]byte("goodbye"))
			return err
		})
		conn := testkit.Must(peer.Accept())(t)
		testkit.NoError(t, m.Stop(t.Context()))

		if got, err := io.ReadAll(conn); string(got) != "goodbye" || err != nil {
			t.Errorf("the peer read %q with the error %v, want the last bytes and EOF", got, err)
		}
	})
}
