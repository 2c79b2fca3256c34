package zkdata

import (
	"bufio"
	"bytes"
	"compress/gzip"
	"errors"
	"fmt"
	"hash/adler32"
	"io"
	"maps"
	"slices"

	"github.com/klauspost/compress/snappy"

	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/internal/zookeeper/jute"
)

// A snapshot file has these parts, and may be compressed as a whole:
//
//	header, body, seal
//	zxid, digest version, digest, seal   unless digests are disabled
//	last zxid, seal                      since 3.9, unless disabled
//
// A seal is the Adler-32 checksum of all preceding bytes, followed by the string "/".
const (
	snapshotMagic = 0x5a4b534e // "ZKSN"
	formatVersion = 2
	openACLKey    = -1
	sealBytes     = 13
	snappyMagic   = "\x82SNAPPY\x00"
)

// ReadSnapshot reads the body of a snapshot, as a leader sends it to a learner, and nothing after it.
// The body does not contain its starting zxid, so the tree's Zxid is zero. The tree may be fuzzy.
func ReadSnapshot(r *bufio.Reader) (*Tree, error) {
	d := newDecoder(r)
	t, _ := decodeBody(d)
	if d.Err() != nil {
		return nil, fmt.Errorf("read snapshot: %w", d.Err())
	}
	return t, nil
}

// decodeBody returns the tree and the highest zxid in it.
func decodeBody(d *decoder) (t *Tree, highest znode.Zxid) {
	t = emptyTree()
	d.ReadEach(func() {
		id := d.ReadInt64()
		timeoutMs := d.ReadInt32()
		t.PutSession(id, timeoutMs)
	})
	acls := map[int64][]znode.ACL{openACLKey: t.intern(openACL)}
	d.ReadEach(func() {
		key := d.ReadInt64()
		acls[key] = t.intern(d.ReadACL())
	})

	for {
		path := d.ReadString()
		if path == "/" || d.Err() != nil {
			break
		}
		if path == "" {
			path = "/"
		}

		d.checkPath(path)
		n := &Node{Data: d.ReadBuffer()}
		aclKey := d.ReadInt64()
		var known bool
		n.ACL, known = acls[aclKey]
		if !known {
			n.ACL = missingACL
		}

		n.Czxid = d.readZxid()
		n.Mzxid = d.readZxid()
		n.CreateTime = d.ReadInt64()
		n.UpdateTime = d.ReadInt64()
		n.Version = d.ReadInt32()
		n.Sequence = d.ReadInt32()
		n.ACLVersion = d.ReadInt32()
		n.Owner = d.ReadInt64()
		n.Pzxid = d.readZxid()
		t.Put(path, n)
		highest = max(highest, n.Czxid, n.Mzxid, n.Pzxid)
	}

	if t.nodes["/"] == nil {
		d.Failf("the root znode is missing")
	}
	return t, highest
}

// snapshot is the content of a snapshot file.
type snapshot struct {
	tree *Tree
	// end is the highest zxid in the file. The tree is fuzzy at least until that transaction.
	end znode.Zxid
	// digest is the digest that the server had at digestZxid, which is zero if there is no digest.
	digestZxid znode.Zxid
	digest     uint64
}

// decodeSnapshotFile returns io.ErrUnexpectedEOF if the file is incomplete. Offsets in errors refer to
// the uncompressed bytes.
func decodeSnapshotFile(file io.Reader) (*snapshot, error) {
	r, err := decompress(bufio.NewReaderSize(file, 1<<16))
	if err != nil {
		return nil, fmt.Errorf("offset 0: %w", err)
	}

	sum := adler32.New()
	d := newDecoder(io.TeeReader(r, sum))
	seal := func() {
		want := int64(sum.Sum32())
		if got := d.ReadInt64(); got != want {
			d.Failf("stored checksum is %#x, but the preceding bytes have %#x", got, want)
		}
		if d.ReadString() != "/" {
			d.Failf("invalid marker after the checksum")
		}
	}

	d.readHeader(snapshotMagic)
	s := new(snapshot)
	s.tree, s.end = decodeBody(d)
	seal()

	// Only their sizes tell the optional parts apart.
	rest, err := r.Peek(64)
	if err != nil && !errors.Is(err, io.EOF) {
		d.Failf("%w", err)
	}
	onlyLastZxid := len(rest) == 8+sealBytes && bytes.HasSuffix(rest, jute.Record{}.String("/"))
	if len(rest) > 0 && !onlyLastZxid {
		zxid := d.readZxid()
		version := d.ReadInt32()
		digest := d.ReadInt64()
		if version == digestVersion {
			s.digestZxid = zxid
			s.digest = uint64(digest)
			s.end = max(s.end, zxid)
		}
		seal()
	}

	if _, err := r.Peek(1); err == nil {
		if last := d.readZxid(); uint32(last) != 0 { // the start of an epoch is not a transaction
			s.end = max(s.end, last)
		}
		seal()
	}
	if _, err := r.Peek(1); err == nil {
		d.Failf("unexpected bytes after the last checksum")
	}
	return s, d.Err()
}

// readHeader reads the header of a snapshot or log file.
func (d *decoder) readHeader(wantMagic int32) {
	magic := d.ReadInt32()
	version := d.ReadInt32()
	if magic != wantMagic || version != formatVersion {
		d.Failf("header has magic number %#x and version %d, want %#x and %d", magic, version, wantMagic, formatVersion)
	}
	d.ReadInt64() // a database ID that ZooKeeper never sets
}

// decompress detects compression by content, because a backup can have any name.
func decompress(r *bufio.Reader) (*bufio.Reader, error) {
	switch first, _ := r.Peek(1); string(first) { // the next read reports any error again
	case "\x1f":
		z, err := gzip.NewReader(r)
		if err != nil {
			return nil, err
		}
		return bufio.NewReaderSize(z, 1<<16), nil
	case snappyMagic[:1]:
		d := newDecoder(r)
		if header := d.Fill(make([]byte, 16)); !bytes.HasPrefix(header, []byte(snappyMagic)) {
			d.Failf("invalid snappy header")
		}
		return bufio.NewReaderSize(&snappyReader{in: r, decoder: d}, 1<<16), nil
	}
	return r, nil
}

// snappyReader reads the stream format of snappy-java, in which each block is preceded by its length.
// That is not Snappy's standard framing.
type snappyReader struct {
	in      *bufio.Reader
	decoder *decoder
	block   []byte
}

func (s *snappyReader) Read(p []byte) (int, error) {
	for len(s.block) == 0 && s.decoder.Err() == nil {
		if _, err := s.in.Peek(1); err != nil {
			return 0, err
		}

		compressed := s.decoder.ReadBuffer()
		var err error
		s.block, err = decodeSnappyBlock(compressed)
		if err != nil {
			s.decoder.Failf("%w", err)
		}
	}

	if s.decoder.Err() != nil {
		return 0, fmt.Errorf("compressed %w", s.decoder.Err())
	}

	n := copy(p, s.block)
	s.block = s.block[n:]
	return n, nil
}

// decodeSnappyBlock rejects an impossible length before it allocates the result.
func decodeSnappyBlock(compressed []byte) ([]byte, error) {
	const maxRatio = 22 // Snappy's densest element encodes 64 bytes in 3
	n, err := snappy.DecodedLen(compressed)
	if err != nil {
		return nil, err
	}
	if n/maxRatio > len(compressed) {
		return nil, snappy.ErrCorrupt
	}
	return snappy.Decode(nil, compressed)
}

// WriteSnapshot writes an uncompressed snapshot file, or fails if t.Check does. ZooKeeper takes the
// zxid from the file's name, which must be version-2/snapshot.X with t.Zxid as X in hexadecimal.
func WriteSnapshot(w io.Writer, t *Tree) error {
	if err := t.Check(); err != nil {
		return fmt.Errorf("write snapshot: %w", err)
	}

	buffered := bufio.NewWriterSize(w, 1<<16)
	sum := adler32.New()
	var e jute.Record // always empty; it lends its capacity to the next write
	write := func(b jute.Record) {
		_, _ = buffered.Write(b) // Flush reports the error
		_, _ = sum.Write(b)
		e = b[:0]
	}

	seal := func() { write(e.Int64(int64(sum.Sum32())).String("/")) }

	write(e.Int32(snapshotMagic, formatVersion).Int64(-1).Int32(int32(len(t.sessions))))
	for _, id := range slices.Sorted(maps.Keys(t.sessions)) {
		write(e.Int64(id).Int32(t.sessions[id]))
	}

	paths := slices.Sorted(maps.Keys(t.nodes)) // a parent sorts before its children
	table, keys := encodeACLTable(t, paths)
	write(table)
	for i, path := range paths {
		n := t.nodes[path]
		write(e.String(storedPath(path)).Buffer(n.Data).
			Int64(keys[i], int64(n.Czxid), int64(n.Mzxid), n.CreateTime, n.UpdateTime).
			Int32(n.Version, n.Sequence, n.ACLVersion).Int64(n.Owner, int64(n.Pzxid)))
	}

	write(e.String("/"))
	seal()
	write(e.Int64(int64(t.Zxid)).Int32(digestVersion).Int64(int64(t.digest)))
	seal()
	write(e.Int64(int64(t.Zxid)))
	seal()
	if err := buffered.Flush(); err != nil {
		return fmt.Errorf("write snapshot: %w", err)
	}
	return nil
}

// encodeACLTable returns the table of the distinct ACLs, and each path's key in it.
func encodeACLTable(t *Tree, paths []string) (table jute.Record, keys []int64) {
	keys = make([]int64, len(paths))
	keyOf := map[string]int64{}
	var entries, acl jute.Record
	for i, path := range paths {
		acl = acl[:0].ACL(t.nodes[path].ACL)
		key, known := keyOf[string(acl)]
		if !known {
			key = int64(len(keyOf) + 1)
			keyOf[string(acl)] = key
			entries = entries.Int64(key)
			entries = append(entries, acl...)
		}
		keys[i] = key
	}

	table = table.Int32(int32(len(keyOf)))
	return append(table, entries...), keys
}
