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

const maxRow = 16 << 20

// The positions of the fields in a record's header, and its size. See bucketFile.
const (
	checksumOffset = 4
	serverOffset   = 8
	epochOffset    = 12
	recordHeader   = 16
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

	// putting is held for reading from a put's last check until its rows are stored, so that Seal can wait for it.
	putting sync.RWMutex

	mu   sync.RWMutex
	file *os.File
	size int64 // size of the complete records
	// positions maps each log offset to the file position of its record.
	positions []int64
	// epochs maps each log offset to the leader epoch of its record. They never decrease.
	epochs []catalog.LeaderEpoch
	// snapshotEnd is the log end offset of the bucket's last known snapshot.
	snapshotEnd catalog.LogOffset
	rows        btree.Map[string, row]
	err         error // if set, the file serves no more requests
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

	b := &bucketFile{file: f}
	if err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); err != nil {
		return nil, errors.Join(ErrLocked, f.Close())
	}
	if err := b.load(); err != nil {
		return nil, errors.Join(fmt.Errorf("read %s: %w", path, err), f.Close())
	}
	return b, nil
}

func (b *bucketFile) load() error {
	raw, err := io.ReadAll(b.file)
	if err != nil {
		return err
	}

	for rest := raw; ; {
		n, key, r := decodeRecord(rest)
		if n == 0 {
			break
		}
		b.rows.Set(key, r)
		b.positions = append(b.positions, b.size)
		b.epochs = append(b.epochs, r.epoch)
		b.size += int64(n)
		rest = rest[n:]
	}

	if b.size < int64(len(raw)) {
		if err := b.file.Truncate(b.size); err != nil {
			return err
		}
	}
	return b.file.Sync() // the rows that were read must survive another crash
}

func appendRecord(out []byte, key, value []byte, server catalog.ServerID, epoch catalog.LeaderEpoch) []byte {
	start := len(out)
	out = append(out, make([]byte, recordHeader)...)
	out = binary.AppendUvarint(out, uint64(len(key)))
	out = append(out, key...)
	out = append(out, value...)

	record := out[start:]
	binary.LittleEndian.PutUint32(record, uint32(len(record)-recordHeader))
	binary.LittleEndian.PutUint32(record[serverOffset:], uint32(server))
	binary.LittleEndian.PutUint32(record[epochOffset:], uint32(epoch))
	binary.LittleEndian.PutUint32(record[checksumOffset:], crc32.Checksum(record[serverOffset:], castagnoli))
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

	end := recordHeader + int(body)
	if crc32.Checksum(b[serverOffset:end], castagnoli) != binary.LittleEndian.Uint32(b[checksumOffset:]) {
		return 0, "", row{}
	}

	keyLength, width := binary.Uvarint(b[recordHeader:end])
	keyStart := recordHeader + width
	if width <= 0 || keyLength > uint64(end-keyStart) {
		return 0, "", row{}
	}

	valueStart := keyStart + int(keyLength)
	return end, string(b[keyStart:valueStart]), row{
		value:  b[valueStart:end:end],
		server: catalog.ServerID(binary.LittleEndian.Uint32(b[serverOffset:])),
		epoch:  catalog.LeaderEpoch(binary.LittleEndian.Uint32(b[epochOffset:])),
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

	if err := b.writeDurably(out); err != nil {
		b.err = fmt.Errorf("%w: %w", catalog.ErrStorage, err)
		return b.err
	}

	for i := range keys {
		b.positions = append(b.positions, b.size+starts[i])
		b.epochs = append(b.epochs, epoch)
		b.rows.Set(string(keys[i]), row{value: values[i], server: server, epoch: epoch})
	}

	b.size += int64(len(out))
	return nil
}

// writeDurably writes records after the last complete one, and syncs them. The caller holds b.mu.
func (b *bucketFile) writeDurably(records []byte) error {
	if _, err := b.file.WriteAt(records, b.size); err != nil {
		return err
	}
	return b.file.Sync()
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
		if !strings.HasPrefix(k, prefix) {
			return false
		}
		if after != "" && k == after {
			return true // Ascend includes the key at which it starts
		}
		return f(k, r)
	})
	return nil
}

var errClosed = &catalog.Error{Code: catalog.ErrNotLeaderOrFollower, Message: "this server no longer leads the bucket"}

// close waits for a running put, closes the file and releases its lock.
func (b *bucketFile) close() error {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.err = errClosed
	return b.file.Close()
}

func (b *bucketFile) isBroken() bool {
	b.mu.RLock()
	defer b.mu.RUnlock()
	return b.err != nil
}
