package testzk

import (
	"encoding/binary"
	"fmt"
)

// Request pairs an opcode with an encoded request body.
type Request struct {
	Op   int32
	Body []byte
}

// Any is the version that matches any znode version.
const Any int32 = -1

// Create modes.
const (
	Persistent int32 = iota
	Ephemeral
	Sequential
	EphemeralSequential
	Container
	TTL
	SequentialTTL
)

// Error codes.
const (
	RuntimeInconsistency    int32 = -2
	MarshallingError        int32 = -5
	Unimplemented           int32 = -6
	BadArguments            int32 = -8
	NoNode                  int32 = -101
	NoAuth                  int32 = -102
	BadVersion              int32 = -103
	NoChildrenForEphemerals int32 = -108
	NodeExists              int32 = -110
	NotEmpty                int32 = -111
	InvalidACL              int32 = -114
	AuthFailed              int32 = -115
	NoWatcher               int32 = -121
	QuotaExceeded           int32 = -125
)

// Event types.
const (
	Created int32 = 1 + iota
	Deleted
	DataChanged
	ChildrenChanged
)

// ACL is an entry of an access control list.
type ACL struct {
	Permissions int32
	Scheme, ID  string
}

// Open is the ACL entry that grants all permissions to everyone.
var Open = ACL{Permissions: 31, Scheme: "world", ID: "anyone"}

// Stat is the metadata of a znode, in wire order.
type Stat struct {
	Czxid, Mzxid, Ctime, Mtime  int64
	Version, Cversion, Aversion int32
	Owner                       int64
	DataLength, Children        int32
	Pzxid                       int64
}

// Encode returns the Jute encoding of the values. The supported types are int32, int64, bool,
// string, []byte, []string and []ACL. A nil []byte is encoded as null.
func Encode(values ...any) (out []byte) {
	for _, value := range values {
		switch v := value.(type) {
		case string:
			out = append(out, Encode(int32(len(v)))...)
			out = append(out, v...)
		case []byte:
			if v == nil {
				out = append(out, Encode(int32(-1))...)
			} else {
				out = append(out, Encode(int32(len(v)))...)
				out = append(out, v...)
			}
		case []string:
			out = append(out, Encode(int32(len(v)))...)
			for _, s := range v {
				out = append(out, Encode(s)...)
			}
		case []ACL:
			out = append(out, Encode(int32(len(v)))...)
			for _, a := range v {
				out = append(out, Encode(a.Permissions, a.Scheme, a.ID)...)
			}
		default:
			var err error
			out, err = binary.Append(out, binary.BigEndian, v)
			if err != nil {
				panic(fmt.Sprintf("cannot encode a %T", v))
			}
		}
	}
	return out
}

// Decode decodes data into the given pointers and returns the remaining bytes. It supports Stat and
// every type that Encode supports. It panics if data is too short, which indicates a server bug.
func Decode(data []byte, pointers ...any) []byte {
	for _, pointer := range pointers {
		var n int32
		switch p := pointer.(type) {
		case *string:
			var b []byte
			data = Decode(data, &b)
			*p = string(b)
		case *[]byte:
			data = Decode(data, &n)
			*p = nil
			if n >= 0 {
				*p = data[:n:n]
				data = data[n:]
			}
		case *[]string:
			data = Decode(data, &n)
			*p = make([]string, n)
			for i := range *p {
				data = Decode(data, &(*p)[i])
			}
		case *[]ACL:
			data = Decode(data, &n)
			*p = make([]ACL, n)
			for i := range *p {
				data = Decode(data, &(*p)[i].Permissions, &(*p)[i].Scheme, &(*p)[i].ID)
			}
		default:
			size, err := binary.Decode(data, binary.BigEndian, p)
			if err != nil {
				panic(fmt.Sprintf("decode %T: %v", p, err))
			}
			data = data[size:]
		}
	}
	return data
}

// Raw returns a request whose body consists of the given values.
func Raw(op int32, values ...any) Request { return Request{Op: op, Body: Encode(values...)} }

// Create returns a request that creates a znode. The ACL defaults to Open. The response contains
// the path.
func Create(path string, data []byte, mode int32, acl ...ACL) Request {
	if acl == nil {
		acl = []ACL{Open}
	}
	return Raw(1, path, data, acl, mode)
}

// Delete returns a request that deletes a znode.
func Delete(path string, version int32) Request { return Raw(2, path, version) }

// Exists returns a request for the Stat of a znode.
func Exists(path string, watch bool) Request { return Raw(3, path, watch) }

// GetData returns a request for the data and the Stat of a znode.
func GetData(path string, watch bool) Request { return Raw(4, path, watch) }

// SetData returns a request that replaces the data of a znode. The response contains the Stat.
func SetData(path string, data []byte, version int32) Request { return Raw(5, path, data, version) }

// GetACL returns a request for the ACL and the Stat of a znode.
func GetACL(path string) Request { return Raw(6, path) }

// SetACL returns a request that replaces the ACL of a znode. The response contains the Stat.
func SetACL(path string, version int32, acl ...ACL) Request { return Raw(7, path, acl, version) }

// GetChildren returns a request for the child names and the Stat of a znode.
func GetChildren(path string, watch bool) Request { return Raw(12, path, watch) }

// Sync returns a request that waits until the server has caught up with the leader.
func Sync() Request { return Raw(9, "/") }

// Check returns a request that checks the version of a znode. Use it inside a Multi.
func Check(path string, version int32) Request { return Raw(13, path, version) }

// Multi returns a request that executes several writes atomically.
func Multi(parts ...Request) Request { return Request{Op: 14, Body: encodeParts(parts)} }

// MultiRead returns a request that executes several reads.
func MultiRead(parts ...Request) Request { return Request{Op: 22, Body: encodeParts(parts)} }

func encodeParts(parts []Request) (body []byte) {
	for _, p := range parts {
		body = append(body, Encode(p.Op, false, int32(-1))...)
		body = append(body, p.Body...)
	}
	return append(body, Encode(int32(-1), true, int32(-1))...)
}

// Auth returns a request that adds an identity to the connection.
func Auth(scheme, credentials string) Request { return Raw(100, int32(0), scheme, credentials) }

// AddWatch returns a request that adds a persistent watch.
func AddWatch(path string, recursive bool) Request {
	if recursive {
		return Raw(106, path, int32(1))
	}
	return Raw(106, path, int32(0))
}

// Watches lists the watches to restore with SetWatches.
type Watches struct{ Data, Exists, Children, Persistent, Recursive []string }

// SetWatches returns a request that restores the watches of a previous connection. The seen
// argument is the last zxid that the client received on that connection.
func SetWatches(seen int64, w Watches) Request {
	return Raw(105, seen, w.Data, w.Exists, w.Children, w.Persistent, w.Recursive)
}

// CloseSession returns a request that closes the session.
func CloseSession() Request { return Raw(-11) }
