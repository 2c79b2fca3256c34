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
	d.ReadEach(func() { t.PutSession(d.ReadInt64(), d.ReadInt32()) })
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
		var known bool
		n.ACL, known = acls[d.ReadInt64()]
		if !known {
			n.ACL = missingACL
		}

		n.Czxid, n.Mzxid, n.CreateTime, n.UpdateTime = d.readZxid(), d.readZxid(), d.ReadInt64(), d.ReadInt64()
		n.Version, n.Sequence, n.ACLVersion, n.Owner, n.Pzxid = d.ReadInt32(), d.ReadInt32(), d.ReadInt32(), d.ReadInt64(), d.readZxid()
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
	if len(rest) > 0 && (len(rest) != 8+sealBytes || !bytes.HasSuffix(rest, jute.Record{}.String("/"))) {
		if zxid, version, digest := d.readZxid(), d.ReadInt32(), d.ReadInt64(); version == digestVersion {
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
	if magic, version := d.ReadInt32(), d.ReadInt32(); magic != wantMagic || version != formatVersion {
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
		return bufio.NewReaderSize(&snappyReader{r: r, d: d}, 1<<16), nil
	}
	return r, nil
}

// snappyReader reads the stream format of snappy-java, in which each block is preceded by its length.
// That is not Snappy's standard framing.
type snappyReader struct {
	r     *bufio.Reader
	d     *decoder
	block []byte
}

func (s *snappyReader) Read(p []byte) (int, error) {
	for len(s.block) == 0 && s.d.Err() == nil {
		if _, err := s.r.Peek(1); err != nil {
			return 0, err
		}

		const maxRatio = 22 // Snappy's densest element encodes 64 bytes in 3
		compressed := s.d.ReadBuffer()
		n, err := snappy.DecodedLen(compressed)
		if err == nil && n/maxRatio > len(compressed) {
			err = snappy.ErrCorrupt
		}
		if err == nil {
			s.block, err = snappy.Decode(nil, compressed)
		}
		if err != nil {
			s.d.Failf("%w", err)
		}
	}

	if s.d.Err() != nil {
		return 0, fmt.Errorf("compressed %w", s.d.Err())
	}

	n := copy(p, s.block)
	s.block = s.block[n:]
	return n, nil
}

// WriteSnapshot writes an uncompressed snapshot file, or fails if t.Check does. ZooKeeper takes the
// zxid from the file's name, which must be version-2/snapshot.X with t.Zxid as X in hexadecimal.
func WriteSnapshot(w io.Writer, t *Tree) error {
	if err := t.Check(); err != nil {
		return fmt.Errorf("write snapshot: %w", err)
	}

	buffered := bufio.NewWriterSize(w, 1<<16)
	sum := adler32.New()
	var e jute.Record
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
	keys := make([]int64, len(paths))
	keyOf := map[string]int64{}
	var table jute.Record
	for i, path := range paths {
		e = e[:0].ACL(t.nodes[path].ACL)
		keys[i] = keyOf[string(e)]
		if keys[i] == 0 {
			keys[i] = int64(len(keyOf) + 1)
			keyOf[string(e)] = keys[i]
			table = append(table.Int64(keys[i]), e...)
		}
	}

	write(append(e[:0].Int32(int32(len(keyOf))), table...))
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
