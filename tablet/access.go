package tablet

import (
	"context"
	"time"
)

// access is a way to use a log. A sync can overlap with a read, and nothing else overlaps.
type access uint8

const (
	readAccess      access = iota // holds localLog.reading
	scanAccess                    // read access for an application's read, which may take long
	syncAccess                    // holds localLog.writing
	exclusiveAccess               // holds writing, and then reading
	writeAccess                   // exclusive access for an operation that is quick on a healthy disk
)

// admission decides whether an operation may proceed. It must be repeated when the channel is closed.
type admission func() (interrupted <-chan struct{}, err error)

// use calls f with access to the log. The operation must be admitted before, during and after the wait, so that no
// caller stays queued behind a hung disk once its bucket has moved on.
func (l *localLog) use(ctx context.Context, mode access, admit admission, f func() error) error {
	if mode != readAccess && mode != scanAccess {
		if err := l.acquire(ctx, l.writing, mode, admit); err != nil {
			return err
		}
		defer func() { <-l.writing }()
	}
	if mode != syncAccess {
		if err := l.acquire(ctx, l.reading, mode, admit); err != nil {
			return err
		}
		defer func() { <-l.reading }()
	}
	if _, err := admit(); err != nil {
		return err
	}

	finish := l.begin(mode)
	defer finish()
	return f()
}

func (l *localLog) acquire(ctx context.Context, semaphore chan struct{}, mode access, admit admission) error {
	if mode != scanAccess {
		l.waiters.Add(1)
		defer l.waiters.Add(-1)
	}

	var longWait <-chan time.Time // see callback.go
	for ctx.Err() == nil {
		interrupted, err := admit()
		if err != nil {
			return err
		}
		select {
		case semaphore <- struct{}{}:
			return nil
		default:
		}

		if longWait == nil {
			longWait = time.After(l.host.cfg.MaxLag / 4)
		}
		select {
		case semaphore <- struct{}{}:
			return nil
		case <-longWait:
			if isInCallback() {
				return invalidArgument("a callback has called the Server, and waits for %s; make that call after it returns", l.id)
			}
		case <-interrupted:
		case <-ctx.Done():
		}
	}
	return context.Cause(ctx)
}

// lockExclusive waits for exclusive access, without an admission.
func (l *localLog) lockExclusive() (unlock func()) {
	l.waiters.Add(1)
	defer l.waiters.Add(-1)

	l.writing <- struct{}{}
	l.reading <- struct{}{}
	return func() {
		<-l.reading
		<-l.writing
	}
}

// lockExclusiveContext is like lockExclusive, but gives up when ctx is done.
func (l *localLog) lockExclusiveContext(ctx context.Context) (release func(), err error) {
	select {
	case l.writing <- struct{}{}:
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}

	select {
	case l.reading <- struct{}{}:
	case <-ctx.Done():
		<-l.writing
		return nil, context.Cause(ctx)
	}

	return func() {
		<-l.reading
		<-l.writing
	}, nil
}

// lockWriting waits for the access that a sync needs, without an admission.
func (l *localLog) lockWriting() (unlock func()) {
	l.writing <- struct{}{}
	return func() { <-l.writing }
}

// isBeingWritten reports whether a write or a sync is in progress. It needs no access.
func (l *localLog) isBeingWritten() bool { return len(l.writing) > 0 }

// begin records the start of an operation on the log.
func (l *localLog) begin(mode access) (finish func()) {
	return l.host.disk.begin(&diskOperation{bucket: l.id, mode: mode, waiters: &l.waiters})
}
