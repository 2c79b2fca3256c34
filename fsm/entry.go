package fsm

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"slices"
	"unicode/utf8"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/base/codec"
)

// MaxEntryBytes and MaxCommands limit the size of a log entry and the number of commands in it.
const (
	MaxEntryBytes = 1 << 20
	MaxCommands   = 4096
)

const (
	formatV1   = 1
	headBytes  = 3 // size of the format byte and the command count
	crcBytes   = 4
	frameBytes = headBytes + crcBytes
	// minCommand is the size of a command's kind and version, which any later format must keep.
	minCommand = 2
	// envelopeBytes is enough for the kind, version and envelope of most commands.
	envelopeBytes = 128
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Submission is a command with its envelope.
type Submission struct {
	Envelope state.Envelope
	Command  catalog.Command
}

// Entry collects encoded commands until they are proposed as one log entry. The
// zero Entry is empty.
type Entry struct {
	commands [][]byte
	size     int // total size of the commands in bytes
}

// Add appends a command encoded by AppendCommand, or returns false if it does not fit. Any command
// fits in an empty Entry. The command must not be modified before Finish.
func (e *Entry) Add(command []byte) bool {
	n := len(e.commands)
	overflows := n > 0 && headBytes+e.size+len(command)+crcBytes > MaxEntryBytes
	if n == MaxCommands || overflows {
		return false
	}
	e.commands = append(e.commands, command)
	e.size += len(command)
	return true
}

// Len returns the number of commands.
func (e *Entry) Len() int { return len(e.commands) }

// Finish returns the log entry, which the caller owns, and empties the Entry.
func (e *Entry) Finish() []byte {
	buf := make([]byte, headBytes, headBytes+e.size+crcBytes)
	buf[0] = formatV1
	binary.BigEndian.PutUint16(buf[1:], uint16(len(e.commands)))
	for _, c := range e.commands {
		buf = append(buf, c...)
	}
	*e = Entry{}
	return binary.BigEndian.AppendUint32(buf, crc32.Checksum(buf, castagnoli))
}

// AppendEntry appends a log entry that contains a single command to buf. It returns the same errors
// as AppendCommand.
func AppendEntry(buf []byte, env state.Envelope, cmd catalog.Command) ([]byte, error) {
	c, err := AppendCommand(nil, env, cmd)
	if err != nil {
		return buf, err
	}
	var e Entry
	e.Add(c)
	return append(buf, e.Finish()...), nil
}

// AppendCommand appends the encoding of a command to buf, which may be nil. It runs the same checks
// on the encoded bytes as Decode does, because an undecodable entry would stop every replica.
//
// On error, it returns buf unchanged and a *catalog.Error: ErrTooLarge if the command does not fit
// in an entry, ErrInvalidArgument if it cannot be encoded (for example, if a string is not valid
// UTF-8), or ErrUnknownCommand if its type is not supported.
func AppendCommand(buf []byte, env state.Envelope, cmd catalog.Command) ([]byte, error) {
	level, unknown := state.RequiredLevel(cmd)
	if unknown != nil {
		return buf, unknown
	}

	head := make([]byte, 0, envelopeBytes)
	head = append(head, byte(cmd.Kind()), byte(level))
	head = appendEnvelope(head, &env)
	data, err := codec.AppendAfter(buf, head, cmd)
	if !utf8.ValidString(env.Actor) || !utf8.ValidString(env.Account) {
		err = errActorEncoding
	}
	if err != nil {
		return buf, &catalog.Error{
			Code: catalog.ErrInvalidArgument, Message: fmt.Sprintf("invalid command %s: %v", cmd.Kind(), err),
		}
	}

	if size := len(data) - len(buf) + frameBytes; size > MaxEntryBytes {
		return buf, &catalog.Error{
			Code: catalog.ErrTooLarge, Limit: MaxEntryBytes, Size: uint64(size),
			Message: fmt.Sprintf("command %s has %d bytes, limit %d", cmd.Kind(), size, MaxEntryBytes),
		}
	}
	return data, nil
}

// VerifyEntry checks the length and checksum of an entry. It does not allocate if they are valid.
// The error wraps ErrCorruptEntry.
func VerifyEntry(data []byte) error {
	if len(data) < frameBytes+minCommand || len(data) > MaxEntryBytes {
		return fmt.Errorf("%w: %d bytes", ErrCorruptEntry, len(data))
	}
	n := len(data) - crcBytes
	want := binary.BigEndian.Uint32(data[n:])
	if got := crc32.Checksum(data[:n], castagnoli); got != want {
		return fmt.Errorf("%w: checksum is %08x, computed %08x", ErrCorruptEntry, want, got)
	}
	return nil
}

// CountCommands returns the command count from an entry's header, without verifying the entry.
func CountCommands(entry []byte) uint64 {
	if len(entry) < headBytes {
		return 0
	}
	return uint64(binary.BigEndian.Uint16(entry[1:]))
}

// Decoder decodes entries. The zero value is ready to use. It must not be copied after its first use,
// and is not safe for concurrent use.
type Decoder struct {
	// MaxLevel is the highest command version to accept. Zero means state.CurrentLevel.
	MaxLevel catalog.FeatureLevel

	out    []Submission
	work   []int64 // see Work
	values int     // in the command that was decoded last
	// These fields save allocations. The fill function decodes a command from the rest of the entry, and the
	// last envelope lends its strings to the next one.
	rest []byte
	fill func(cmd any) error
	last state.Envelope
}

// Decode verifies an entry and decodes its commands. A valid entry has at least one command. The
// caller owns the commands, which share no memory with data, but the returned slice is only valid
// until the next call. The error unwraps to ErrCorruptEntry or is an *UnknownKindError.
func (d *Decoder) Decode(data []byte) ([]Submission, error) {
	if err := VerifyEntry(data); err != nil {
		return nil, err
	}
	if data[0] != formatV1 {
		return nil, &UnknownKindError{Format: data[0]}
	}

	count := int(binary.BigEndian.Uint16(data[1:]))
	if count == 0 || count > MaxCommands {
		return nil, fmt.Errorf("%w: %d commands, want 1 to %d", ErrCorruptEntry, count, MaxCommands)
	}

	clear(d.out) // the caller owns the previous commands
	d.out = slices.Grow(d.out[:0], count)[:count]
	if d.fill == nil {
		d.fill = func(cmd any) (err error) {
			d.rest, d.values, err = codec.DecodeCounting(d.rest, cmd)
			return err
		}
	}

	d.rest = data[headBytes : len(data)-crcBytes]
	defer func() { d.rest = nil }()

	d.work = d.work[:0]
	for i := range d.out {
		before := len(d.rest)
		err := d.decodeCommand(&d.out[i])
		if errors.Is(err, ErrUnknownKind) {
			return nil, err
		}
		if err != nil {
			return nil, fmt.Errorf("%w: command %d of %d: %w", ErrCorruptEntry, i+1, count, err)
		}
		d.work = append(d.work, ByteWork*int64(before-len(d.rest))+valueWork*int64(d.values))
	}

	if len(d.rest) > 0 {
		return nil, fmt.Errorf("%w: %d trailing bytes", ErrCorruptEntry, len(d.rest))
	}
	return d.out, nil
}

const (
	// ByteWork is the work of replicating and decoding one byte of a command.
	ByteWork = 2
	// valueWork is the work of decoding and validating one field or list element of a command.
	valueWork = 32
)

// Work returns the work of reading command i of the last entry, in the units of [state.Txn.Work].
func (d *Decoder) Work(i int) int64 { return d.work[i] }

// decodeCommand decodes the next command into s.
func (d *Decoder) decodeCommand(s *Submission) (err error) {
	if len(d.rest) < minCommand {
		return io.ErrUnexpectedEOF
	}

	kind := catalog.Kind(d.rest[0])
	version := catalog.FeatureLevel(d.rest[1])
	if !state.KnownKind(kind) || version > cmp.Or(d.MaxLevel, state.CurrentLevel) {
		return &UnknownKindError{Format: formatV1, Kind: kind, Version: d.rest[1]}
	}

	d.rest, err = decodeEnvelope(d.rest[2:], &d.last)
	if err != nil {
		return fmt.Errorf("envelope of %s: %w", kind, err)
	}

	s.Envelope = d.last
	s.Command, err = state.NewCommand(kind, d.fill)
	if err != nil {
		return fmt.Errorf("%s: %w", kind, err)
	}

	// NewCommand returns a valid type.
	if level, _ := state.RequiredLevel(s.Command); level != version {
		return fmt.Errorf("%s has version %d, but its fields need version %d", kind, version, level)
	}
	return nil
}
