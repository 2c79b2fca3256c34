package main

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"runtime/debug"
	"time"

	bolt "go.etcd.io/bbolt"

	"github.com/stavedb/stave/catalog"
)

// A bucket's file is a bbolt database with three tables. bbolt has transactions, but no checksums for its data, so
// each value starts with one that also covers its key.
var (
	logTable  = []byte("log")  // offset -> leader epoch and data or note of a record
	rowsTable = []byte("rows") // key -> value, as of header.Saved
	metaTable = []byte("meta") // headerKey -> header
	headerKey = []byte("header")
)

// header describes the contents of a file.
type header struct {
	// The log table has the records from Start to End, and the rows table reflects those before Saved.
	Start, End, Saved catalog.LogOffset
	Rows              int64
}

var errDamaged = errors.New("the file is damaged")

// file is a bucket's database. It is safe for concurrent use.
type file struct{ db *bolt.DB }

// transaction reads and writes checksummed entries.
type transaction struct{ tx *bolt.Tx }

// openFile opens or creates a file.
func openFile(path string) (f file, err error) {
	defer catchDamage(&err, debug.SetPanicOnFault(true))
	f.db, err = bolt.Open(path, 0o600, &bolt.Options{Timeout: time.Millisecond})
	return f, err
}

func (f file) view(do func(transaction) error) (err error) {
	defer catchDamage(&err, debug.SetPanicOnFault(true))
	return f.db.View(func(tx *bolt.Tx) error { return do(transaction{tx}) })
}

// update runs a transaction that can change the header, and syncs it.
func (f file) update(do func(transaction, *header) error) (h header, err error) {
	defer catchDamage(&err, debug.SetPanicOnFault(true))
	err = f.db.Update(func(tx *bolt.Tx) error {
		t := transaction{tx}
		if err := t.initialize(); err != nil {
			return err
		}
		if h, err = t.header(); err != nil {
			return err
		}
		if err := do(t, &h); err != nil {
			return err
		}
		return t.putHeader(h)
	})
	return h, err
}

// catchDamage turns bbolt's reaction to a damaged page, a panic or a memory fault, into an error. It would otherwise
// stop the whole process at every start.
func catchDamage(err *error, panickedOnFault bool) {
	debug.SetPanicOnFault(panickedOnFault)
	if cause := recover(); cause != nil {
		*err = fmt.Errorf("%w: %v", errDamaged, cause)
	}
}

// initialize creates the tables of a new file.
func (t transaction) initialize() error {
	if name, _ := t.tx.Cursor().First(); name != nil {
		return nil
	}
	for _, name := range [][]byte{logTable, rowsTable, metaTable} {
		if _, err := t.tx.CreateBucket(name); err != nil {
			return err
		}
	}
	return t.putHeader(header{})
}

func (t transaction) header() (h header, err error) {
	data, err := unseal(headerKey, t.tx.Bucket(metaTable).Get(headerKey))
	if err != nil {
		return header{}, err
	}
	_, err = binary.Decode(data, binary.BigEndian, &h)
	return h, err
}

func (t transaction) putHeader(h header) error {
	data, err := binary.Append(nil, binary.BigEndian, h)
	if err != nil {
		return err
	}
	return t.put(metaTable, headerKey, data)
}

func checksum(key, value []byte) uint32 {
	return crc32.Update(crc32.ChecksumIEEE(key), crc32.IEEETable, value)
}

func (t transaction) put(table, key, value []byte) error {
	sealed := binary.BigEndian.AppendUint32(nil, checksum(key, value))
	return t.tx.Bucket(table).Put(key, append(sealed, value...))
}

// unseal verifies an entry, and returns a copy of its value that outlives the transaction.
func unseal(key, sealed []byte) ([]byte, error) {
	if len(sealed) < crc32.Size || binary.BigEndian.Uint32(sealed) != checksum(key, sealed[crc32.Size:]) {
		return nil, fmt.Errorf("%w: the entry with the key %.64q is missing or has a wrong checksum", errDamaged, key)
	}
	return bytes.Clone(sealed[crc32.Size:]), nil
}

// get looks up a key. If it is missing, get verifies its neighbors, one of which may be the key with a flipped bit.
func (t transaction) get(table, key []byte) (value []byte, found bool, err error) {
	cursor := t.tx.Bucket(table).Cursor()
	next, sealed := cursor.Seek(key)
	if next != nil {
		value, err = unseal(next, sealed)
		if err != nil || bytes.Equal(next, key) {
			return value, err == nil, err
		}
	}

	if previous, sealed := cursor.Prev(); previous != nil {
		_, err = unseal(previous, sealed)
	}
	return nil, false, err
}

// verify checks that a table has the expected number of entries, and that each is intact and can be found. It returns
// the size of their keys and values.
func (t transaction) verify(table []byte, want int64) (size int64, err error) {
	var count int64
	err = t.tx.Bucket(table).ForEach(func(key, _ []byte) error {
		count++
		if count > want {
			return fmt.Errorf("%w: table %s has more than %d entries", errDamaged, table, want)
		}
		value, err := unseal(key, t.tx.Bucket(table).Get(key))
		size += int64(len(key) + len(value))
		return err
	})
	if err == nil && count < want {
		return 0, fmt.Errorf("%w: table %s has %d entries, want %d", errDamaged, table, count, want)
	}
	return size, err
}
