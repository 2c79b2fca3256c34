package tabletserver

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/tablet"
	"github.com/stavedb/stave/tablet/replog"
)

// ErrCorrupt is the error for a record that Log.Corrupt or UnreadableRecord has damaged.
var ErrCorrupt = errors.New("the record is corrupt")

// Log implements replog.Log and tablet.Trimmer. Its file is a journal with one line for each operation:
//
//	append EPOCH DATA
//	note EPOCH HEX
//	truncate END
//	trim START
//	delete START
//	corrupt OFFSET
//	apply END
//	resets COUNT
//	sync
//
// DATA must not contain a newline. The file is never really synced. A killed process keeps all lines, as the page
// cache would, and DropUnsynced removes those after the last sync.
type Log struct {
	store  *Store
	bucket routing.TableBucket
	file   *os.File

	mu       sync.Mutex
	contents Contents
}

// Contents is the result of a log's operations.
type Contents struct {
	// Records is indexed by offset. Those before Start are not in the log, but in the derived state.
	Records []replog.Record
	// Synced is the end of the records that survive a power loss.
	Start, Synced catalog.LogOffset
	// Corrupt has the offsets of the unreadable records.
	Corrupt       []catalog.LogOffset
	Syncs, Resets int

	applied         catalog.LogOffset // see Log.MarkApplied
	isPartlyDeleted bool
}

// End returns the offset of the next record.
func (c Contents) End() catalog.LogOffset { return catalog.LogOffset(len(c.Records)) }

const syncLine = "sync\n"

func (c *Contents) apply(lines string) error {
	for line := range strings.Lines(lines) {
		if line == syncLine {
			c.Synced = c.End()
			c.Syncs++
			continue
		}

		op, rest, _ := strings.Cut(strings.TrimSuffix(line, "\n"), " ")
		number, data, _ := strings.Cut(rest, " ")
		n, err := strconv.Atoi(number)
		if err != nil {
			return fmt.Errorf("invalid operation %q: %w", line, err)
		}

		offset := catalog.LogOffset(n)
		isInLog := offset >= c.Start && offset <= c.End()
		switch {
		case op == "append":
			c.Records = append(c.Records, replog.Record{Epoch: catalog.LeaderEpoch(n), Data: []byte(data)})
		case op == "note":
			note, err := hex.DecodeString(data)
			if err != nil {
				return fmt.Errorf("invalid operation %q: %w", line, err)
			}
			c.Records = append(c.Records, replog.Record{Epoch: catalog.LeaderEpoch(n), Note: note})
		case op == "truncate" && isInLog:
			c.Records = c.Records[:n]
			c.Synced = min(c.Synced, offset)
			c.Corrupt = slices.DeleteFunc(c.Corrupt, func(corrupt catalog.LogOffset) bool { return corrupt >= offset })
		case op == "trim" && isInLog:
			c.Start = offset
		case op == "corrupt":
			c.Corrupt = append(c.Corrupt, offset)
		case op == "apply":
			c.applied = offset
		case op == "resets":
			c.Resets = n
		case op == "delete":
			clear(c.Records[:n])
			c.Start = max(c.Start, offset)
			c.isPartlyDeleted = true
		default:
			return fmt.Errorf("%s: %q on offsets %d to %d", MisuseMessage, line, c.Start, c.End())
		}
	}
	return nil
}

// open replaces the contents with those of the file.
func (l *Log) open() error {
	path := l.store.path(l.bucket)
	f, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR|os.O_APPEND, 0o644)
	if err != nil {
		return err
	}

	l.file = f
	if err := l.load(); err != nil {
		return errors.Join(fmt.Errorf("load %s: %w", path, err), f.Close())
	}
	return nil
}

func (l *Log) load() error {
	text, err := io.ReadAll(l.file)
	if err != nil {
		return err
	}
	text = trimPartialLine(text)
	if err := l.file.Truncate(int64(len(text))); err != nil {
		return err
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	l.contents = Contents{}
	return l.contents.apply(string(text))
}

// current returns the contents. The caller must not modify their slices.
func (l *Log) current() Contents {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.contents
}

// perform writes the lines of an operation, unless a fault prevents it.
func (l *Log) perform(op Op, lines string) error {
	if err := l.store.before(context.Background(), op, l.bucket); err != nil {
		return err
	}
	return l.write(lines)
}

func (l *Log) write(lines string) error {
	if _, err := l.file.WriteString(lines); err != nil {
		return err
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	return l.contents.apply(lines)
}

// End implements replog.Log.
func (l *Log) End() catalog.LogOffset { return l.current().End() }

// Read implements replog.Log. It returns a random number of records, so that followers catch up in several steps.
func (l *Log) Read(from catalog.LogOffset, maxBytes int) ([]replog.Record, error) {
	if from < l.Start() || from >= l.End() {
		return nil, fmt.Errorf("%s: read at %d on offsets %d to %d", MisuseMessage, from, l.Start(), l.End())
	}
	if err := l.store.before(context.Background(), OpRead, l.bucket); err != nil {
		return nil, err
	}
	if err := l.checkReadable(from); err != nil {
		return nil, err
	}

	c := l.current()
	rest := c.Records[from:]
	limit := min(1+rand.N(len(rest)+16), len(rest))

	n := 1 // the first record is returned even if it exceeds maxBytes
	size := len(rest[0].Data)
	for ; n < limit; n++ {
		size += len(rest[n].Data)
		if size > maxBytes || slices.Contains(c.Corrupt, from+catalog.LogOffset(n)) {
			break
		}
	}
	return slices.Clone(rest[:n]), nil
}

// checkReadable returns an error for a corrupt record. UnreadableRecord may first corrupt it.
func (l *Log) checkReadable(offset catalog.LogOffset) error {
	faults := l.store.faults
	if faults != nil && faults.chooseRecord(offset == l.End()-1) {
		if err := l.Corrupt(offset); err != nil {
			return err
		}
	}

	if !slices.Contains(l.current().Corrupt, offset) {
		return nil
	}
	isCleared := faults != nil && !faults.isActive(recordChosen)
	if isCleared {
		return nil
	}
	return fmt.Errorf("offset %d: %w", offset, ErrCorrupt)
}

// Corrupt makes a record unreadable until it is removed.
func (l *Log) Corrupt(offset catalog.LogOffset) error {
	return l.write(fmt.Sprintf("corrupt %d\n", offset))
}

// MarkApplied makes the derived state include all records, so that only Reset can remove them.
func (l *Log) MarkApplied() error { return l.write(fmt.Sprintf("apply %d\n", l.End())) }

// Append implements replog.Log.
func (l *Log) Append(records []replog.Record) error {
	return l.perform(OpAppend, formatAppends(records))
}

func formatAppends(records []replog.Record) string {
	var lines []byte
	for _, r := range records {
		if len(r.Note) > 0 {
			lines = fmt.Appendf(lines, "note %d %x\n", r.Epoch, r.Note)
		} else {
			lines = fmt.Appendf(lines, "append %d %s\n", r.Epoch, r.Data)
		}
	}
	return string(lines)
}

// Truncate implements replog.Log.
func (l *Log) Truncate(end catalog.LogOffset) error {
	if end < l.current().applied {
		return tablet.ErrStateAhead
	}
	return l.perform(OpTruncate, fmt.Sprintf("truncate %d\n", end))
}

// Sync implements replog.Log.
func (l *Log) Sync() error { return l.perform(OpSync, syncLine) }

// Close implements replog.Log.
func (l *Log) Close() error {
	l.store.mu.Lock()
	delete(l.store.logs, l.bucket)
	l.store.mu.Unlock()
	return l.file.Close()
}
