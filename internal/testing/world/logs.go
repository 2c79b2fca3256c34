package world

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"sync/atomic"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/tablet"
)

// marksDir is the subdirectory of tablet.Config.Dir that has a mark for each log. The marks are files, so that they
// are copied, replaced and deleted along with the logs.
const marksDir = "tablet.db.synced"

// mark is the durable end of a log. The records after it only exist in the page cache of one boot.
type mark struct {
	boot   string
	synced catalog.LogOffset
}

// markFormat has a fixed length, so that one write replaces a mark.
const markFormat = "%s %20d\n"

// cachedLog is a log of any tablet.LogStore, as a machine with a page cache stores it.
type cachedLog struct {
	tablet.Log
	process  *Process
	markFile *os.File
	// end is the last result of End, which the server calls after each append. Sync cannot call End itself, because
	// that must not overlap with a read.
	end atomic.Int64
}

// trimmableLog is a cachedLog of a tablet.Trimmer.
type trimmableLog struct {
	*cachedLog
	tablet.Trimmer
}

// wrapLog implements logseam.Wrapper. It first removes the records that an earlier boot has not synced.
func (p *Process) wrapLog(dir string, b routing.TableBucket, log tablet.Log) (tablet.Log, error) {
	markFile, err := openMarkFile(dir, b)
	if err != nil {
		return nil, err
	}

	l := &cachedLog{Log: log, process: p, markFile: markFile}
	if err := l.recover(); err != nil {
		return nil, errors.Join(fmt.Errorf("drop the unsynced records: %w", err), markFile.Close())
	}

	if trimmer, ok := log.(tablet.Trimmer); ok {
		return trimmableLog{cachedLog: l, Trimmer: trimmer}, nil
	}
	return l, nil
}

func openMarkFile(dir string, b routing.TableBucket) (*os.File, error) {
	if err := os.MkdirAll(filepath.Join(dir, marksDir), 0o700); err != nil {
		return nil, err
	}
	name := fmt.Sprintf("%d_%d_%d", b.Table, b.Partition, b.Bucket)
	return os.OpenFile(filepath.Join(dir, marksDir, name), os.O_CREATE|os.O_RDWR, 0o600)
}

func (l *cachedLog) recover() error {
	last, err := l.readMark()
	if errors.Is(err, io.EOF) { // the log was written elsewhere, or is new
		return l.writeMark(l.End())
	}
	if err != nil {
		return err
	}

	synced := min(last.synced, l.End()) // the log may have been truncated or deleted
	if trimmer, ok := l.Log.(tablet.Trimmer); ok {
		synced = max(synced, trimmer.Start())
	}

	isCacheLost := last.boot != l.process.boot
	if isCacheLost && synced < l.End() {
		return l.dropFrom(synced)
	}
	return l.writeMark(synced)
}

// dropFrom durably removes the end of the log.
func (l *cachedLog) dropFrom(offset catalog.LogOffset) error {
	// If the store has derived its state from these records, it cannot lose them. A crash may keep them.
	err := l.Log.Truncate(offset)
	if err != nil && !errors.Is(err, tablet.ErrStateAhead) {
		return err
	}

	if err := l.Log.Sync(); err != nil {
		return err
	}
	return l.writeMark(l.End())
}

// readMark returns io.EOF if there is no mark.
func (l *cachedLog) readMark() (m mark, err error) {
	_, err = fmt.Fscan(bufio.NewReader(l.markFile), &m.boot, &m.synced)
	return m, err
}

func (l *cachedLog) writeMark(synced catalog.LogOffset) error {
	_, err := l.markFile.WriteAt(fmt.Appendf(nil, markFormat, l.process.boot, synced), 0)
	return err
}

func (l *cachedLog) Close() error {
	err := l.Log.Close()
	return errors.Join(err, l.markFile.Close())
}

func (l *cachedLog) End() catalog.LogOffset {
	end := l.Log.End()
	l.end.Store(int64(end))
	return end
}

func (l *cachedLog) Truncate(end catalog.LogOffset) error {
	if err := l.Log.Truncate(end); err != nil {
		return err
	}
	l.end.Store(int64(end))
	return nil
}

// Sync takes the sync time of the machine's disk. The records are durable when half of it has passed.
func (l *cachedLog) Sync() error {
	disk := &l.process.machine.Disk
	end := catalog.LogOffset(l.end.Load())
	if err := disk.AwaitHalfSync(l.process.crashed); err != nil {
		return err
	}

	if err := l.Log.Sync(); err != nil {
		return err
	}
	if err := l.writeMark(end); err != nil {
		return err
	}
	return disk.AwaitHalfSync(l.process.crashed)
}

// Reset is durable without a sync.
func (l trimmableLog) Reset(ctx context.Context, addr string, start catalog.LogOffset) error {
	if err := l.Trimmer.Reset(ctx, addr, start); err != nil {
		return err
	}
	return l.writeMark(l.End())
}
