package zkdata

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/adler32"
	"io"
	"os"
)

// A log file is a header, records, and zeros that ZooKeeper allocates in advance. A record is the
// Adler-32 checksum of a transaction as an int64, the transaction as a buffer, and recordEnd.
const (
	logMagic          = 0x5a4b4c47 // "ZKLG"
	recordHeaderBytes = 12
	recordEnd         = 0x42
)

// readLog calls visit for each transaction of a log file. The warning describes an ending that is
// unusual but that a killed server can leave behind. It is empty otherwise.
func readLog(path string, visit func(*Txn) error) (warning string, err error) {
	f, err := os.Open(path)
	if err != nil {
		return "", err
	}
	defer f.Close() //nolint:errcheck // the file is read-only

	warning, err = decodeLog(f, visit)
	if err != nil {
		return "", fmt.Errorf("read log %s: %w", path, err)
	}
	if warning != "" {
		warning = "log " + path + " " + warning
	}
	return warning, nil
}

func decodeLog(file io.ReadSeeker, visit func(*Txn) error) (warning string, err error) {
	r := bufio.NewReaderSize(file, 1<<16)
	if _, err := r.Peek(1); err == io.EOF {
		return "is empty, as if the server was killed while creating it", nil
	}

	d := newDecoder(r)
	d.readHeader(logMagic)
	if d.Err() != nil {
		return "", d.Err()
	}

	for {
		start := d.Offset()
		sum := d.ReadInt64()
		b := d.ReadBuffer()
		end := d.ReadUint8()
		complete := d.Err() == nil && len(b) > 0 && end == recordEnd
		if !complete || sum != int64(adler32.Checksum(b)) {
			return readTail(file, start)
		}

		x, err := DecodeTxn(b)
		if err != nil {
			return "", fmt.Errorf("offset %d: %w", start, err)
		}
		if err := visit(x); err != nil {
			return "", fmt.Errorf("offset %d: %w", start, err)
		}
	}
}

// readTail checks the rest of a log, whose last valid record ends at start.
func readTail(file io.ReadSeeker, start int64) (warning string, err error) {
	if _, err := file.Seek(start, io.SeekStart); err != nil {
		return "", err
	}
	tail, err := io.ReadAll(file)
	if err != nil {
		return "", fmt.Errorf("offset %d: %w", start, err)
	}

	warning, err = checkTail(tail)
	if err != nil {
		return "", fmt.Errorf("offset %d: %w", start, err)
	}
	if warning != "" {
		warning = fmt.Sprintf("ends at offset %d %s", start, warning)
	}
	return warning, nil
}

// checkTail decides whether the bytes after the last valid record can hide an acknowledged write.
//
// ZooKeeper appends into zeros, and acknowledges a record only after it has synced all of it. A killed
// server therefore leaves at most the beginning of one record, followed by zeros. ZooKeeper itself is
// more lenient: it takes a zero length or a wrong last byte anywhere for the end of the file.
func checkTail(tail []byte) (warning string, err error) {
	written := bytes.TrimRight(tail, "\x00")
	if len(written) == 0 && len(tail) < recordHeaderBytes {
		// A server cuts a file in this way to discard uncommitted transactions, and a large record can
		// use up the zeros. A few zeros can also be the beginning of a checksum.
		return "without the usual padding; if the file is a copy, check that it is complete", nil
	}

	switch {
	case len(written) == 0:
		return "", nil
	case len(tail) < recordHeaderBytes:
		return "", errTruncatedLog
	}

	sum := binary.BigEndian.Uint64(tail)
	length := int64(binary.BigEndian.Uint32(tail[8:]))
	last := recordHeaderBytes + length // the position of recordEnd
	if sum>>32 != 0 || int64(len(written)) > last {
		return "", errors.New("the record is damaged: its checksum, length or last byte is wrong")
	}
	if last >= int64(len(tail)) {
		return "", errTruncatedLog
	}

	// A damaged length can make complete records look like the beginning of a longer one.
	running := adler32.New()
	for i := recordHeaderBytes; i < len(written); i++ {
		if written[i] == recordEnd && uint64(running.Sum32()) == sum {
			return "", fmt.Errorf("the record is damaged: its length is %d, but it has %d bytes", length, i-recordHeaderBytes)
		}
		_, _ = running.Write(written[i : i+1])
	}
	return "with a partly written transaction, which this server never acknowledged", nil
}

// errTruncatedLog is almost always due to an incomplete copy. A server that is killed while a large
// record extends the file can also cause it, but that cannot be told from the loss of many records.
var errTruncatedLog = errors.New("the file ends inside a record: it is truncated or damaged")
