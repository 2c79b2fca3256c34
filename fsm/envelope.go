package fsm

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"unicode/utf8"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
)

// The envelope is part of the entry's framing. It is not encoded with package codec, because every
// replica decodes it for every command, and reflection would double the time to decode a small
// command. A new field needs a flag, and any other change a new entry format.

// Positions of the varints that precede the bytes of the actor and the account.
const (
	posClient = iota
	posSequence
	posAck
	posFlags
	posIncarnation
	posCoordinator
	posLease
	posWall
	posActorLen
	posAccountLen
	envelopeNumbers
)

// Bits of the varint at posFlags.
const (
	flagFence     = 1 << iota
	flagAccess    // a varint with Envelope.Access follows the account
	flagPreviewed // a varint with Envelope.Previewed comes last
)

func appendEnvelope(buf []byte, env *state.Envelope) []byte {
	var flags uint64
	var fence state.Fence
	if env.Fence.Set {
		flags |= flagFence
		fence = env.Fence.V
	}
	if env.Access.Set {
		flags |= flagAccess
	}
	if env.Previewed.Set {
		flags |= flagPreviewed
	}

	numbers := [envelopeNumbers]uint64{
		posClient:      uint64(env.Client),
		posSequence:    env.Sequence,
		posAck:         env.Ack,
		posFlags:       flags,
		posIncarnation: fence.Incarnation,
		posCoordinator: uint64(fence.Coordinator),
		posLease:       uint64(env.Lease),
		posWall:        uint64(env.Wall),
		posActorLen:    uint64(len(env.Actor)),
		posAccountLen:  uint64(len(env.Account)),
	}
	for _, n := range numbers[:] {
		buf = binary.AppendUvarint(buf, n)
	}
	buf = append(buf, env.Actor...)
	buf = append(buf, env.Account...)
	if env.Access.Set {
		buf = binary.AppendUvarint(buf, uint64(env.Access.V))
	}
	if env.Previewed.Set {
		buf = binary.AppendUvarint(buf, uint64(env.Previewed.V))
	}
	return buf
}

var errActorEncoding = errors.New("actor or account is not valid UTF-8")

// decodeEnvelope decodes the envelope at the start of data into env, and returns the remaining bytes.
func decodeEnvelope(data []byte, env *state.Envelope) (rest []byte, err error) {
	var n [envelopeNumbers]uint64
	rest = data
	for i := range n {
		var size int
		n[i], size = binary.Uvarint(rest)
		if size <= 0 {
			return nil, errors.New("varint is truncated or too long")
		}
		rest = rest[size:]
	}

	actorLen := n[posActorLen]
	accountLen := n[posAccountLen]
	if actorLen > uint64(len(rest)) || accountLen > uint64(len(rest))-actorLen {
		return nil, io.ErrUnexpectedEOF
	}

	actor := rest[:actorLen]
	account := rest[actorLen:][:accountLen]
	rest = rest[actorLen+accountLen:]
	if !utf8.Valid(actor) || !utf8.Valid(account) {
		return nil, errActorEncoding
	}

	*env = state.Envelope{
		Client: catalog.ClientID(n[posClient]), Sequence: n[posSequence], Ack: n[posAck],
		Lease: catalog.Millis(n[posLease]), Wall: catalog.Millis(n[posWall]),
		Actor: reuse(env.Actor, actor), Account: reuse(env.Account, account),
	}
	if n[posFlags]&flagAccess != 0 {
		version, size := binary.Uvarint(rest)
		if size <= 0 {
			return nil, errors.New("access version is truncated or too long")
		}
		env.Access = catalog.Some(catalog.Revision(version))
		rest = rest[size:]
	}
	if n[posFlags]&flagPreviewed != 0 {
		revision, size := binary.Uvarint(rest)
		if size <= 0 {
			return nil, errors.New("previewed revision is truncated or too long")
		}
		env.Previewed = catalog.Some(catalog.Revision(revision))
		rest = rest[size:]
	}
	if n[posFlags]&flagFence != 0 {
		env.Fence = catalog.Some(state.Fence{
			Incarnation: n[posIncarnation],
			Coordinator: catalog.CoordinatorEpoch(n[posCoordinator]),
		})
	}

	var scratch [envelopeBytes]byte
	if !bytes.Equal(appendEnvelope(scratch[:0], env), data[:len(data)-len(rest)]) {
		return nil, errors.New("encoding is not canonical")
	}
	return rest, nil
}

// reuse returns b as a string, without allocating if it equals s.
func reuse(s string, b []byte) string {
	if s == string(b) {
		return s
	}
	return string(b)
}
