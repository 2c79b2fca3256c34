package replica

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
	dir   string
	peers Client
}

func (s *store) path(table catalog.TableID, bucket string) string {
	return filepath.Join(s.dir, fmt.Sprintf("%d-%s.journal", table, bucket))
}

// Open implements replog.Store. The table must be unpartitioned.
func (s *store) Open(b routing.TableBucket) (replog.Log, error) {
	f, err := os.OpenFile(s.path(b.Table, fmt.Sprint(b.Bucket)), os.O_CREATE|os.O_RDWR|os.O_APPEND, 0o644)
	if err != nil {
		return nil, err
	}
	j := &journal{file: f}
	if err := j.load(); err != nil {
		return nil, errors.Join(fmt.Errorf("load %s: %w", f.Name(), err), f.Close())
	}
	return j, nil
}

// Delete implements replog.Store.
func (s *store) Delete(_ context.Context, d tablet.Deletion) error {
	bucket := "*"
	if d.Moved() {
		bucket = fmt.Sprint(d.Bucket.V)
	}
	files, err := filepath.Glob(s.path(d.Table, bucket))
	for _, file := range files {
		err = errors.Join(err, os.Remove(file))
	}
	return err
}

// Fetch implements replog.Store.
func (s *store) Fetch(ctx context.Context, addr string, request []byte) ([]byte, error) {
	time.Sleep(rand.N(maxLatency))
	defer time.Sleep(rand.N(maxLatency))
	return s.peers.post(ctx, addr+"/fetch", "", request)
}

// journal implements replog.Log. Its file has one line for each operation:
//
//	append EPOCH DATA
//	truncate END
//	sync
//
// The file is never really synced. A killed process keeps all lines, as the page cache would, and
// DropUnsynced removes those after the last sync.
type journal struct {
	file    *os.File
	records []replog.Record
}

const syncLine = "sync\n"

func (j *journal) load() error {
	text, err := io.ReadAll(j.file)
	if err != nil {
		return err
	}
	text = trimPartialLine(text)
	if err := j.file.Truncate(int64(len(text))); err != nil {
		return err
	}
	return j.apply(string(text))
}

func (j *journal) apply(lines string) error {
	for line := range strings.Lines(lines) {
		if line == syncLine {
			continue
		}

		op, rest, _ := strings.Cut(strings.TrimSuffix(line, "\n"), " ")
		number, data, _ := strings.Cut(rest, " ")
		switch n, err := strconv.Atoi(number); {
		case err == nil && op == "append":
			j.records = append(j.records, replog.Record{Epoch: catalog.LeaderEpoch(n), Data: []byte(data)})
		case err == nil && op == "truncate" && n <= len(j.records):
			j.records = j.records[:n]
		default:
			return fmt.Errorf("invalid operation %q on %d records", line, len(j.records))
		}
	}
	return nil
}

func (j *journal) write(lines string) error {
	if _, err := j.file.WriteString(lines); err != nil {
		return err
	}
	return j.apply(lines)
}

func (j *journal) End() catalog.LogOffset { return catalog.LogOffset(len(j.records)) }

// Read returns a random number of records, so that followers catch up in several steps.
func (j *journal) Read(from catalog.LogOffset, maxBytes int) ([]replog.Record, error) {
	if from < 0 || from >= j.End() {
		return nil, fmt.Errorf("read offset %d of %s: the log ends at %d", from, j.file.Name(), j.End())
	}
	rest := j.records[from:]
	limit := min(1+rand.N(len(rest)+16), len(rest))

	n := 1 // the first record is returned even if it exceeds maxBytes
	size := len(rest[0].Data)
	for ; n < limit; n++ {
		size += len(rest[n].Data)
		if size > maxBytes {
			break
		}
	}
	return slices.Clone(rest[:n]), nil
}

func (j *journal) Append(records []replog.Record) error {
	var lines []byte
	for _, r := range records {
		lines = fmt.Appendf(lines, "append %d %s\n", r.Epoch, r.Data)
	}
	return j.write(string(lines))
}

func (j *journal) Truncate(end catalog.LogOffset) error {
	return j.write(fmt.Sprintf("truncate %d\n", end))
}

func (j *journal) Sync() error {
	time.Sleep(rand.N(maxLatency))
	return j.write(syncLine)
}

func (j *journal) Close() error { return j.file.Close() }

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
