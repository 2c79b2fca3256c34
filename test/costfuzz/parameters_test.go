package costfuzz

import (
	"cmp"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strconv"
	"strings"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/datatype"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/fsm"
	"github.com/stavedb/stave/internal/base/opcode"
)

// gen generates one repetition of a step. Generators select their targets from the state by
// position, so a step remains meaningful when the steps before it are mutated.
type gen struct {
	*runner
	step
	s          *state.State
	repetition int
	// room is the number of bytes that lists may still add to the command.
	room, names int
	// These fields are set by generators that need them.
	before    []catalog.Command // commands that precede the generated one
	session   catalog.ClientID
	clocks    catalog.Clocks
	wireBytes int // size of the ZooKeeper request
}

func (r *runner) generator(s step, state *state.State, repetition int) *gen {
	if r.ranges[s.kind] == nil {
		r.ranges[s.kind] = map[string][2]int{}
	}
	return &gen{runner: r, step: s, s: state, repetition: repetition}
}

// commands runs the generator. It shortens the lists of a command that does not fit in a log entry.
// It also returns the entry of the last command.
func (g *gen) commands() ([]catalog.Command, []byte) {
	for room := fsm.MaxEntryBytes; room > 1024; {
		g.room = room
		g.names = 0
		g.before = nil
		g.clocks = g.s.Cluster().Clocks
		cmd := generators[g.kind](g)
		if cmd == nil {
			break
		}
		var e *catalog.Error
		if entry, err := fsm.AppendEntry(nil, g.envelope(), cmd); !errors.As(err, &e) {
			return append(g.before, cmd), entry
		}
		room = int(0.98 * float64(min(room, room-g.room)) * float64(e.Limit) / float64(e.Size+1))
	}
	return nil, nil
}

func (g *gen) envelope() state.Envelope {
	env := state.Envelope{Lease: g.clocks.Lease, Wall: g.clocks.Wall}
	if c, ok := g.s.Client(g.session); ok {
		env.Client = c.ID
		env.Actor = c.Owner
		env.Sequence = c.Watermark + 1
		for range c.Results() {
			env.Sequence++
		}
		if !g.on("keepResults") {
			env.Ack = env.Sequence - 1
		}
	}
	return env
}

// n returns a parameter, and makes its range known to the search.
func (g *gen) n(name string, low, high int) int {
	if _, ok := g.ranges[g.kind][name]; !ok {
		g.ranges[g.kind][name] = [2]int{low, high}
	}
	return min(max(g.params[name], low), high)
}

func (g *gen) on(name string) bool { return g.n(name, 0, 1) == 1 }

// size is like n, for a parameter that a scaled run cuts short.
func (g *gen) size(name string, low, high int) int {
	if g.scaled {
		high = min(high, 24)
	}
	return g.n(name, low, high)
}

func (g *gen) count(high int) int { return g.size("count", 1, high) }

// at returns a position below n, which may advance with each repetition.
func (g *gen) at(name string, n int) int {
	return (g.n(name, 0, 4096) + g.repetition*g.n("advance", 0, 4096)) % max(n, 1)
}

// pad extends s to the length that a parameter selects. A common prefix makes comparisons slow.
func (g *gen) pad(param string, high int, s string) string {
	s = strings.Repeat("x", max(0, g.n(param, 0, high)-len(s))) + s
	g.room -= len(s)
	return s
}

func (g *gen) text(param string, high int) string { return g.pad(param, high, "") }

// name returns a name that has not been used before.
func (g *gen) name(high int) string {
	g.names++
	return g.pad("nameBytes", high, strconv.FormatUint(uint64(g.s.Revision()), 36)+"_"+strconv.Itoa(g.names))
}

// wait advances both clocks.
func (g *gen) wait(d catalog.Millis) catalog.Clocks {
	g.clocks.Lease += d
	g.clocks.Wall += d
	return g.clocks
}

// list returns up to n elements, or as many as fit in the command.
func list[T any](g *gen, n int, element func(i int) T) (out []T) {
	for i := 0; i < n && (i == 0 || g.room > 0); i++ {
		out = append(out, element(i))
		g.room -= 4
	}
	return out
}

func each[S, T any](g *gen, in []S, element func(S) T) []T {
	return list(g, len(in), func(i int) T { return element(in[i]) })
}

// take returns up to n rows, starting at the position that a parameter selects.
func take[T any](g *gen, param string, rows iter.Seq[T], total, n int) (out []T) {
	skip := g.at(param, total)
	for row := range rows {
		skip--
		if skip < 0 {
			out = append(out, row)
			if len(out) >= n {
				break
			}
		}
	}
	return out
}

// one returns a row, or an empty row if there is none.
func one[T any](g *gen, param string, rows iter.Seq[*T], total int) *T {
	return append(take(g, param, rows, total, 1), new(T))[0]
}

func where[T any](rows iter.Seq[T], want func(T) bool) iter.Seq[T] {
	return func(yield func(T) bool) { rows(func(row T) bool { return !want(row) || yield(row) }) }
}

func (g *gen) database() string {
	return one(g, "database", g.s.Databases(), g.s.Counts().Databases).Name
}

// table counts from the newest table.
func (g *gen) table() *catalog.Table {
	n := int(g.s.Cluster().NextTable)
	t, _ := g.s.TableByID(catalog.TableID(n - 1 - g.at("table", n)))
	return cmp.Or(t, &catalog.Table{})
}

func (g *gen) partitions(t *catalog.Table, n int) []*catalog.Partition {
	return take(g, "partition", g.s.Partitions(t.ID, ""), g.s.PartitionCount(t.ID), n)
}

func (g *gen) servers(n int) []*catalog.Server {
	return take(g, "server", g.s.Servers(), g.s.Counts().Servers, n)
}

func (g *gen) server() *catalog.Server { return append(g.servers(1), &catalog.Server{})[0] }

func (g *gen) client() *state.Client { return one(g, "client", g.s.Clients(), g.s.Counts().Clients) }

func (g *gen) principal() string {
	if g.kind == opcode.Grant && !g.on("existing") {
		return g.name(256)
	}
	return one(g, "principal", g.s.Principals(), g.s.Counts().Principals).Name
}

func (g *gen) key() string {
	if g.on("existing") {
		return one(g, "key", g.s.KeyValues(""), g.s.Counts().Keys).Key
	}
	return g.name(catalog.MaxKeyBytes)
}

type bucket struct {
	catalog.Bucket
	ref catalog.BucketRef
}

// buckets returns buckets that satisfy a condition. Parameters select how many rows they span.
func (g *gen) buckets(limit int, want func(bucket) bool) (out []bucket) {
	count := g.count(limit)
	perRow := g.n("perRow", 1, 4096)
	skip := g.at("row", 1<<20)
	first := g.n("bucket", 0, 4096) + g.repetition*g.n("bucketAdvance", 0, 4096)
	visit := func(ref catalog.BucketRef, p *catalog.Placement) bool {
		if p != nil {
			skip--
		}
		end := min(len(out)+perRow, count)
		for i := 0; skip < 0 && i < p.Len() && len(out) < end; i++ {
			ref.Bucket = catalog.BucketID((first + i) % p.Len())
			if b := (bucket{p.Bucket(int(ref.Bucket)), ref}); want == nil || want(b) {
				out = append(out, b)
			}
		}
		return len(out) < count
	}

	for t := range g.s.TablesByID() {
		if !visit(catalog.BucketRef{Table: t.ID}, t.Placement) {
			return out
		}
	}

	var partitions []*catalog.Partition
	for t := range g.s.TablesByID() {
		partitions = slices.AppendSeq(partitions, g.s.Partitions(t.ID, ""))
	}
	slices.SortFunc(partitions, func(a, b *catalog.Partition) int { return cmp.Compare(a.ID, b.ID) })

	for _, p := range partitions {
		if !visit(catalog.BucketRef{Table: p.Table, Partition: catalog.Some(p.ID)}, p.Placement) {
			break
		}
	}
	return out
}

// moves keeps some of each bucket's replicas, in reverse order, and adds others.
func (g *gen) moves() []catalog.Move {
	servers := g.servers(256)
	keep := g.n("keep", 0, 128)
	add := g.n("add", 0, 128)
	return each(g, g.buckets(catalog.MaxMoves, nil), func(b bucket) catalog.Move {
		to := slices.Clone(b.Replicas[:min(keep, len(b.Replicas))])
		slices.Reverse(to)
		want := min(max(len(to)+add, 1), 128)
		for _, v := range servers {
			if len(to) < want && !slices.Contains(b.Replicas, v.ID) {
				to = append(to, v.ID)
			}
		}

		g.room -= len(to)
		if g.kind == opcode.Reassign {
			b.Replicas = nil
		}
		return catalog.Move{Bucket: b.ref, From: b.Replicas, To: to}
	})
}

func (g *gen) properties() []catalog.Property {
	return list(g, g.size("properties", 0, 256), func(int) catalog.Property {
		return catalog.Property{Key: g.name(256), Value: g.text("valueBytes", 4096)}
	})
}

func (g *gen) columns(n int) []catalog.NewColumn {
	return list(g, n, func(i int) catalog.NewColumn {
		typ := "INT"
		if fields := g.n("fields", 0, 500); fields > 0 && i > 0 {
			typ = "ROW<" + strings.Repeat("f INT,", fields-1) + "f INT>"
		}
		g.room -= len(typ)
		return catalog.NewColumn{Name: g.name(256), Type: datatype.Type(typ), Comment: g.text("commentBytes", 4096)}
	})
}

func (g *gen) newTable() catalog.CreateTable {
	partition := g.size("partitionKeys", 0, 2047)
	primary := g.size("primaryKeys", 0, 2048)
	if primary > 0 {
		primary = max(primary, partition+1)
	}

	c := catalog.CreateTable{
		Table: g.database() + "." + g.name(200), Columns: g.columns(max(g.size("columns", 1, 2048), primary, partition)),
		Buckets: catalog.Some(int32(g.n("buckets", 1, 4096))), ReplicationFactor: int32(g.n("replication", 1, 128)),
		CustomProperties: g.properties(),
	}
	var keys []string
	for _, column := range c.Columns {
		keys = append(keys, column.Name)
	}

	if g.on("keysLast") {
		slices.Reverse(keys)
	}

	c.PartitionKeys = keys[:min(partition, len(keys))]
	c.PrimaryKey = keys[:min(primary, len(keys))]
	if format := []string{"", "paimon", "iceberg", "hudi"}[g.n("lake", 0, 3)]; format != "" {
		c.Properties = append(c.Properties, catalog.Property{Key: catalog.PropLakeFormat, Value: format})
		if g.on("tiered") {
			c.Properties = append(c.Properties, catalog.Property{Key: catalog.PropLakeEnabled, Value: "true"})
		}
	}
	if g.on("minISROne") {
		c.Properties = append(c.Properties, catalog.Property{Key: catalog.PropMinISR, Value: "1"})
	}
	return c
}

// znodes returns the paths of the znodes that a command refers to. The root is the last choice.
func (g *gen) znodes() (paths []string) {
	rows := where(g.s.Znodes(), func(z *state.Znode) bool { return !znode.IsSystem(z.Path) })
	for _, z := range take(g, "znode", rows, g.s.Counts().Znodes-3, g.n("znodes", 1, znode.MaxOps)) {
		paths = append(paths, z.Path)
	}
	if len(paths) == 0 || g.on("root") {
		return []string{"/"}
	}
	return paths
}

func (g *gen) identity(scheme string, i int) znode.Identity {
	id := fmt.Sprintf("2001:db8::%x", i)
	if scheme != znode.SchemeIP {
		id = g.pad("idBytes", znode.MaxIdentityBytes, fmt.Sprintf("=:%03d", i))
	}
	return znode.Identity{Scheme: scheme, ID: id}
}

// acl returns entries for other clients, and one entry that admits the caller.
func (g *gen) acl() []znode.ACL {
	schemes := []string{znode.SchemeDigest, znode.SchemeIP, znode.SchemeX509}
	out := list(g, g.n("aclEntries", 0, znode.MaxACL-1), func(i int) znode.ACL {
		return znode.ACL{Permissions: znode.PermAll, Identity: g.identity(schemes[g.n("scheme", 0, 2)], 100+i)}
	})
	caller := znode.ACL{Permissions: znode.PermAll, Identity: znode.Anyone}
	if g.on("auth") {
		caller.Identity = znode.Identity{Scheme: znode.SchemeAuth}
	}
	return slices.Insert(out, max(0, len(out)-g.n("callerFromEnd", 0, znode.MaxACL)), caller)
}

var newSession = state.AttachSession{PasswordHash: make([]byte, state.SessionHashBytes), TTL: catalog.ClientTTL}

// znodeWrite returns a multi as the ZooKeeper listener would, and computes its size on the wire.
func (g *gen) znodeWrite() (c state.WriteZnodes) {
	session := g.client()
	g.session = session.ID
	g.wireBytes = 0
	if !session.ZooKeeper() {
		g.session = g.s.Cluster().NextClient
		g.before = []catalog.Command{newSession}
	}

	c.Identities = list(g, g.n("identities", 1, znode.MaxIdentities), func(i int) znode.Identity {
		return g.identity([]string{znode.SchemeIP, znode.SchemeDigest}[min(i, 1)], i)
	})
	paths := g.znodes()
	undo := g.on("undo")
	var last znode.Op
	c.Ops = list(g, g.count(znode.MaxOps), func(i int) znode.Op {
		op := znode.Op{
			Type: znode.OpType(g.n("variant", 1, 5)), Path: paths[i%len(paths)], Version: znode.AnyVersion,
		}
		switch {
		case undo && last.Type == znode.Create:
			op.Type = znode.Delete
			op.Path = last.Path
		case op.Type == znode.Create:
			op.Path = strings.TrimSuffix(op.Path, "/") + "/" + g.name(znode.MaxPathBytes-16)
			op.Mode = znode.CreateMode(g.n("mode", 0, 6))
			if op.Mode >= znode.ModeTTL {
				op.TTL = 1
			}
			op.ACL = g.acl()
			op.Data = []byte(g.text("dataBytes", znode.MaxDataBytes))
		case op.Type == znode.SetData:
			op.Data = []byte(g.text("dataBytes", znode.MaxDataBytes))
		case op.Type == znode.SetACL:
			op.ACL = g.acl()
		}

		const header, length, number = 9, 4, 4
		g.wireBytes += header + length + len(op.Path) + len(op.Data) + number
		for _, entry := range op.ACL {
			g.wireBytes += number + 2*length + len(entry.Identity.Scheme) + len(entry.Identity.ID)
		}

		last = op
		g.room -= len(op.Path)
		if op.Type == znode.SetACL || g.wireBytes > znode.MaxDataBytes {
			g.room = 0 // a multi cannot set ACLs, and a request cannot be longer
		}
		return op
	})
	return c
}
