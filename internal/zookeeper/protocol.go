package zookeeper

import (
	"cmp"
	"encoding/binary"
	"slices"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/internal/zookeeper/jute"
)

// opcode is the type of a request.
type opcode int32

const (
	opCreate               opcode = 1
	opDelete               opcode = 2
	opExists               opcode = 3
	opGetData              opcode = 4
	opSetData              opcode = 5
	opGetACL               opcode = 6
	opSetACL               opcode = 7
	opGetChildren          opcode = 8
	opSync                 opcode = 9
	opPing                 opcode = 11
	opGetChildren2         opcode = 12
	opCheck                opcode = 13
	opMulti                opcode = 14
	opCreate2              opcode = 15
	opCheckWatches         opcode = 17
	opRemoveWatches        opcode = 18
	opCreateContainer      opcode = 19
	opCreateTTL            opcode = 21
	opMultiRead            opcode = 22
	opAuth                 opcode = 100
	opSetWatches           opcode = 101
	opSASL                 opcode = 102
	opGetEphemerals        opcode = 103
	opGetAllChildrenNumber opcode = 104
	opSetWatches2          opcode = 105
	opAddWatch             opcode = 106
	opWhoAmI               opcode = 107
	opCloseSession         opcode = -11
	// opError marks a failed operation in a multi response. It is also the opcode in the header
	// that terminates a multi request or response.
	opError opcode = -1
)

var opcodeNames = map[opcode]string{
	opCreate: "create", opDelete: "delete", opExists: "exists", opGetData: "getData", opSetData: "setData",
	opGetACL: "getACL", opSetACL: "setACL", opGetChildren: "getChildren", opSync: "sync", opPing: "ping",
	opGetChildren2: "getChildren2", opCheck: "check", opMulti: "multi", opCreate2: "create2",
	opCheckWatches: "checkWatches", opRemoveWatches: "removeWatches", opCreateContainer: "createContainer",
	opCreateTTL: "createTTL", opMultiRead: "multiRead", opAuth: "auth", opSetWatches: "setWatches",
	opSASL: "sasl", opGetEphemerals: "getEphemerals", opGetAllChildrenNumber: "getAllChildrenNumber",
	opSetWatches2: "setWatches2", opAddWatch: "addWatch", opWhoAmI: "whoAmI", opCloseSession: "closeSession",
}

// String returns ZooKeeper's name for the operation. All unsupported opcodes share one name, because clients choose them.
func (op opcode) String() string { return cmp.Or(opcodeNames[op], "unsupported") }

// Error codes, in addition to those in package znode.
const (
	codeRuntimeInconsistency znode.Code = -2
	codeMarshallingError     znode.Code = -5
	codeUnimplemented        znode.Code = -6
	codeNoWatcher            znode.Code = -121
)

// Reserved xid values. All other xids pair a response with its request.
const (
	xidEvent = -1
	xidPing  = -2
)

const (
	// maxRequestBytes allows for the maximum znode data size, plus room for the path and the ACL.
	maxRequestBytes  = znode.MaxDataBytes + 64<<10
	maxResponseBytes = 64 << 20
	// requestHeaderBytes is the size of the xid and the opcode.
	requestHeaderBytes = 8
)

// request is a decoded request. The opcode determines which of the fields are set.
type request struct {
	xid int32
	op  opcode
	// rejection is an error code, or 0 for a valid request. If the code is not 0, the server
	// responds with it instead of executing the request.
	rejection znode.Code
	received  time.Time
	number    int64 // position among the connection's requests, starting at 1
	followed  bool  // the next request had already arrived when this one was read
	// size is the length of the frame, and reserved is the memory that was reserved for the request.
	size, reserved int64

	// path is the request's path argument. It is not set for writes.
	path string
	// watch is true if a read also sets a watch.
	watch bool
	// reads contains the parts of a multiRead request.
	reads []readOp
	// writes contains the operations of a write or multi request.
	writes []znode.Op
	// types contains the opcodes of writes.
	types []opcode
	// watches is the set of watch types to add, check or remove.
	watches watchTypes
	restore *restoredWatches
	// scheme and credentials are the arguments of an auth request. A SASL request has only credentials.
	scheme      string
	credentials []byte
}

// readOp is a read of one znode.
type readOp struct {
	op   opcode
	path string
}

// restoredWatches are the watches that a client had on its previous connection.
type restoredWatches struct {
	// seen is the last zxid that the client received.
	seen                                          znode.Zxid
	data, exists, children, persistent, recursive []string
}

// isWrite reports whether the request becomes a state.WriteZnodes command.
func (r *request) isWrite() bool { return r.rejection == 0 && (len(r.writes) > 0 || r.op == opMulti) }

// restoresWatches reports whether the opcode is one of the versions of setWatches.
func (op opcode) restoresWatches() bool { return op == opSetWatches || op == opSetWatches2 }

// decodeRequest decodes a request. The frame must not include its length prefix. The result shares
// memory with the frame.
func decodeRequest(frame []byte) *request {
	d := jute.NewDecoder(frame)
	r := &request{size: int64(len(frame))}
	r.xid = d.ReadInt32()
	r.op = opcode(d.ReadInt32())
	r.decodeBody(d)
	if d.Failed() {
		r.rejection = codeMarshallingError
	}
	return r
}

func (r *request) decodeBody(d *jute.Decoder) {
	switch r.op {
	case opPing, opCloseSession, opWhoAmI: // these have no body
	case opSASL:
		r.credentials, _ = d.ReadBuffer()
	case opCreate, opCreate2, opCreateContainer, opCreateTTL, opDelete, opSetData, opSetACL:
		r.decodeWrite(d, r.op)
	case opMulti, opMultiRead:
		r.decodeMulti(d)
	case opExists, opGetData, opGetChildren, opGetChildren2:
		r.path = d.ReadString()
		r.watch = d.ReadBool()
	case opGetACL, opSync, opGetEphemerals, opGetAllChildrenNumber:
		r.path = d.ReadString()
	case opAddWatch, opCheckWatches, opRemoveWatches:
		r.path = d.ReadString()
		r.watches = decodeWatchTypes(r.op, d.ReadInt32())
		if r.watches == 0 {
			r.rejection = znode.BadArguments
		}
	case opSetWatches, opSetWatches2:
		paths := func() []string { return jute.ReadVector(d, d.ReadString) }
		r.restore = &restoredWatches{seen: znode.Zxid(d.ReadInt64())}
		r.restore.data = paths()
		r.restore.exists = paths()
		r.restore.children = paths()
		if r.op == opSetWatches2 {
			r.restore.persistent = paths()
			r.restore.recursive = paths()
		}
	case opAuth:
		d.ReadInt32() // the type is always 0
		r.scheme = d.ReadString()
		r.credentials, _ = d.ReadBuffer()
	default:
		r.rejection = codeUnimplemented
	}
}

// decodeWatchTypes returns the watch types that a request specifies. The value is the mode field of
// an addWatch request, or the type field of a checkWatches or removeWatches request. For an unknown
// value, the result is 0.
func decodeWatchTypes(op opcode, value int32) watchTypes {
	types := []watchTypes{1: watchChildren, 2: watchData, 3: watchAny, 4: watchPersistent, 5: watchRecursive}
	if op == opAddWatch {
		types = []watchTypes{watchPersistent, watchRecursive}
	}
	if value < 0 || int(value) >= len(types) {
		return 0
	}
	return types[value]
}

// decodeWrite appends one operation to r.writes.
func (r *request) decodeWrite(d *jute.Decoder, t opcode) {
	op := znode.Op{Path: d.ReadString()}
	switch t {
	case opCreate, opCreate2, opCreateContainer, opCreateTTL:
		op.Type = znode.Create
		op.Data, op.NullData = d.ReadBuffer()
		op.ACL = d.ReadACL()
		op.Mode = znode.CreateMode(d.ReadInt32())
		if t == opCreateTTL {
			op.TTL = d.ReadInt64()
		}
	case opDelete:
		op.Type = znode.Delete
		op.Version = d.ReadInt32()
	case opSetData:
		op.Type = znode.SetData
		op.Data, op.NullData = d.ReadBuffer()
		op.Version = d.ReadInt32()
	case opSetACL:
		op.Type = znode.SetACL
		op.ACL = d.ReadACL()
		op.Version = d.ReadInt32()
	case opCheck:
		op.Type = znode.Check
		op.Version = d.ReadInt32()
	default:
		d.Fail()
	}

	r.writes = append(r.writes, op)
	r.types = append(r.types, t)
}

// decodeMulti decodes the parts of a multi or multiRead request. Each part has a header, and a
// final header marks the end of the list.
func (r *request) decodeMulti(d *jute.Decoder) {
	const minWriteBytes = 17 // a header, an empty path and a version
	for !d.Failed() {
		t := opcode(d.ReadInt32())
		done := d.ReadBool()
		d.ReadInt32() // the error code is only used in responses
		switch {
		case done:
			return
		case len(r.writes)+len(r.reads) == znode.MaxOps:
			r.rejection = znode.BadArguments
			return
		case r.op == opMulti && t != opSetACL:
			if n := len(r.writes); n == cap(r.writes) { // append would copy a large multi five times
				r.writes = slices.Grow(r.writes, min(3*n, znode.MaxOps-n, d.Len()/minWriteBytes))
			}
			r.decodeWrite(d, t)
		case r.op == opMultiRead && (t == opGetData || t == opGetChildren):
			r.reads = append(r.reads, readOp{op: t, path: d.ReadString()})
			d.ReadBool() // ZooKeeper ignores the watch flag
		default:
			d.Fail()
		}
	}
}

// newResponse returns an encoder that contains a response header.
func newResponse(xid int32, zxid znode.Zxid, code znode.Code) *encoder {
	e := newEncoder()
	e.int32(xid)
	e.int64(int64(zxid))
	e.int32(int32(code))
	return e
}

// codeOfResponse returns the code in the header of a frame that newResponse has started.
func codeOfResponse(frame []byte) znode.Code {
	const offset = lengthBytes + 4 + 8 // after the xid and the zxid
	return znode.Code(int32(binary.BigEndian.Uint32(frame[offset:])))
}

// partHeader encodes the header for one part of a multi response.
func (e *encoder) partHeader(t opcode, code znode.Code) {
	e.int32(int32(t))
	e.bool(false)
	e.int32(int32(code))
}

// failedPart encodes the result of a multi part that failed or was rolled back.
func (e *encoder) failedPart(code znode.Code) {
	e.partHeader(opError, code)
	e.int32(int32(code))
}

func (e *encoder) endOfParts() {
	e.int32(int32(opError))
	e.bool(true)
	e.int32(-1)
}

// encodeWrite returns the response to a write or multi.
func encodeWrite(r *request, zxid znode.Zxid, res catalog.Result) []byte {
	switch {
	case res.Rejection.Code != catalog.Done: // the session was valid, so the command exceeded a fixed limit
		return newResponse(r.xid, zxid, znode.BadArguments).frame()
	case r.op != opMulti:
		e := newResponse(r.xid, zxid, res.Znodes[0].Code)
		if res.FailedOp == 0 {
			e.writeResult(r.op, &res.Znodes[0])
		}
		return e.frame()
	}

	e := newResponse(r.xid, zxid, 0)
	for i, t := range r.types {
		switch row := int32(i + 1); {
		case res.FailedOp == 0:
			if t == opCreateContainer || t == opCreateTTL {
				t = opCreate2
			}
			e.partHeader(t, 0)
			e.writeResult(t, &res.Znodes[i])
		case row < res.FailedOp:
			e.failedPart(0)
		case row == res.FailedOp:
			e.failedPart(res.Znodes[0].Code)
		default:
			e.failedPart(codeRuntimeInconsistency)
		}
	}

	e.endOfParts()
	return e.frame()
}

// writeResult encodes the result of a successful operation.
func (e *encoder) writeResult(t opcode, res *znode.Result) {
	if res.Path != "" {
		e.string(res.Path)
	}
	if t != opCreate && t != opDelete && t != opCheck {
		e.stat(res.Stat)
	}
}

// eventHeaderBytes is the size of an event frame without its path.
const eventHeaderBytes = 32

// appendEvent appends the frame of a watch event.
func appendEvent(out []byte, t znode.EventType, path string, zxid znode.Zxid) []byte {
	const stateConnected = 3
	e := encoder{out: out}
	e.int32(int32(eventHeaderBytes - lengthBytes + len(path)))
	e.int32(xidEvent)
	e.int64(int64(zxid))
	e.int32(0) // the error code
	e.int32(int32(t))
	e.int32(stateConnected)
	e.int32(int32(len(path)))
	return append(e.out, path...)
}

// connectRequest is the first frame of a connection.
type connectRequest struct {
	timeout time.Duration
	// session is the ID of the session to resume, or 0 to open a new session.
	session  catalog.ClientID
	password []byte
	// hasReadOnly is true if the client sent the read-only flag, which was added in ZooKeeper 3.4.
	// The response includes the flag only if the request included it.
	hasReadOnly bool
}

func decodeConnect(frame []byte) (r connectRequest, ok bool) {
	d := jute.NewDecoder(frame)
	d.ReadInt32() // the protocol version is always 0
	d.ReadInt64() // the last zxid that the client has seen; see conn.attach
	r.timeout = time.Duration(d.ReadInt32()) * time.Millisecond
	r.session = catalog.ClientID(d.ReadInt64())
	r.password, _ = d.ReadBuffer()
	r.hasReadOnly = d.Len() > 0
	return r, !d.Failed()
}

// encodeConnected returns the response to a connect request. The argument contains the negotiated
// values. A timeout of 0 tells the client that its session has expired.
func encodeConnected(r connectRequest) []byte {
	e := newEncoder()
	e.int32(0)
	e.int32(int32(r.timeout.Milliseconds()))
	e.int64(int64(r.session))
	e.buffer(r.password, false)
	if r.hasReadOnly {
		e.bool(false)
	}
	return e.frame()
}
