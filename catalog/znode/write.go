package znode

import (
	"cmp"
	"strconv"
)

// Code is a ZooKeeper error code. Zero means success.
type Code int32

// Error codes of a Op.
const (
	BadArguments            Code = -8
	NoNode                  Code = -101
	NoAuth                  Code = -102
	BadVersion              Code = -103
	NoChildrenForEphemerals Code = -108
	NodeExists              Code = -110
	NotEmpty                Code = -111
	InvalidACL              Code = -114
	QuotaExceeded           Code = -125
)

// Error codes of a failed authentication, after which the connection is closed.
const (
	AuthFailed   Code = -115
	AuthRequired Code = -124
)

// ConnectionLoss means that the outcome of a request is unknown. It is never sent to a client.
const ConnectionLoss Code = -4

// String returns the code's name in ZooKeeper's Java client, or its number.
func (c Code) String() string {
	return cmp.Or(codeNames[c], strconv.Itoa(int(c)))
}

var codeNames = map[Code]string{
	0: "OK", BadArguments: "BADARGUMENTS", NoNode: "NONODE", NoAuth: "NOAUTH", BadVersion: "BADVERSION",
	NoChildrenForEphemerals: "NOCHILDRENFOREPHEMERALS", NodeExists: "NODEEXISTS", NotEmpty: "NOTEMPTY",
	InvalidACL: "INVALIDACL", AuthFailed: "AUTHFAILED", AuthRequired: "SESSIONCLOSEDREQUIRESASLAUTH",
	QuotaExceeded: "QUOTAEXCEEDED", ConnectionLoss: "CONNECTIONLOSS",
}

// OpType selects what a Op does.
type OpType uint8

// Znode operations. Check compares the version and changes nothing.
const (
	Create OpType = 1 + iota
	Delete
	SetData
	SetACL
	Check
)

// CreateMode is the type of a new znode, numbered like the flags of ZooKeeper's create request.
type CreateMode int32

// Create modes. In the sequential modes, the parent's Znode.Sequence is appended to the name as a
// ten-digit suffix.
const (
	ModePersistent CreateMode = iota
	ModeEphemeral
	ModeSequential
	ModeEphemeralSequential
	ModeContainer
	ModeTTL
	ModeSequentialTTL
)

// Ephemeral reports whether the znode is deleted with its session.
func (m CreateMode) Ephemeral() bool { return m == ModeEphemeral || m == ModeEphemeralSequential }

// AnyVersion matches every version of a znode.
const AnyVersion = -1

// Op is one operation of a WriteZnodes command.
type Op struct {
	Type OpType
	Path string
	// Data and NullData are used by Create and SetData.
	Data     []byte
	NullData bool
	// ACL is used by Create and SetACL.
	ACL []ACL
	// Version is the expected data version, or AnyVersion. For SetACL, it is the expected ACL
	// version.
	Version int32
	// Mode and TTL are used by Create.
	Mode CreateMode
	TTL  int64 // in milliseconds
}

// RepairOp is an Op of an operator. It has no mode, because an operator has no session.
type RepairOp struct {
	Type     OpType
	Path     string
	Data     []byte
	NullData bool
	ACL      []ACL
	Version  int32
}

// Result is the outcome of one Op.
type Result struct {
	Code Code
	// Path is the path of a created znode, including any sequence suffix.
	Path string
	// Stat describes the znode after the operation. It is zero for Delete and Check.
	Stat Stat
}
