package raftlog

import (
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/hashicorp/raft-wal/types"

	"github.com/stavedb/stave/internal/base/knob"
)

const (
	minRetryDelay = 50 * time.Millisecond
	maxRetryDelay = time.Second
)

// maxReaders is the maximum number of goroutines that read the files concurrently.
var maxReaders = knob.New("raftlog.maxReaders", 64, 1)

// disk owns the files and performs all writes in order on a single writer goroutine. As a result, a
// hung write holds no lock, and a hashicorp/raft goroutine that is waiting for the write can still
// be stopped.
type disk struct {
	cfg    *Config
	health *health
	rewind func(logFile) error // called after the log is reopened

	lock   LockedFile // directory lock; released after the log is closed
	stable *stableFile
	log    logFile
	closed bool  // whether the log is closed; used only by the writer goroutine
	endErr error // set by the writer goroutine before it exits
	// readers is a semaphore with one token per active reader. The writer goroutine acquires all
	// tokens before it closes the log, because raft-wal panics if it is read while it is being
	// closed.
	readers chan struct{}

	jobs    chan *job
	closing chan struct{} // closed by Stores.Close
}

// job is a single write operation.
type job struct {
	op        Op
	write     func(logFile) error // retried until it succeeds, with the log reopened before each retry
	onSuccess func()              // called on the writer goroutine after the write succeeds
	done      chan struct{}       // closed after onSuccess returns
}

func newJob(op Op, write func(logFile) error) *job {
	return &job{op: op, write: write, onSuccess: func() {}, done: make(chan struct{})}
}

// submit passes a job to the writer goroutine without waiting for it to complete.
func (d *disk) submit(j *job) error {
	select {
	case d.jobs <- j:
		return nil
	case <-d.closing:
		return errClosed
	}
}

// run submits a job and waits for it to complete, however long the disk takes. It returns nil or
// errClosed.
func (d *disk) run(j *job) error {
	if err := d.submit(j); err != nil {
		return err
	}
	return d.await(j.done)
}

// await waits until the done channel of a job is closed. It returns nil or errClosed.
func (d *disk) await(done <-chan struct{}) error {
	select {
	case <-done:
		return nil
	case <-d.closing:
		return errClosed
	}
}

// read runs fn on the open log, concurrently with writes and other reads. It blocks while the log
// is being reopened.
func (d *disk) read(fn func(logFile) error) error {
	select {
	case <-d.closing:
		return errClosed
	default:
	}
	select {
	case d.readers <- struct{}{}:
	case <-d.closing:
		return errClosed
	}
	defer func() { <-d.readers }()
	return catchPanic(func() error { return fn(d.log) })
}

// serve is the writer goroutine. It runs jobs until the stores are closed.
func (d *disk) serve() {
	defer d.lock.Close()   //nolint:errcheck // opened read-only
	defer d.stable.close() //nolint:errcheck // every write was synced
	defer d.recordEnd()
	defer d.closeLog()

	for {
		select {
		case j := <-d.jobs:
			if !d.do(j) {
				return
			}
		case <-d.closing:
			return
		}
	}
}

// ErrEndNotRecorded is returned by Stores.Close if its last write fails. No entry is lost.
var ErrEndNotRecorded = errors.New("the log length was not recorded, so a rollback of the log may go undetected")

// recordEnd records the number of entries in the log after the log is closed. This makes it
// possible to detect a rollback to an older copy.
func (d *disk) recordEnd() {
	if err := d.flushStable(); err != nil {
		d.endErr = fmt.Errorf("%w: %w; check the disk", ErrEndNotRecorded, err)
	}
}

func (d *disk) flushStable() error {
	if err := d.cfg.Faults.Before(OpMeta); err != nil {
		return err
	}
	return d.stable.flush()
}

// do retries a job until it succeeds. It returns false if the stores are closed first.
func (d *disk) do(j *job) bool {
	wait := minRetryDelay
	for again := false; ; again = true {
		err := d.attempt(j, again)
		if err == nil {
			d.health.recordSuccess()
			j.onSuccess()
			close(j.done)
			return true
		}
		if errors.Is(err, types.ErrSealed) && !again {
			continue // a segment rotation failed, so reopen the log to complete the rotation or get the disk error
		}
		retry := d.health.recordFailure(j.op, err)
		if !retry {
			<-d.closing
			return false
		}

		select {
		case <-time.After(wait):
		case <-d.closing:
			return false
		}
		wait = min(2*wait, maxRetryDelay)
	}
}

// attempt runs a job once while the stall timer is running. On a retry, it first reopens the log,
// because after an error raft-wal no longer knows the content of its file and rejects further
// appends.
func (d *disk) attempt(j *job, again bool) error {
	stop := d.health.watch(j.op)
	defer stop()

	return catchPanic(func() error {
		if again {
			if err := d.reopen(); err != nil {
				return err
			}
		}
		if err := d.cfg.Faults.Before(j.op); err != nil {
			return err
		}
		if err := j.write(d.log); err != nil {
			return err
		}
		return d.cfg.Faults.After(j.op)
	})
}

func (d *disk) reopen() error {
	d.closeLog()
	log, err := openWAL(d.cfg, d.stable, slog.LevelDebug) // the failed write has been reported
	if err != nil {
		return err
	}
	if err := d.rewind(log); err != nil {
		return errors.Join(err, log.Close())
	}

	d.log = log
	d.closed = false
	for range maxReaders.Get() {
		<-d.readers
	}
	return nil
}

// closeLog waits for all readers and closes the log. New readers block until the log is reopened.
func (d *disk) closeLog() {
	if d.closed {
		return
	}
	for range maxReaders.Get() {
		d.readers <- struct{}{}
	}
	d.closed = true
	if err := catchPanic(d.log.Close); err != nil {
		d.cfg.Logger.Warn("failed to close the log", "error", err)
	}
}

// catchPanic converts a panic into an error. The storage libraries can panic on corrupt data, which
// would otherwise crash the process.
func catchPanic(fn func() error) (err error) {
	defer func() {
		if r := recover(); r != nil {
			err = fmt.Errorf("%w: library panic: %v", ErrCorrupt, r)
		}
	}()
	return fn()
}
