package catalog

import (
	"fmt"
	"strconv"
	"strings"

	"github.com/stavedb/stave/internal/msgpack"
)

// Kind numbers a command in the log. Numbers are given by hand in blocks of 16
// per group, appended, and never reused. Frozen: log format v1.
type Kind uint8

// Kinds of the cluster group.
const (
	KindNewTerm Kind = 0x10 + iota
	KindActivateIncarnation
	KindSetLimits
	KindSetFeatureLevel
	KindChecksum
	KindAnnounceMember
	KindForgetMember
	KindBeginRestore
	KindRestorePart
	KindCommitRestore
	KindAbortRestore
	KindSetMemberSettings
)

// Kinds of the catalog group.
const (
	KindCreateDatabase Kind = 0x20 + iota
	KindAlterDatabase
	KindDropDatabase
	KindCreateTable
	KindAlterTable
	KindRescaleTable
	KindDropTable
	KindCreatePartitions
	KindDropPartitions
	KindImportBatch
)

// Kinds of the placement group.
const (
	KindRegisterServer Kind = 0x30 + iota
	KindRenewLeases
	KindExpireServers
	KindUnregisterServer
	KindTagServer
	KindAssignPending
	KindAdjustISR
	KindElectLeaders
	KindReassign
	KindStartRebalance
	KindStepRebalance
	KindCancelRebalance
	KindAckDeletion
	KindPurgeDropped
)

// Kinds of the clients group.
const (
	KindRegisterClient Kind = 0x40 + iota
	KindExpireClients
	KindUnregisterClient
	KindCancelWrite
)

// Kinds of the generic group.
const (
	KindPutKV Kind = 0x50 + iota
	KindDeleteKV
	KindTxnKV
	KindAllocateIDs
)

// Kinds of the storage group.
const (
	KindCommitSnapshots Kind = 0x60 + iota
	KindCommitLakeSnapshot
)

// Kinds of the access group.
const (
	KindGrant Kind = 0x70 + iota
	KindRevoke
	KindAddToken
)

// Command is one change of the state. All commands are plain structs of this
// package, passed by value, and must not be changed after they are handed over.
type Command interface {
	// Kind returns the command's number in the log.
	Kind() Kind
}

// Envelope is what the proposer adds to a command. All of it is replicated.
type Envelope struct {
	// Client and Sequence identify the command for exactly-once; Client 0 is not
	// deduplicated and must have Sequence and Ack 0.
	Client   ClientID
	Sequence uint64
	// Ack is the client's watermark: the client has received every result up to it.
	Ack uint64
	// Fence, if set, is the leadership under which the command was decided; under
	// another leadership it is refused with ErrFenced.
	Fence Opt[Fence]
	// Lease is the proposer's lease clock, Wall its wall clock.
	Lease, Wall Millis
	// Actor is the principal that sent the command; may be empty.
	Actor string
}

func (e *Envelope) fields(c *msgpack.Codec) {
	c.Record(7)
	msgpack.Uint(c, &e.Client)
	c.Uint64(&e.Sequence)
	c.Uint64(&e.Ack)
	opt(c, &e.Fence, Fields)
	msgpack.Int(c, &e.Lease)
	msgpack.Int(c, &e.Wall)
	c.Repeated(&e.Actor)
}

// Fence names one leadership of one incarnation.
type Fence struct {
	Incarnation uint64
	Coordinator CoordinatorEpoch
}

func (f *Fence) fields(c *msgpack.Codec) {
	c.Record(2)
	c.Uint64(&f.Incarnation)
	msgpack.Int(c, &f.Coordinator)
}

// command is everything that the state machine needs to know about a kind.
type command struct {
	name string // of the type
	// version counts the layouts of the record. A changed record is a new version alongside
	// the old one. 0: there is no such kind.
	version uint8
	// level is the feature level that the kind came with; 0: the first.
	level  FeatureLevel
	quota  quotaPolicy
	apply  func(*Txn, Command) (Result, *Error)
	fields func(*msgpack.Codec, *Command)
}

// of returns the table entry of a kind, from the function that executes it. T is the
// command's type.
func of[T Command, P record[T]](apply func(*Txn, T) (Result, *Error)) command {
	return command{
		name:    strings.TrimPrefix(fmt.Sprintf("%T", *new(T)), "catalog."),
		version: 1,
		apply: func(tx *Txn, cmd Command) (Result, *Error) {
			v, ok := cmd.(T)
			if !ok {
				return Result{}, notCommand(cmd)
			}
			return apply(tx, v)
		},
		fields: func(c *msgpack.Codec, cmd *Command) {
			v, ok := (*cmd).(T)
			if !ok && !c.Decoding() {
				c.Fail(notCommand(*cmd))
				return
			}
			if P(&v).fields(c); c.Decoding() {
				*cmd = v
			}
		},
	}
}

func notCommand(cmd Command) *Error {
	return refuse(ErrUnknownCommand, "command %s is a %T, want a value of package catalog, not a pointer", cmd.Kind(), cmd)
}

// commands is indexed by Kind. It is filled by init, because the functions it refers to use
// it themselves.
var commands [256]command

func init() {
	commands = [256]command{
		KindNewTerm:             of((*Txn).newTerm).with(exempt),
		KindActivateIncarnation: of((*Txn).activateIncarnation).with(exempt),
		KindSetLimits:           of((*Txn).setLimits).with(exempt),
		KindSetFeatureLevel:     of((*Txn).setFeatureLevel).with(exempt),
		KindChecksum:            of(func(*Txn, Checksum) (Result, *Error) { return Result{}, nil }).with(exempt),
		KindAnnounceMember:      of((*Txn).announceMember).with(exempt),
		KindForgetMember:        of((*Txn).forgetMember).with(exempt),
		KindBeginRestore:        of((*Txn).beginRestore).with(exempt),
		KindRestorePart:         of((*Txn).restorePart).with(prechecked),
		KindCommitRestore:       of((*Txn).commitRestore).with(exempt),
		KindAbortRestore:        of((*Txn).abortRestore).with(exempt),
		KindSetMemberSettings:   of((*Txn).setMemberSettings).with(exempt),
		KindCreateDatabase:      of((*Txn).createDatabase),
		KindAlterDatabase:       of((*Txn).alterDatabase),
		KindDropDatabase:        of((*Txn).dropDatabase).with(exempt),
		KindCreateTable:         of((*Txn).createTable),
		KindAlterTable:          of((*Txn).alterTable),
		KindRescaleTable:        of((*Txn).rescaleTable),
		KindDropTable:           of((*Txn).dropTable).with(exempt),
		KindCreatePartitions:    of((*Txn).createPartitions).with(prechecked),
		KindDropPartitions:      of((*Txn).dropPartitions).with(exempt),
		KindImportBatch:         of((*Txn).importBatch),
		KindRegisterServer:      of((*Txn).registerServer).with(prechecked),
		KindRenewLeases:         of((*Txn).renewLeases).with(exempt),
		KindExpireServers:       of((*Txn).expireServers).with(exempt),
		KindUnregisterServer:    of((*Txn).unregisterServer).with(exempt),
		KindTagServer:           of((*Txn).tagServer).with(exempt),
		KindAssignPending:       of((*Txn).assignPending).with(prechecked),
		KindAdjustISR:           of((*Txn).adjustISR).with(exempt),
		KindElectLeaders:        of((*Txn).electLeaders).with(exempt),
		KindReassign:            of((*Txn).reassign).with(exempt),
		KindStartRebalance:      of((*Txn).startRebalance).with(exempt),
		KindStepRebalance:       of((*Txn).stepRebalance).with(exempt),
		KindCancelRebalance:     of((*Txn).cancelRebalance).with(exempt),
		KindAckDeletion:         of((*Txn).ackDeletion).with(exempt),
		KindPurgeDropped:        of((*Txn).purgeDropped).with(exempt),
		KindRegisterClient:      of((*Txn).registerClient).with(exempt),
		KindExpireClients:       of((*Txn).expireClients).with(exempt),
		KindUnregisterClient:    of((*Txn).unregisterClient).with(exempt),
		KindCancelWrite:         of((*Txn).cancelWrite).with(exempt),
		KindPutKV:               of((*Txn).putKV).with(prechecked),
		KindDeleteKV:            of((*Txn).deleteKV).with(exempt),
		KindTxnKV:               of((*Txn).txnKV).with(prechecked),
		KindAllocateIDs:         of((*Txn).allocateIDs),
		KindCommitSnapshots:     of((*Txn).commitSnapshots),
		KindCommitLakeSnapshot:  of((*Txn).commitLakeSnapshot),
		KindGrant:               of((*Txn).grant).with(exempt),
		KindRevoke:              of((*Txn).revoke).with(exempt),
		KindAddToken:            of((*Txn).addToken).with(exempt),
	}
}

// String returns the command's name, as RescaleTable.
func (k Kind) String() string {
	if n := commands[k].name; n != "" {
		return n
	}
	return "Kind" + strconv.Itoa(int(k))
}

// Version returns the version in which commands of the kind are written and read; 0 for a
// kind that this build does not know.
func (k Kind) Version() uint8 { return commands[k].version }

// Level returns the feature level a cluster must have reached before a command of the kind
// may enter its log.
func (k Kind) Level() FeatureLevel { return max(FirstLevel, commands[k].level) }

// Kinds returns every kind this build knows, in ascending order. The slice is
// the caller's.
func Kinds() (out []Kind) {
	for k := range commands {
		if commands[k].version > 0 {
			out = append(out, Kind(k))
		}
	}
	return out
}

// CommandOf encodes or decodes a command whose kind is already known.
func CommandOf(c *msgpack.Codec, kind Kind, cmd *Command) {
	if fields := commands[kind].fields; fields != nil {
		fields(c, cmd)
		return
	}
	c.Fail(refuse(ErrUnknownCommand, "command %s is not known", kind))
}
