package tabletserver

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/tablet"
	"github.com/stavedb/stave/tablet/replog"
)

// maxLatency limits the random duration of a sync, and the random delay of a fetch request and of
// its response. Without them, replication takes no virtual time, and no fault can interrupt it.
const maxLatency = 20 * time.Millisecond

// store implements replog.Store with one journal per bucket.
type store struct {
	dir    string
	peers  Client
	faults *injector

	mu       sync.Mutex
	journals map[routing.TableBucket]*journal // those that are open
}

// MisuseMessage appears in a server's log if package tablet has broken its contract with the store. The repair of the
// replica would otherwise hide the bug.
const MisuseMessage = "invalid use of a log"

func (s *store) path(table catalog.TableID, bucket string) string {
	return filepath.Join(s.dir, fmt.Sprintf("%d-%s.journal", table, bucket))
}

// Open implements replog.Store. The table must be unpartitioned.
func (s *store) Open(b routing.TableBucket) (replog.Log, error) {
	if err := s.faults.accessDisk(); err != nil {
		return nil, err
	}

	j := &journal{store: s, bucket: b}
	if err := j.open(s.path(b.Table, fmt.Sprint(b.Bucket))); err != nil {
		return nil, err
	}
	if j.isPartlyDeleted {
		s.faults.log.Error(MisuseMessage, "bucket", b.String(), "reason", "it was opened although it is partly deleted")
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	s.journals[b] = j
	return j, nil
}

// Delete implements replog.Store.
func (s *store) Delete(ctx context.Context, d tablet.Deletion) error {
	bucket := "*"
	if d.Moved() {
		bucket = fmt.Sprint(d.Bucket.V)
	}
	files, err := filepath.Glob(s.path(d.Table, bucket))
	for _, file := range files {
		err = errors.Join(err, s.deleteJournal(ctx, file))
	}
	return err
}

// deleteJournal removes the older half of the rows first, like a store that has several files per log.
func (s *store) deleteJournal(ctx context.Context, path string) error {
	j := &journal{store: s}
	if err := j.open(path); err != nil {
		return err
	}
	defer func() { _ = j.file.Close() }()

	if err := j.write(fmt.Sprintf("delete %d\n", j.End()/2) + syncLine); err != nil {
		return err
	}

	time.Sleep(rand.N(maxLatency))
	if err := s.faults.block(ctx, StalledDeletion); err != nil {
		return err
	}
	return os.Remove(path)
}

// Fetch implements replog.Store.
func (s *store) Fetch(ctx context.Context, addr string, request []byte) ([]byte, error) {
	time.Sleep(rand.N(maxLatency))
	defer time.Sleep(rand.N(maxLatency))
	return s.peers.post(ctx, addr+"/fetch", "", request)
}

// journal implements replog.Log and tablet.Trimmer. Its file has one line for each operation:
//
//	append EPOCH DATA
//	truncate END
//	trim START
//	delete START
//	corrupt OFFSET
//	sync
//
// The file is never really synced. A killed process keeps all lines, as the page cache would, and
// DropUnsynced removes those after the last sync.
type journal struct {
	store  *store
	bucket routing.TableBucket
	file   *os.File

	// mu is held to change the contents, and by store.state. Package tablet orders all other reads.
	mu sync.Mutex
	contents
}

// contents is the result of a journal's operations.
type contents struct {
	records         []replog.Record // those before start are not in the log, but in the derived state
	start           int
	corrupt         []int // the offsets of unreadable records
	isPartlyDeleted bool
}

const syncLine = "sync\n"

// open replaces the contents with those of a file.
func (j *journal) open(path string) error {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR|os.O_APPEND, 0o644)
	if err != nil {
		return err
	}

	j.file = f
	if err := j.load(); err != nil {
		return errors.Join(fmt.Errorf("load %s: %w", path, err), f.Close())
	}
	return nil
}

func (j *journal) load() error {
	text, err := io.ReadAll(j.file)
	if err != nil {
		return err
	}
	text = trimPartialLine(text)
	if err := j.file.Truncate(int64(len(text))); err != nil {
		return err
	}

	j.mu.Lock()
	defer j.mu.Unlock()
	j.contents = contents{}
	return j.apply(string(text))
}

func (c *contents) apply(lines string) error {
	for line := range strings.Lines(lines) {
		if line == syncLine {
			continue
		}

		op, rest, _ := strings.Cut(strings.TrimSuffix(line, "\n"), " ")
		number, data, _ := strings.Cut(rest, " ")
		n, err := strconv.Atoi(number)
		if err != nil {
			return fmt.Errorf("invalid operation %q: %w", line, err)
		}

		isInLog := n >= c.start && n <= len(c.records)
		switch {
		case op == "append":
			c.records = append(c.records, replog.Record{Epoch: catalog.LeaderEpoch(n), Data: []byte(data)})
		case op == "truncate" && isInLog:
			c.records = c.records[:n]
			c.corrupt = slices.DeleteFunc(c.corrupt, func(offset int) bool { return offset >= n })
		case op == "trim" && isInLog:
			c.start = n
		case op == "corrupt":
			c.corrupt = append(c.corrupt, n)
		case op == "delete":
			clear(c.records[:n])
			c.start = max(c.start, n)
			c.isPartlyDeleted = true
		default:
			return fmt.Errorf("%s: %q on offsets %d to %d", MisuseMessage, line, c.start, len(c.records))
		}
	}
	return nil
}

func (j *journal) write(lines string) error {
	if err := j.store.faults.accessDisk(); err != nil {
		return err
	}
	if _, err := j.file.WriteString(lines); err != nil {
		return err
	}

	j.mu.Lock()
	defer j.mu.Unlock()
	return j.apply(lines)
}

func (j *journal) End() catalog.LogOffset { return catalog.LogOffset(len(j.records)) }

// Read returns a random number of records, so that followers catch up in several steps.
func (j *journal) Read(from catalog.LogOffset, maxBytes int) ([]replog.Record, error) {
	if from < j.Start() || from >= j.End() {
		return nil, fmt.Errorf("%s: read at %d on offsets %d to %d", MisuseMessage, from, j.Start(), j.End())
	}
	if err := j.checkReadable(int(from)); err != nil {
		return nil, err
	}

	rest := j.records[from:]
	limit := min(1+rand.N(len(rest)+16), len(rest))

	n := 1 // the first record is returned even if it exceeds maxBytes
	size := len(rest[0].Data)
	for ; n < limit; n++ {
		size += len(rest[n].Data)
		if size > maxBytes || slices.Contains(j.corrupt, int(from)+n) {
			break
		}
	}
	return slices.Clone(rest[:n]), nil
}

// checkReadable applies the faults to a read of one record.
func (j *journal) checkReadable(offset int) error {
	faults := j.store.faults
	if err := faults.accessDisk(); err != nil {
		return err
	}

	// Most reads are of the last record, so the others need a better chance.
	isCandidate := offset < len(j.records)-1 || rand.N(16) == 0
	if isCandidate && faults.chooseRecord() {
		faults.reportEffect(UnreadableRecord)
		if err := j.write(fmt.Sprintf("corrupt %d\n", offset)); err != nil {
			return err
		}
	}

	if slices.Contains(j.corrupt, offset) && faults.isActive(recordChosen) {
		return fmt.Errorf("record %d is corrupt", offset)
	}
	return nil
}

func (j *journal) Append(records []replog.Record) error { return j.write(formatAppends(records)) }

func formatAppends(records []replog.Record) string {
	var lines []byte
	for _, r := range records {
		lines = fmt.Appendf(lines, "append %d %s\n", r.Epoch, r.Data)
	}
	return string(lines)
}

func (j *journal) Truncate(end catalog.LogOffset) error {
	return j.write(fmt.Sprintf("truncate %d\n", end))
}

func (j *journal) Sync() error {
	time.Sleep(rand.N(maxLatency))
	return j.write(syncLine)
}

func (j *journal) Close() error {
	j.store.mu.Lock()
	delete(j.store.journals, j.bucket)
	j.store.mu.Unlock()
	return j.file.Close()
}

// DropUnsynced undoes the appends and truncations that a server has not synced, as a power loss
// would. The server must not be running. It reports whether anything was lost.
func DropUnsynced(dir string) (lost bool, err error) {
	files, err := filepath.Glob(filepath.Join(dir, "*.journal"))
	if err != nil {
		return false, err
	}

	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			return lost, err
		}

		synced := 0
		if i := strings.LastIndex("\n"+string(text), "\n"+syncLine); i >= 0 {
			synced = i + len(syncLine)
		}
		if synced < len(text) {
			lost = true
		}
		if err := os.Truncate(file, int64(synced)); err != nil {
			return lost, err
		}
	}
	return lost, nil
}
