package state

import (
	"reflect"
	"sync"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/codec"
)

// Envelope is the metadata that the proposer adds to a command. It is replicated with the command.
type Envelope struct {
	// Client and Sequence identify the command for exactly-once execution. If Client is 0, the
	// command is not deduplicated, and Sequence and Ack must be 0.
	Client   catalog.ClientID
	Sequence uint64
	// Ack is the client's watermark: the client has received the results of all sequence numbers up
	// to Ack.
	Ack uint64
	// Fence, if set, identifies the leader's term in which the command was proposed. If a new term
	// has started by the time the command is applied, the command is rejected with ErrFenced.
	Fence catalog.Opt[Fence]
	// Lease and Wall are the proposer's lease clock and wall clock.
	Lease, Wall catalog.Millis
	// Actor is the principal that sent the command. It may be empty.
	Actor string
	// Account identifies whose share of the cluster's resources the command uses, such as the host
	// of an anonymous client. If it is empty, the actor is the account.
	Account string
	// Access, if set, is the State.AccessVersion of the actor in the state that authorized the command.
	// If it has changed by the time the command is applied, the command is rejected with ErrBusy, so that
	// no command follows the revocation of its permission in the log.
	Access catalog.Opt[catalog.Revision]
	// Previewed, if set, is the revision of the state in which the leader has counted the partitions that an
	// AlterTable expires. If that count may be outdated, the command is rejected with ErrBusy.
	Previewed catalog.Opt[catalog.Revision]
}

// Fence identifies one leader's term within one incarnation.
type Fence struct {
	Incarnation uint64
	Coordinator catalog.CoordinatorEpoch
}

// commandFlags are the properties of a command kind. The zero value is the safe default: the
// command is internal, and it is rolled back if it exceeds a quota.
type commandFlags uint8

const (
	// The public flag marks commands that clients and embedding applications may submit. All other
	// commands can only be proposed by a node.
	public commandFlags = 1 << iota
	// quotaPrechecked marks commands that call State.checkQuota before they write. Checking first
	// is faster than a rollback, and rejects a large command before it allocates much memory.
	quotaPrechecked
	// quotaExempt marks commands that must succeed even when the quota is exhausted: deletions,
	// renewals, failovers, and commands sent by operators and nodes.
	quotaExempt
	// The control flag marks commands that manage the cluster, its tablet servers or its permissions. The leader
	// gives them priority.
	control
	// waitsForRestore marks commands that change the input of State.PrepareRestore: databases, tables, tablet servers
	// and counters. They fail with ErrBusy while a restore is in progress; see also State.CheckNotRolledBack.
	waitsForRestore
	// allowedWhileAwaiting marks the only commands that run while a new cluster awaits its snapshot.
	allowedWhileAwaiting
)

// commandSpec describes one command kind.
type commandSpec struct {
	typ   reflect.Type
	flags commandFlags
	// level is the feature level that introduced the kind. Zero means FirstLevel.
	level  catalog.FeatureLevel
	apply  func(*Txn, catalog.Command) (catalog.Result, *catalog.Error)
	create func(fill func(any) error) (catalog.Command, error)
}

// The command table is indexed by kind and by Go type. It does not change after init.
var (
	commands       [256]commandSpec
	commandsByType = map[reflect.Type]*commandSpec{}
)

// define adds command type T to the command table.
func define[T catalog.Command](apply func(*Txn, T) (catalog.Result, *catalog.Error), flags commandFlags) *commandSpec {
	var zero T
	spec := &commands[zero.Kind()]
	scratch := sync.Pool{New: func() any { return new(T) }}
	*spec = commandSpec{
		typ:   reflect.TypeFor[T](),
		flags: flags,
		apply: func(tx *Txn, cmd catalog.Command) (catalog.Result, *catalog.Error) {
			return apply(tx, cmd.(T)) // State.Allows has checked the type
		},
		create: func(fill func(any) error) (catalog.Command, error) {
			cmd := scratch.Get().(*T) // the pool holds only this type
			defer func() {
				*cmd = zero
				scratch.Put(cmd)
			}()
			err := fill(cmd)
			return *cmd, err
		},
	}

	commandsByType[spec.typ] = spec
	return spec
}

// The command table cannot be built in a variable initializer, because the apply functions refer to
// the table.
func init() {
	define((*Txn).newTerm, quotaExempt|control|allowedWhileAwaiting)
	define((*Txn).activateIncarnation, quotaExempt|control|allowedWhileAwaiting)
	define((*Txn).setLimits, public|quotaExempt|control|allowedWhileAwaiting)
	define((*Txn).setFeatureLevel, quotaExempt|control|allowedWhileAwaiting)
	define((*Txn).checksum, quotaExempt|control|allowedWhileAwaiting)
	define((*Txn).announceMember, quotaExempt|control|allowedWhileAwaiting)
	define((*Txn).forgetMember, quotaExempt|control|allowedWhileAwaiting)
	define((*Txn).beginRestore, quotaExempt|control|allowedWhileAwaiting)
	define((*Txn).restorePart, quotaPrechecked|control|allowedWhileAwaiting)
	define((*Txn).commitRestore, quotaExempt|control|allowedWhileAwaiting)
	define((*Txn).abortRestore, quotaExempt|control|allowedWhileAwaiting)
	define((*Txn).setMemberSettings, public|quotaExempt|control|allowedWhileAwaiting)
	define((*Txn).createDatabase, public|waitsForRestore)
	define((*Txn).alterDatabase, public|waitsForRestore)
	define((*Txn).dropDatabase, public|quotaExempt|waitsForRestore)
	define((*Txn).createTable, public|waitsForRestore)
	define((*Txn).alterTable, public|waitsForRestore)
	define((*Txn).rescaleTable, public|quotaPrechecked|waitsForRestore)
	define((*Txn).recordPeriodSizes, quotaPrechecked|waitsForRestore)
	define((*Txn).reshardTable, public|quotaPrechecked|waitsForRestore)
	define((*Txn).reportCopies, public|quotaExempt|control|waitsForRestore)
	define((*Txn).stepReshard, quotaExempt|control|waitsForRestore)
	define((*Txn).dropTable, public|quotaExempt|waitsForRestore)
	define((*Txn).createPartitions, public|quotaPrechecked|waitsForRestore)
	define((*Txn).dropPartitions, public|quotaExempt|waitsForRestore)
	define((*Txn).undrop, public|quotaExempt|waitsForRestore)
	define((*Txn).purge, public|quotaExempt|waitsForRestore)
	define((*Txn).importBatch, public|waitsForRestore)
	define((*Txn).expirePartitions, quotaExempt|waitsForRestore)
	define((*Txn).registerServer, public|quotaPrechecked|control|waitsForRestore)
	define((*Txn).renewLeases, quotaExempt|control)
	define((*Txn).expireServers, quotaExempt|control|waitsForRestore)
	define((*Txn).unregisterServer, public|quotaExempt|control|waitsForRestore)
	define((*Txn).tagServer, public|quotaExempt|control|waitsForRestore)
	define((*Txn).assignPending, public|quotaPrechecked|control|waitsForRestore)
	define((*Txn).adjustISR, public|quotaExempt|control|waitsForRestore)
	define((*Txn).electLeaders, public|quotaExempt|control|waitsForRestore)
	define((*Txn).reassign, public|quotaExempt|control|waitsForRestore)
	define((*Txn).startRebalance, public|quotaExempt|control|waitsForRestore)
	define((*Txn).stepRebalance, quotaExempt|control|waitsForRestore)
	define((*Txn).cancelRebalance, public|quotaExempt|control|waitsForRestore)
	define((*Txn).ackDeletion, public|quotaExempt|control|waitsForRestore)
	define((*Txn).sweepDropped, quotaExempt|control|waitsForRestore)
	define((*Txn).stepFailover, quotaExempt|control|waitsForRestore)
	define((*Txn).reportLogs, public|quotaExempt|control|waitsForRestore)
	define((*Txn).reportDamage, public|quotaExempt|control|waitsForRestore)
	define((*Txn).reportSealed, public|quotaExempt|control|waitsForRestore)
	define((*Txn).reportServer, public|quotaExempt|control|waitsForRestore)
	define((*Txn).reportUnassigned, public|quotaExempt|control|waitsForRestore)
	define((*Txn).reportRemovals, public|quotaExempt|control|waitsForRestore)
	define((*Txn).ackFeed, public|quotaExempt|control|waitsForRestore)
	define((*Txn).reportRollback, public|quotaExempt|control|waitsForRestore)
	define((*Txn).registerClient, public|quotaExempt)
	define((*Txn).expireClients, quotaExempt)
	define((*Txn).unregisterClient, public|quotaExempt)
	define((*Txn).cancelWrite, public|quotaExempt)
	define((*Txn).putKV, public|quotaPrechecked)
	define((*Txn).deleteKV, public|quotaExempt)
	define((*Txn).transact, public|quotaPrechecked)
	define((*Txn).allocateIDs, public|waitsForRestore)
	define((*Txn).commitSnapshots, public)
	define((*Txn).commitLakeSnapshot, public)
	define((*Txn).grant, public|quotaExempt|control)
	define((*Txn).revoke, public|quotaExempt|control)
	define((*Txn).addToken, public|quotaExempt|control)
	define((*Txn).attachSession, public|quotaExempt)
	define((*Txn).writeZnodes, public|quotaPrechecked)
	define((*Txn).writeZnodesPart, public|quotaPrechecked)
	define((*Txn).expireZnodes, quotaExempt)
	define((*Txn).mirrorZnodes, public)
	define((*Txn).repairZnodes, public|quotaPrechecked)
}

// hasFlag reports whether commands of a kind have a flag.
func hasFlag(k catalog.Kind, flag commandFlags) bool { return commands[k].flags&flag != 0 }

// KnownKind reports whether this binary supports the kind.
func KnownKind(k catalog.Kind) bool { return commands[k].apply != nil }

// IsPublic reports whether clients and embedding applications may submit cmd. It returns false for
// the commands that only a node proposes. It also returns false for any type that is not a command
// of this package, such as a pointer to a command.
func IsPublic(cmd catalog.Command) bool {
	spec, ok := commandsByType[reflect.TypeOf(cmd)]
	return ok && spec.flags&public != 0
}

// IsControl reports whether cmd manages the cluster, its tablet servers or its permissions. The
// leader gives such commands priority.
func IsControl(cmd catalog.Command) bool {
	spec, ok := commandsByType[reflect.TypeOf(cmd)]
	return ok && spec.flags&control != 0
}

// Kinds returns all known kinds in ascending order. The caller owns the slice.
func Kinds() (out []catalog.Kind) {
	for k := range commands {
		if KnownKind(catalog.Kind(k)) {
			out = append(out, catalog.Kind(k))
		}
	}
	return out
}

// NewCommand returns a command of the given kind. It calls the fill function with a pointer to a
// zero value of the command's type, so that the caller can populate the command. The function must not
// retain the pointer. NewCommand returns any error from that function, or ErrUnknownCommand if the kind is unknown.
func NewCommand(kind catalog.Kind, fill func(ptr any) error) (catalog.Command, error) {
	if !KnownKind(kind) {
		return nil, reject(catalog.ErrUnknownCommand, "unknown command %s", kind)
	}
	return commands[kind].create(fill)
}

// RequiredLevel returns the feature level that a cluster needs to apply cmd. The command's kind and
// each of its nonzero fields were introduced at some level, and the result is the highest of those
// levels. A field that is added to a command after the first release must be tagged with its level,
// as in `since:"2"`.
//
// RequiredLevel returns an error with code ErrUnknownCommand unless cmd is one of this package's
// commands and is passed by value.
func RequiredLevel(cmd catalog.Command) (catalog.FeatureLevel, *catalog.Error) {
	spec, ok := commandsByType[reflect.TypeOf(cmd)]
	if !ok {
		return 0, reject(catalog.ErrUnknownCommand,
			"unsupported command type %T: want a command of package catalog, passed by value", cmd)
	}
	return max(spec.level, catalog.FeatureLevel(codec.Version(cmd))), nil
}
