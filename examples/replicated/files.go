package main

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"net/http"
	"os"
	"path/filepath"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/tablet"
	"github.com/stavedb/stave/tablet/replog"
)

// logNameFormat names a log file after its table, partition and bucket.
const logNameFormat = "%d_%d_%d.log"

// fileStore is a replog.Store that keeps one file per bucket in a directory.
type fileStore struct {
	dir string
}

// Fetch carries a follower's request to the leader at addr.
func (fileStore) Fetch(ctx context.Context, addr string, request []byte) ([]byte, error) {
	return call(ctx, http.MethodPost, addr, "/fetch", request)
}

// Delete removes the logs that a deletion covers.
func (s fileStore) Delete(_ context.Context, deletion tablet.Deletion) error {
	entries, err := os.ReadDir(s.dir)
	if err != nil {
		return err
	}

	for _, entry := range entries {
		bucket, isLog := parseLogName(entry.Name())
		if !isLog || !deletion.Covers(bucket) {
			continue
		}
		if err := os.Remove(filepath.Join(s.dir, entry.Name())); err != nil {
			return err
		}
	}
	return syncDir(s.dir)
}

func parseLogName(name string) (bucket routing.TableBucket, ok bool) {
	_, err := fmt.Sscanf(name, logNameFormat, &bucket.Table, &bucket.Partition, &bucket.Bucket)
	return bucket, err == nil
}

// Open loads or creates the log of a bucket.
func (s fileStore) Open(bucket routing.TableBucket) (replog.Log, error) {
	name := fmt.Sprintf(logNameFormat, bucket.Table, bucket.Partition, bucket.Bucket)
	file, err := os.OpenFile(filepath.Join(s.dir, name), os.O_RDWR|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return nil, err
	}

	// A new file survives a power failure only once its directory is synced.
	if err := syncDir(s.dir); err != nil {
		return nil, errors.Join(err, file.Close())
	}

	l := &fileLog{file: file}
	if err := l.load(); err != nil {
		return nil, errors.Join(err, file.Close())
	}
	return l, nil
}

func syncDir(path string) error {
	dir, err := os.Open(path)
	if err != nil {
		return err
	}

	err = dir.Sync()
	return errors.Join(err, dir.Close())
}

// fileLog is a replog.Log that also keeps its records in memory.
type fileLog struct {
	file    *os.File
	records []replog.Record
}

// load reads the records, and removes a last record that a crash left incomplete.
func (l *fileLog) load() error {
	data, err := io.ReadAll(l.file)
	if err != nil {
		return err
	}

	for {
		record, ok := decodeRecord(data)
		if !ok {
			return l.Truncate(l.End())
		}
		l.records = append(l.records, record)
		data = data[encodedSize(record):]
	}
}

func (l *fileLog) End() catalog.LogOffset { return catalog.LogOffset(len(l.records)) }

func (l *fileLog) Read(from catalog.LogOffset, maxBytes int) ([]replog.Record, error) {
	var records []replog.Record
	size := 0
	for offset := from; offset < l.End() && size < maxBytes; offset++ {
		records = append(records, l.records[offset])
		size += len(l.records[offset].Data)
	}
	return records, nil
}

func (l *fileLog) Append(records []replog.Record) error {
	var data []byte
	for _, record := range records {
		data = append(data, encodeRecord(record)...)
	}
	if _, err := l.file.Write(data); err != nil {
		return err
	}

	l.records = append(l.records, records...)
	return nil
}

func (l *fileLog) Truncate(end catalog.LogOffset) error {
	var size int64
	for _, record := range l.records[:end] {
		size += int64(encodedSize(record))
	}
	if err := l.file.Truncate(size); err != nil {
		return err
	}

	l.records = l.records[:end]
	return nil
}

func (l *fileLog) Sync() error { return l.file.Sync() }

func (l *fileLog) Close() error { return l.file.Close() }

// On disk, a record is three big-endian 32-bit numbers and the data. The checksum covers everything
// after it.
//
//	| checksum | data length | leader epoch | data ...
const (
	lengthOffset = 4
	epochOffset  = 8
	headerSize   = 12
)

func encodedSize(record replog.Record) int { return headerSize + len(record.Data) }

func encodeRecord(record replog.Record) []byte {
	data := make([]byte, encodedSize(record))
	binary.BigEndian.PutUint32(data[lengthOffset:], uint32(len(record.Data)))
	binary.BigEndian.PutUint32(data[epochOffset:], uint32(record.Epoch))
	copy(data[headerSize:], record.Data)

	binary.BigEndian.PutUint32(data, crc32.ChecksumIEEE(data[lengthOffset:]))
	return data
}

// decodeRecord returns the first record in data, or false if it is incomplete or corrupt.
func decodeRecord(data []byte) (replog.Record, bool) {
	if len(data) < headerSize {
		return replog.Record{}, false
	}

	checksum := binary.BigEndian.Uint32(data)
	length := binary.BigEndian.Uint32(data[lengthOffset:])
	epoch := binary.BigEndian.Uint32(data[epochOffset:])

	end := headerSize + int64(length)
	if end > int64(len(data)) || crc32.ChecksumIEEE(data[lengthOffset:end]) != checksum {
		return replog.Record{}, false
	}
	return replog.Record{Epoch: catalog.LeaderEpoch(epoch), Data: data[headerSize:end]}, true
}
