package stavetopo

import (
	"context"
	"errors"
	"sync"
	"time"

	"vitess.io/vitess/go/vt/topo"

	"github.com/stavedb/stave/client"
)

// defaultTTL is how long a lock or a leadership outlives a process that has crashed.
const defaultTTL = 30 * time.Second

// session opens a session that lasts until the returned function is called or life is done.
func (c *conn) session(ctx, life context.Context, ttl time.Duration) (*client.Session, func(), error) {
	s, err := c.client.OpenSession(ctx, min(max(ttl, time.Second), time.Hour))
	if err != nil {
		return nil, nil, err
	}
	closeSession := sync.OnceFunc(func() { _ = s.Close() }) // if this fails, the session expires
	stop := context.AfterFunc(life, closeSession)
	return s, func() {
		stop()
		closeSession()
	}, nil
}

func (c *conn) Lock(ctx context.Context, dir, contents string) (topo.LockDescriptor, error) {
	return c.LockWithTTL(ctx, dir, contents, defaultTTL)
}

// LockWithTTL limits ttl to Stave's range of 1 s to 1 h. A running holder keeps its lock beyond that.
func (c *conn) LockWithTTL(ctx context.Context, dir, contents string, ttl time.Duration) (topo.LockDescriptor, error) {
	if _, err := c.scan(ctx, c.dirPrefix(dir)); err != nil {
		return nil, err
	}
	return c.lock(ctx, dir, contents, ttl, (*client.Session).Lock)
}

func (c *conn) LockName(ctx context.Context, name, contents string) (topo.LockDescriptor, error) {
	return c.lock(ctx, name, contents, topo.NamedLockTTL, (*client.Session).Lock)
}

func (c *conn) TryLock(ctx context.Context, dir, contents string) (topo.LockDescriptor, error) {
	if _, err := c.scan(ctx, c.dirPrefix(dir)); err != nil {
		return nil, err
	}
	return c.lock(ctx, dir, contents, defaultTTL, (*client.Session).TryLock)
}

type acquireFunc func(*client.Session, context.Context, string, ...client.LockOption) (client.Lock, error)

func (c *conn) lock(
	ctx context.Context, dir, contents string, ttl time.Duration, acquire acquireFunc,
) (topo.LockDescriptor, error) {
	s, closeSession, err := c.session(ctx, c.life, ttl)
	if err != nil {
		return nil, topoError(err, dir)
	}
	held, err := acquire(s, ctx, c.key(dir), client.Purpose(contents))
	if err != nil {
		closeSession()
		return nil, topoError(err, dir)
	}
	return &lock{held: held, closeSession: closeSession}, nil
}

// lock implements topo.LockDescriptor.
type lock struct {
	held         client.Lock
	closeSession func()
}

func (l *lock) Check(context.Context) error { return context.Cause(l.held.Context()) }

func (l *lock) Unlock(ctx context.Context) error {
	defer l.closeSession()
	if err := l.Check(ctx); err != nil { // Vitess expects a second Unlock to fail
		return err
	}
	return l.held.Unlock(ctx)
}

// candidate implements topo.LeaderParticipation.
type candidate struct {
	conn     *conn
	name     string
	id       string
	election client.Election
	life     context.Context // canceled by Stop
	cancel   context.CancelFunc

	mu     sync.Mutex // held during a campaign, so that Stop can wait for it
	resign func()     // closes the session of the last campaign
}

func (c *conn) NewLeaderParticipation(name, id string) (topo.LeaderParticipation, error) {
	p := &candidate{conn: c, name: name, id: id, election: c.client.Election(c.key(name)), resign: func() {}}
	p.life, p.cancel = context.WithCancel(c.life)
	return p, nil
}

func (p *candidate) WaitForLeadership() (context.Context, error) {
	p.mu.Lock()
	defer p.mu.Unlock()

	p.resign()
	s, resign, err := p.conn.session(p.life, p.life, defaultTTL)
	if err != nil {
		return nil, topoError(errors.Join(err, p.life.Err()), p.name)
	}

	p.resign = resign
	won, err := p.election.Campaign(p.life, s, []byte(p.id))
	if err != nil {
		resign()
		return nil, topoError(errors.Join(err, p.life.Err()), p.name)
	}
	return won.Context(), nil
}

func (p *candidate) Stop() {
	p.cancel()
	p.mu.Lock()
	defer p.mu.Unlock()
	p.resign()
}

func (p *candidate) GetCurrentLeaderID(ctx context.Context) (string, error) {
	leader, err := p.election.Leader(ctx)
	return string(leader.Value), topoError(err, p.name)
}

// WaitForNewLeader reports the leader at the time of the call, and then its successors.
func (p *candidate) WaitForNewLeader(ctx context.Context) (<-chan string, error) {
	last, err := p.election.Leader(ctx)
	if err != nil {
		return nil, topoError(err, p.name)
	}

	out := make(chan string, 1)
	if last.Token != 0 {
		out <- string(last.Value)
	}

	go func() {
		defer close(out)
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		detach := context.AfterFunc(p.life, cancel)
		defer detach()

		for leader, err := range p.election.Observe(ctx) {
			isSuccessor := leader.Token != 0 && leader.Token != last.Token
			if err == nil && isSuccessor {
				select {
				case out <- string(leader.Value):
				case <-ctx.Done():
				}
			}
		}
	}()
	return out, nil
}
