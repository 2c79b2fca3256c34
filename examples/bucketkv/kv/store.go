package kv

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"

	"github.com/tidwall/btree"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/routing"
)

// ErrLocked is returned when another server has a bucket's file open. This happens if the previous
// leader has not closed the file yet.
var ErrLocked = errors.New("bucket file is locked by another server")

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

const (
	recordHeader = 16
	maxRow       = 16 << 20
)

// row is a stored value, together with the ID and leader epoch of the server that wrote it.
type row struct {
	value  []byte
	server catalog.ServerID
	epoch  catalog.LeaderEpoch
}

// bucketFile stores one bucket as an append-only file, with a copy of its rows in memory. The file
// is locked while it is open, so only one server can write to it at a time. The operating system
// releases the lock if the process dies.
//
//	record: length of key and value u32 | CRC-32C of the rest u32 |
//	        server u32 | leader epoch u32 | key length uvarint | key | value
type bucketFile struct {
	// epoch is the leader epoch in which the file was opened. It is set once, before the first put.
	epoch catalog.LeaderEpoch

	mu   sync.RWMutex
	f    *os.File
	size int64 // size of the complete records
	// The starts field maps each log offset to the file position of its record.
	starts []int64
	// The copied field is the log end offset of the bucket's last known snapshot.
	copied catalog.LogOffset
	rows   btree.Map[string, row]
	err    error // if set, the file serves no more requests
}

// bucketPath returns dir/TABLE/PARTITION/BUCKET.log. For an unpartitioned table, PARTITION is
// "all".
func bucketPath(dir string, b routing.TableBucket) string {
	return filepath.Join(objectPath(dir, b.Table, b.Partition), fmt.Sprintf("%d.log", b.Bucket))
}

func objectPath(dir string, t catalog.TableID, p catalog.PartitionID) string {
	name := "all"
	if p != routing.NoPartition {
		name = fmt.Sprint(p)
	}
	return filepath.Join(tablePath(dir, t), name)
}

// openBucket locks and loads a bucket file. It truncates an incomplete final record, which was left
// by a crash and never acknowledged. It returns ErrLocked if another server has the file open.
func openBucket(path string) (*bucketFile, error) {
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return nil, err
	}

	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o644)
	if err != nil {
		return nil, err
	}

	b := &bucketFile{f: f}
	if err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); err != nil {
		return nil, errors.Join(ErrLocked, f.Close())
	}
	if err := b.load(); err != nil {
		return nil, errors.Join(fmt.Errorf("read %s: %w", path, err), f.Close())
	}
	return b, nil
}

func (b *bucketFile) load() error {
	raw, err := io.ReadAll(b.f)
	if err != nil {
		return err
	}

	for rest := raw; ; {
		n, key, r := decodeRecord(rest)
		if n == 0 {
			break
		}
		b.rows.Set(key, r)
		b.starts = append(b.starts, b.size)
		b.size += int64(n)
		rest = rest[n:]
	}

	if b.size < int64(len(raw)) {
		if err := b.f.Truncate(b.size); err != nil {
			return err
		}
	}
	return b.f.Sync() // the rows that were read must survive another crash
}

func appendRecord(out []byte, key, value []byte, server catalog.ServerID, epoch catalog.LeaderEpoch) []byte {
	at := len(out)
	out = append(out, make([]byte, recordHeader)...)
	out = binary.AppendUvarint(out, uint64(len(key)))
	out = append(append(out, key...), value...)
	h := out[at:]
	binary.LittleEndian.PutUint32(h, uint32(len(h)-recordHeader))
	binary.LittleEndian.PutUint32(h[8:], uint32(server))
	binary.LittleEndian.PutUint32(h[12:], uint32(epoch))
	binary.LittleEndian.PutUint32(h[4:], crc32.Checksum(h[8:], castagnoli))
	return out
}

// decodeRecord decodes the first record in b and returns its length, or 0 if the record is
// incomplete or corrupt.
func decodeRecord(b []byte) (int, string, row) {
	if len(b) < recordHeader {
		return 0, "", row{}
	}

	body := int64(binary.LittleEndian.Uint32(b))
	if body > int64(len(b)-recordHeader) {
		return 0, "", row{}
	}

	n := recordHeader + int(body)
	if crc32.Checksum(b[8:n], castagnoli) != binary.LittleEndian.Uint32(b[4:]) {
		return 0, "", row{}
	}

	k, width := binary.Uvarint(b[recordHeader:n])
	if width <= 0 || k > uint64(n-recordHeader-width) {
		return 0, "", row{}
	}

	at := recordHeader + width
	return n, string(b[at : at+int(k)]), row{
		value: b[at+int(k) : n : n], server: catalog.ServerID(binary.LittleEndian.Uint32(b[8:])),
		epoch: catalog.LeaderEpoch(binary.LittleEndian.Uint32(b[12:])),
	}
}

// put stores rows with one write and one fsync. After a failure, the file rejects all requests,
// because its content on disk is unknown until it is reopened.
func (b *bucketFile) put(keys, values [][]byte, server catalog.ServerID, epoch catalog.LeaderEpoch) error {
	var out []byte
	starts := make([]int64, len(keys))
	for i := range keys {
		starts[i] = int64(len(out))
		out = appendRecord(out, keys[i], values[i], server, epoch)
	}

	b.mu.Lock()
	defer b.mu.Unlock()

	if b.err != nil {
		return b.err
	}

	_, err := b.f.WriteAt(out, b.size)
	if err == nil {
		err = b.f.Sync()
	}
	if err != nil {
		b.err = fmt.Errorf("%w: %w", catalog.ErrStorage, err)
		return b.err
	}

	for i := range keys {
		b.starts = append(b.starts, b.size+starts[i])
		b.rows.Set(string(keys[i]), row{value: values[i], server: server, epoch: epoch})
	}

	b.size += int64(len(out))
	return nil
}

func (b *bucketFile) get(key []byte) (row, bool, error) {
	b.mu.RLock()
	defer b.mu.RUnlock()
	r, ok := b.rows.Get(string(key))
	return r, ok, b.err
}

// scan calls f for each row whose key has the given prefix and sorts after the given key, until f
// returns false.
func (b *bucketFile) scan(prefix, after string, f func(key string, r row) bool) error {
	b.mu.RLock()
	defer b.mu.RUnlock()
	if b.err != nil {
		return b.err
	}
	b.rows.Ascend(max(prefix, after), func(k string, r row) bool {
		return strings.HasPrefix(k, prefix) && (after != "" && k == after || f(k, r))
	})
	return nil
}

var errClosed = &catalog.Error{Code: catalog.ErrNotLeaderOrFollower, Message: "this server no longer leads the bucket"}

// close waits for a running put, closes the file and releases its lock.
func (b *bucketFile) close() error {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.err = errClosed
	return b.f.Close()
}

func (b *bucketFile) broken() bool {
	b.mu.RLock()
	defer b.mu.RUnlock()
	return b.err != nil
}
