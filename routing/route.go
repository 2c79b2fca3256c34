package routing

import (
	"encoding/hex"
	"errors"
	"fmt"
	"hash/maphash"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/datatype"
	"github.com/stavedb/stave/internal/base/plural"
)

// Route is the destination of a row. Count is the bucket count from which Bucket was computed.
// Count is sent with the row and never refreshed, so that the tablet server can detect and reject a
// stale route.
type Route struct {
	Incarnation catalog.Incarnation
	Table       catalog.TableID
	Partition   catalog.PartitionID // NoPartition for an unpartitioned table
	Bucket      int32
	Count       int32
	Epoch       catalog.Epoch // the table's layout epoch when the route was computed
	// In points to the partition's entry in the layout. It provides the partition's name
	// and bucket leaders as of the time when the route was computed.
	In *LayoutPartition
}

// Name returns the partition name, or "" for an unpartitioned table.
func (r *Route) Name() string {
	if r.In == nil {
		return ""
	}
	return r.In.Name
}

// Leader returns the bucket's leader at the time the layout was read, and reports whether the
// bucket had one.
func (r *Route) Leader() (Leader, bool) {
	if r.In == nil {
		return Leader{}, false
	}
	return r.In.Leader(r.Bucket)
}

// Addr returns the host:port of the bucket's leader, as Leader.Addr does, or "" if there was no leader.
func (r *Route) Addr() string {
	leader, ok := r.Leader()
	if !ok {
		return ""
	}
	return leader.Addr()
}

// TableBucket returns the identifier of the route's bucket.
func (r *Route) TableBucket() TableBucket {
	return TableBucket{Table: r.Table, Partition: r.Partition, Bucket: r.Bucket}
}

// Request returns the routing information to send with the row: the bucket and the count from which
// it was computed.
func (r *Route) Request() Request { return Request{Bucket: r.TableBucket(), Count: r.Count} }

// BatchKey identifies a batch of rows that may be sent together. It is comparable.
type BatchKey struct {
	Incarnation catalog.Incarnation
	Bucket      TableBucket
	Count       int32
}

// BatchKey returns the key of the batch that the row can join. Rows that were routed with different
// bucket counts have different keys.
func (r *Route) BatchKey() BatchKey {
	return BatchKey{Incarnation: r.Incarnation, Bucket: r.TableBucket(), Count: r.Count}
}

// ErrNoBucketKey is returned when routing by key in a table that has no bucket key. Use
// Layout.RouteAny for such tables.
var ErrNoBucketKey = errors.New("routing: the table has no bucket key")

// UnknownPartitionError is returned when a row's partition is not in the layout. The caller should
// look up or create the partition. It wraps catalog.ErrPartitionNotExists.
type UnknownPartitionError struct{ Table, Name string }

// Error implements the error interface.
func (e *UnknownPartitionError) Error() string {
	return "partition '" + e.Name + "' of table " + e.Table + " is not known"
}

// Unwrap returns catalog.ErrPartitionNotExists.
func (e *UnknownPartitionError) Unwrap() error { return catalog.ErrPartitionNotExists }

// Scratch contains reusable buffers that let Layout.Route avoid allocations. The zero value is
// ready to use. A Scratch is not safe for concurrent use.
type Scratch struct{ name, key []byte }

// Route computes the partition of a full row, and then the row's bucket using that partition's
// bucket count. It returns:
//
//   - ErrRow if the row is invalid.
//   - An *UnknownPartitionError if the partition is not in the layout.
//   - ErrNoBucketKey if the table has no bucket key.
//   - catalog.ErrStaleMetadata if the partition's bucket count is unknown.
func (l *Layout) Route(row []Value, s *Scratch) (Route, error) {
	p, err := l.find(row, s)
	if err != nil {
		return Route{}, err
	}
	b, err := l.bucketIn(p, row, s)
	if err != nil {
		return Route{}, err
	}
	return l.route(p, b), nil
}

// RouteAny is like Route, but also supports tables without a bucket key. For those tables, it calls
// assign to choose a bucket in the range [0, p.Count).
func (l *Layout) RouteAny(row []Value, s *Scratch, assign func(p *LayoutPartition) (int32, error)) (Route, error) {
	if l.keys.bucket != nil {
		return l.Route(row, s)
	}
	p, err := l.find(row, s)
	if err != nil {
		return Route{}, err
	}
	b, err := assign(p)
	if err != nil {
		return Route{}, err
	}
	if b < 0 || b >= p.Count {
		return Route{}, fmt.Errorf("%w: assign returned bucket %d, want 0 to %d", catalog.ErrInvalidArgument, b, p.Count-1)
	}
	return l.route(p, b), nil
}

// RouteShort is an allocation-free fast path for Route. It requires a bucket key that has the Fluss
// or Paimon format and is at most a few dozen bytes long, and the row's partition must be in the layout. On success,
// RouteShort stores the route in *out and returns true. If it returns false, *out is unchanged and
// the caller must fall back to RouteAny.
//
// If hash is not nil, RouteShort also stores the result of TableKeys.HashRow in it. That requires a
// table whose rows are ordered by their bucket key, so that the key is encoded only once.
//
// Unstable: only Stave's own packages may use this method.
func (l *Layout) RouteShort(out *Route, row []Value, hash *uint64) bool {
	e := l.keys.bucket
	if e == nil || e.maxLen == 0 || !e.width.fits(row) {
		return false
	}
	if hash != nil && l.keys.order != e {
		return false
	}
	if len(e.text) > 0 {
		n := e.maxLen
		for _, i := range e.text {
			n += len(row[i].str) + len(row[i].bytes)
		}
		if n > shortKey {
			return false
		}
	}

	p := l.whole
	if p == nil {
		if n := l.keys.partition; n.isPlainString(row) {
			p = cachedPartition(l.parts, row[n.cols[0].src].str)
		} else {
			p = l.knownPartition(row)
		}
	}
	if p == nil || p.Count < 1 {
		return false
	}

	var buf [shortKey]byte
	var key []byte
	var bucket int32
	var err error
	if e.format == FormatFluss {
		key, err = e.appendCompacted(buf[:0], row)
		bucket = int32(uint32(mixInt(murmur42(key))) % uint32(p.Count))
	} else {
		key, err = e.appendPaimonBucketKey(buf[:0], row)
		bucket = paimonBucket(key, p.Count)
	}
	if err != nil {
		return false
	}

	if hash != nil {
		*hash = hashKey(maphash.String(keySeed, p.Name), key)
	}
	out.Incarnation = l.incarnation
	out.Table = l.table.ID
	out.Epoch = l.table.Epoch
	out.Partition = p.ID
	out.Count = p.Count
	out.In = p
	out.Bucket = bucket
	return true
}

// knownPartition returns the partition of a row that is wide enough, or nil if it is not in the layout or has a long
// name. It does not validate strings, because a known name has one valid value for each key.
func (l *Layout) knownPartition(row []Value) *LayoutPartition {
	var buf [shortKey]byte
	name := buf[:0]
	cols := l.keys.partition.cols
	for i := range cols {
		c := &cols[i]
		v := &row[c.src]
		if v.kind != c.value || len(name)+len(v.str)+2*len(v.bytes) >= shortKey {
			return nil
		}
		if i > 0 {
			name = append(name, partitionSeparator)
		}

		switch {
		case v.kind == datatype.String:
			name = append(name, v.str...)
		case v.violation(c) == "":
			name = appendPartitionValue(name, c.kind, v)
		default:
			return nil
		}
	}
	return cachedPartition(l.parts, name)
}

// bucketIn computes a row's bucket within a partition. The partition's bucket count must be known.
func (l *Layout) bucketIn(p *LayoutPartition, row []Value, s *Scratch) (int32, error) {
	e := l.keys.bucket
	if e == nil {
		return 0, ErrNoBucketKey
	}
	if e.format != FormatFluss || !e.width.fits(row) || p.Count < 1 {
		bucket, key, err := e.Bucket(s.key[:0], row, p.Count)
		s.key = key
		return bucket, err
	}

	// This is e.Bucket without the format checks. Fluss keys are never empty.
	key, err := e.appendCompacted(s.key[:0], row)
	s.key = key
	if err != nil {
		return 0, err
	}
	return mixInt(murmur42(key)) % p.Count, nil
}

func (l *Layout) route(p *LayoutPartition, bucket int32) Route {
	return Route{
		Incarnation: l.incarnation, Table: l.table.ID, Partition: p.ID, Bucket: bucket, Count: p.Count,
		Epoch: l.table.Epoch, In: p,
	}
}

// find resolves the partition of a row.
func (l *Layout) find(row []Value, s *Scratch) (*LayoutPartition, error) {
	if l.whole != nil {
		return l.whole, l.whole.Err
	}

	n := l.keys.partition
	// A known name needs no validation; other names are validated below.
	if n.isPlainString(row) {
		if p := l.parts.byName(row[n.cols[0].src].str); p != nil {
			return p, p.Err
		}
	}

	name, err := n.Append(s.name[:0], row)
	s.name = name
	if err != nil {
		return nil, err
	}
	if p := l.parts.byNameBytes(name); p != nil {
		return p, p.Err
	}
	return nil, &UnknownPartitionError{Table: l.table.Path, Name: string(name)}
}

// Explanation is a route together with the intermediate values from which it was computed.
type Explanation struct {
	Route         Route
	PartitionName string
	Format        string // bucket key format
	KeyColumns    []string
	Key           string // the encoded bucket key, in hex
	// Function is the name of the hash function, and Hash is the hash of the key. The bucket is
	// |Hash| mod Route.Count.
	Function string
	Hash     int32
	Legacy   bool
	// Why is a human-readable explanation of where the bucket count came from.
	Why string
}

// Explain routes a row and describes how the route was computed. It returns the same errors as
// Route.
func (l *Layout) Explain(row []Value) (Explanation, error) {
	var s Scratch
	r, err := l.Route(row, &s)
	if err != nil {
		return Explanation{}, err
	}

	e := l.keys.bucket
	p := r.In
	out := Explanation{
		Route: r, PartitionName: p.Name, Format: e.format.String(), Key: hex.EncodeToString(s.key), Legacy: p.Legacy,
	}
	out.Function, out.Hash = e.format.describeHash(s.key)
	for _, c := range e.cols {
		out.KeyColumns = append(out.KeyColumns, c.Name)
	}

	switch {
	case p.Origin != nil:
		out.Why = fmt.Sprintf("the rows were resharded from %d to %s at layout epoch %d",
			p.Origin.Buckets, plural.Count(r.Count, "bucket"), p.Epoch)
	case l.whole != nil:
		out.Why = fmt.Sprintf("the table is not partitioned and has %s", plural.Count(r.Count, "bucket"))
	case p.Legacy:
		out.Why = fmt.Sprintf("partition '%s' was imported without a bucket count and uses the %s that the table "+
			"had before its first rescale", p.Name, plural.Count(r.Count, "bucket"))
	case p.Epoch < l.table.Epoch || r.Count != l.table.Buckets:
		out.Why = fmt.Sprintf("partition '%s' was created at layout epoch %d with %s and keeps that count; "+
			"the table is at epoch %d with %d",
			p.Name, p.Epoch, plural.Count(r.Count, "bucket"), l.table.Epoch, l.table.Buckets)
	default:
		out.Why = fmt.Sprintf("partition '%s' has the table's %s of layout epoch %d", p.Name, plural.Count(r.Count, "bucket"),
			l.table.Epoch)
	}
	return out, nil
}

// describeHash returns the name of the format's hash algorithm and the hash of key. The caller
// must pass a key that Format.Bucket accepts.
func (f Format) describeHash(key []byte) (string, int32) {
	switch f {
	case FormatPaimon:
		return "murmur3_42(key)", murmur42(key)
	case FormatIceberg:
		return "murmur3_x86_32(key) & 0x7fffffff", murmurStandard(key) & 0x7fffffff
	case FormatHudi:
		return "java_hash(key) & 0x7fffffff", int32(beUint32(key) & 0x7fffffff)
	default:
		return "mix(murmur3_42(key))", mixInt(murmur42(key))
	}
}

// Request identifies one bucket in a client request. Count is the bucket count that the client used
// to compute the bucket ID, or 0 if the client did not send one.
type Request struct {
	Bucket TableBucket
	Count  int32
}
