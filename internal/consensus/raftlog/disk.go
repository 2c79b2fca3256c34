package raftlog

import (
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/raft-wal/types"
)

const (
	retryFirst = 50 * time.Millisecond
	retryMost  = time.Second
	// maxReaders is how many goroutines read the files at a time.
	maxReaders = 64
)

// disk owns the files and does all writes on one goroutine, in order. So a hanging
// write holds no lock, and every goroutine of raft that waits for it can still be
// ended.
type disk struct {
	cfg    *Config
	health *health
	rewind func(logFile) error // called with a log that was opened again

	lock   LockedFile // of the directory; closed after the log
	stable *stableFile
	log    logFile
	closed bool // whether log is closed; only the goroutine of the disk uses it
	// readers holds a token for each reader of the log. The goroutine of the
	// disk takes all of them before it closes the log: raft-wal panics when it is
	// read while it is being closed.
	readers chan struct{}

	jobs    chan *job
	closing chan struct{} // closed by Stores.Close
}

// job is one write.
type job struct {
	op    Op
	write func(logFile) error // repeated until it succeeds, each time on a log that was opened again
	then  func()              // called on the goroutine of the disk after write has succeeded
	done  chan struct{}       // closed after then
}

func newJob(op Op, write func(logFile) error) *job {
	return &job{op: op, write: write, then: func() {}, done: make(chan struct{})}
}

// submit passes a job to the goroutine of the disk and does not wait for it.
func (d *disk) submit(j *job) error {
	select {
	case d.jobs <- j:
		return nil
	case <-d.closing:
		return errClosed
	}
}

// run submits a job and waits until it is done, however long the disk takes. It
// returns nil or errClosed.
func (d *disk) run(j *job) error {
	if err := d.submit(j); err != nil {
		return err
	}
	select {
	case <-j.done:
		return nil
	case <-d.closing:
		return errClosed
	}
}

// read runs fn on the open log, concurrently with writes and other reads. It waits
// while the log is being opened again.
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
	return guard(func() error { return fn(d.log) })
}

// serve runs the jobs until closing.
func (d *disk) serve() {
	defer d.lock.Close()   //nolint:errcheck // a directory that was only read
	defer d.stable.close() //nolint:errcheck // every write was synced
	defer d.recordEnd()
	defer d.shut()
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

// recordEnd records how many entries the closed log has, so that an older copy of the
// log is detected.
func (d *disk) recordEnd() {
	err := d.cfg.Faults.Before(OpMeta)
	if err == nil {
		err = d.stable.flush()
	}
	if err != nil {
		d.cfg.Logger.Warn("failed to record the log length; a rollback of the log may go undetected", "error", err)
	}
}

// do repeats a job until it succeeds. It returns false if the disk was closed
// meanwhile.
func (d *disk) do(j *job) bool {
	wait := retryFirst
	for again := false; ; again = true {
		err := d.attempt(j, again)
		if err == nil {
			d.health.recordSuccess()
			j.then()
			close(j.done)
			return true
		}
		if errors.Is(err, types.ErrSealed) && !again {
			continue // a rotation failed after an append; opening the log completes it or returns the disk's error
		}
		if !d.health.recordFailure(j.op, err) {
			<-d.closing
			return false
		}
		select {
		case <-time.After(wait):
		case <-d.closing:
			return false
		}
		wait = min(2*wait, retryMost)
	}
}

// attempt tries a job once, under the stall timer. After an error the log is opened
// again, because raft-wal no longer knows the content of its file and refuses further
// appends.
func (d *disk) attempt(j *job, again bool) error {
	stop := d.health.watch(j.op)
	defer stop()
	return guard(func() error {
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
	d.shut()
	log, err := openWAL(d.cfg, d.stable)
	if err != nil {
		return err
	}
	if err := d.rewind(log); err != nil {
		return errors.Join(err, log.Close())
	}
	d.log, d.closed = log, false
	for range maxReaders {
		<-d.readers
	}
	return nil
}

// shut waits for all readers and closes the log. New readers wait until it is open
// again.
func (d *disk) shut() {
	if d.closed {
		return
	}
	for range maxReaders {
		d.readers <- struct{}{}
	}
	d.closed = true
	if err := guard(d.log.Close); err != nil {
		d.cfg.Logger.Warn("close of the log", "error", err)
	}
}

// guard turns a panic of raft-wal on damaged bytes, which would end the process, into
// an error.
func guard(fn func() error) (err error) {
	defer func() {
		if r := recover(); r != nil {
			err = fmt.Errorf("%w: library panic: %v", ErrCorrupt, r)
		}
	}()
	return fn()
}
