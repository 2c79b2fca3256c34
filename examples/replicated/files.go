package main

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"os"
	"path/filepath"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/tablet"
)

// files is a tablet.LogStore that keeps one file per bucket in a directory.
type files string

func (files) Fetch(ctx context.Context, addr string, request []byte) ([]byte, error) {
	return call(ctx, "POST", addr+"/fetch", request)
}

func (dir files) Delete(_ context.Context, d tablet.Deletion) (err error) {
	entries, err := os.ReadDir(string(dir))
	for _, e := range entries {
		var b routing.TableBucket
		if n, _ := fmt.Sscanf(e.Name(), "%d_%d_%d.log", &b.Table, &b.Partition, &b.Bucket); n == 3 && d.Covers(b) {
			err = errors.Join(err, os.Remove(filepath.Join(string(dir), e.Name())))
		}
	}
	return err
}

// Open loads a log, and removes an incomplete last record.
func (dir files) Open(b routing.TableBucket) (tablet.Log, error) {
	path := filepath.Join(string(dir), fmt.Sprintf("%d_%d_%d.log", b.Table, b.Partition, b.Bucket))
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE|os.O_APPEND, 0o600)
	parent, parentErr := os.Open(string(dir))
	data, readErr := io.ReadAll(f)
	l := &file{File: f}
	for len(data) >= 12 && uint32(len(data)-12) >= binary.BigEndian.Uint32(data[4:]) {
		end := 12 + int(binary.BigEndian.Uint32(data[4:]))
		if crc32.ChecksumIEEE(data[4:end]) != binary.BigEndian.Uint32(data) {
			break
		}
		epoch := catalog.LeaderEpoch(binary.BigEndian.Uint32(data[8:]))
		l.records = append(l.records, tablet.Record{Epoch: epoch, Data: data[12:end]})
		data = data[end:]
	}

	if err = errors.Join(err, parentErr, readErr, parent.Sync(), parent.Close()); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return l, l.Truncate(l.End())
}

// file is a tablet.Log that also keeps its records in memory. On disk, each record is a checksum,
// the length of the data and the epoch, as 32-bit numbers, followed by the data.
type file struct {
	*os.File // provides Sync and Close
	records  []tablet.Record
}

func (l *file) End() catalog.LogOffset { return catalog.LogOffset(len(l.records)) }

func (l *file) Read(from catalog.LogOffset, maxBytes int) (out []tablet.Record, err error) {
	for ; from < l.End() && maxBytes > 0; from++ {
		out = append(out, l.records[from])
		maxBytes = maxBytes - len(l.records[from].Data)
	}
	return out, nil
}

func (l *file) Append(records []tablet.Record) error {
	var out []byte
	for _, r := range records {
		body := binary.BigEndian.AppendUint32(nil, uint32(len(r.Data)))
		body = append(binary.BigEndian.AppendUint32(body, uint32(r.Epoch)), r.Data...)
		out = append(binary.BigEndian.AppendUint32(out, crc32.ChecksumIEEE(body)), body...)
	}
	l.records = append(l.records, records...)
	_, err := l.Write(out)
	return err
}

func (l *file) Truncate(end catalog.LogOffset) error {
	size := int64(0)
	for _, r := range l.records[:end] {
		size += int64(12 + len(r.Data))
	}
	l.records = l.records[:end]
	return l.File.Truncate(size)
}
