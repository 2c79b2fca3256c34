package embedded

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/tablet"
	"github.com/stavedb/stave/tablet/replog"
)

// storeBug is a mistake that a fileStore makes on purpose.
type storeBug uint8

const (
	noBug storeBug = iota
	ignoresChecksums
	stopsAtDamage
	keepsTornRecord
	deletesByPrefix
	forgetsTruncation
	syncsOnClose
)

// fileStore keeps each log in memory and in a file with one line for each record.
type fileStore struct {
	dir       string
	transport http.RoundTripper
	bug       storeBug
}

func (s fileStore) Open(id routing.TableBucket) (replog.Log, error) {
	l := &fileLog{path: filepath.Join(s.dir, fmt.Sprintf("log_%d_%d_%d", id.Table, id.Partition, id.Bucket)), bug: s.bug}
	data, err := os.ReadFile(l.path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}

	for line := range bytes.Lines(data) {
		if !bytes.HasSuffix(line, []byte("\n")) && s.bug == keepsTornRecord {
			return l, nil
		} else if !bytes.HasSuffix(line, []byte("\n")) {
			return l, l.Truncate(l.End())
		}

		var r replog.Record
		var sum uint32
		_, err := fmt.Sscanf(string(line), "%d %d %q\n", &sum, &r.Epoch, &r.Data)
		isDamaged := err != nil || sum != checksum(r)
		switch {
		case isDamaged && s.bug == stopsAtDamage:
			return l, nil
		case isDamaged && s.bug != ignoresChecksums:
			return nil, fmt.Errorf("record %d is damaged", l.End())
		}
		l.records = append(l.records, r)
	}
	return l, nil
}

func (s fileStore) Delete(_ context.Context, d tablet.Deletion) error {
	files, err := os.ReadDir(s.dir)
	for _, file := range files {
		var id routing.TableBucket
		if _, err := fmt.Sscanf(file.Name(), "log_%d_%d_%d", &id.Table, &id.Partition, &id.Bucket); err != nil {
			continue
		}
		hasPrefix := s.bug == deletesByPrefix && !d.Partition.Set &&
			strings.HasPrefix(file.Name(), fmt.Sprint("log_", d.Table))
		if d.Covers(id) || hasPrefix {
			err = errors.Join(err, os.Remove(filepath.Join(s.dir, file.Name())))
		}
	}
	return err
}

func (s fileStore) Fetch(ctx context.Context, addr string, request []byte) ([]byte, error) {
	return s.call(ctx, addr, "fetch", request)
}

func (s fileStore) call(ctx context.Context, addr, path string, body []byte) ([]byte, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+addr+"/"+path, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	response, err := s.transport.RoundTrip(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()

	body, err = io.ReadAll(response.Body)
	if err == nil && response.StatusCode != http.StatusOK {
		return nil, routing.ParseError(string(body))
	}
	return body, err
}

type fileLog struct {
	path    string
	bug     storeBug
	records []replog.Record
}

func (l *fileLog) End() catalog.LogOffset { return catalog.LogOffset(len(l.records)) }
func (l *fileLog) Sync() error            { return nil } // no test loses power

func (l *fileLog) Read(from catalog.LogOffset, _ int) ([]replog.Record, error) {
	return l.records[from:], nil
}

func (l *fileLog) Append(records []replog.Record) error {
	l.records = append(l.records, records...)
	if l.bug == syncsOnClose {
		return nil
	}
	return l.write(os.O_APPEND, records)
}

func (l *fileLog) Truncate(end catalog.LogOffset) error {
	l.records = l.records[:end:end]
	if l.bug == forgetsTruncation {
		return nil
	}
	return l.write(os.O_TRUNC, l.records)
}

func (l *fileLog) Close() error {
	if l.bug == syncsOnClose {
		return l.write(os.O_TRUNC, l.records)
	}
	return nil
}

func checksum(r replog.Record) uint32 {
	return crc32.ChecksumIEEE(fmt.Appendf(nil, "%d %s", r.Epoch, r.Data))
}

func (l *fileLog) write(flag int, records []replog.Record) error {
	var text []byte
	for _, r := range records {
		text = fmt.Appendf(text, "%d %d %q\n", checksum(r), r.Epoch, r.Data)
	}
	file, err := os.OpenFile(l.path, os.O_CREATE|os.O_WRONLY|flag, 0o600)
	if err != nil {
		return err
	}
	_, err = file.Write(text)
	return errors.Join(err, file.Close())
}

// expectError checks that an error contains want, or is nil if want is empty.
func expectError(t *testing.T, err error, want string) {
	t.Helper()
	if (err == nil) != (want == "") || !strings.Contains(fmt.Sprint(err), want) {
		t.Errorf("got the error %v, want %q", err, want)
	}
}
