// Package workpool runs tasks on a limited number of goroutines. Unlike with errgroup, adding a task never blocks,
// so the caller may hold a lock.
package workpool

import "sync"

// Pool starts tasks in order, and has no goroutine while it is idle. It is safe for concurrent use.
type Pool struct {
	// Limit is the most tasks that run at a time, or 0 for no limit. It must be set before the first task.
	Limit int

	wg sync.WaitGroup

	mu      sync.Mutex // protects the fields below
	queue   []func()
	workers int
	closed  bool
}

// Go adds a task. It does nothing after Close.
func (p *Pool) Go(task func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		return
	}

	p.queue = append(p.queue, task)
	if p.Limit == 0 || p.workers < p.Limit {
		p.workers++
		p.wg.Go(p.work)
	}
}

func (p *Pool) work() {
	p.mu.Lock()
	for len(p.queue) > 0 {
		task := p.queue[0]
		p.queue[0] = nil
		p.queue = p.queue[1:]

		p.mu.Unlock()
		task()
		p.mu.Lock()
	}
	p.workers--
	p.mu.Unlock()
}

// Close discards the tasks that have not started, and waits for the others.
func (p *Pool) Close() {
	p.mu.Lock()
	p.closed = true
	p.queue = nil
	p.mu.Unlock()

	p.wg.Wait()
}
