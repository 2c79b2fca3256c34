package cluster

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"sync/atomic"
	"syscall"
	"testing/synctest"

	"github.com/stavedb/stave/internal/testing/tabletserver"
	"github.com/stavedb/stave/raftnode"
)

// simTablet is one run of a tablet server in virtual time. It is also the server's network.
type simTablet struct {
	raftnode.Network
	cancel context.CancelFunc
	exited chan struct{}
	// The goroutines of a killed server keep running for a while, but cannot connect or log.
	killed atomic.Bool
	log    appendTo
}

func (t *simTablet) Dial(ctx context.Context, addr string) (net.Conn, error) {
	conn, err := t.Network.Dial(ctx, addr)
	if err == nil && t.killed.Load() {
		return nil, errors.Join(syscall.ENETDOWN, conn.Close())
	}
	return conn, err
}

func (t *simTablet) Write(p []byte) (int, error) {
	if t.killed.Load() {
		return len(p), nil
	}
	return t.log.Write(p)
}

func (s *sim) startTablet(id string) error {
	cfg := s.cfg.tablet(s, id)
	ctx, cancel := context.WithCancel(context.Background())
	t := &simTablet{Network: s.net.Host(id), cancel: cancel, exited: make(chan struct{}), log: appendTo(s.cfg.logFile(id))}
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.tablets[id] != nil {
		cancel()
		return fmt.Errorf("%s is already running", id)
	}

	s.tablets[id] = t
	s.background.Go(func() {
		defer close(t.exited)
		log := slog.New(slog.NewTextHandler(t, nil))
		err := tabletserver.Serve(ctx, cfg, t, log)
		if err != nil && !t.killed.Load() {
			s.mu.Lock()
			defer s.mu.Unlock()
			s.unexpected = append(s.unexpected, fmt.Sprintf("%s exited unexpectedly: %v", id, err))
		}
	})
	return nil
}

func (s *sim) takeTablet(id string) (*simTablet, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	t := s.tablets[id]
	if t == nil {
		return nil, fmt.Errorf("%s is not running", id)
	}
	delete(s.tablets, id)
	return t, nil
}

func (s *sim) stopTablet(id string) error {
	t, err := s.takeTablet(id)
	if err != nil {
		return err
	}

	t.cancel()
	<-t.exited
	return nil
}

// killTablet takes no virtual time. It waits until all goroutines are blocked, and then copies the
// server's directory for the next run, which therefore sees nothing of the shutdown that follows.
// It must not be called concurrently.
func (s *sim) killTablet(id string) error {
	t, err := s.takeTablet(id)
	if err != nil {
		return err
	}

	synctest.Wait()
	old := s.dir(id)
	s.mu.Lock()
	s.copies[id]++
	s.mu.Unlock()

	err = os.CopyFS(s.dir(id), os.DirFS(old))
	t.killed.Store(true)
	s.net.Crash(id)
	s.freeze(id, false)
	t.cancel()
	return err
}
