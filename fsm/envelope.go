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
// command. Changing its fields requires a new entry format.

// envelopeNumbers is the number of varints that precede the bytes of the actor and the account.
const envelopeNumbers = 10

func appendEnvelope(buf []byte, env *state.Envelope) []byte {
	var fenced uint64
	var fence state.Fence
	if env.Fence.Set {
		fenced = 1
		fence = env.Fence.V
	}

	for _, n := range [envelopeNumbers]uint64{
		uint64(env.Client), env.Sequence, env.Ack, fenced, fence.Incarnation, uint64(fence.Coordinator),
		uint64(env.Lease), uint64(env.Wall), uint64(len(env.Actor)), uint64(len(env.Account)),
	} {
		buf = binary.AppendUvarint(buf, n)
	}
	return append(append(buf, env.Actor...), env.Account...)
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

	if n[8] > uint64(len(rest)) || n[9] > uint64(len(rest))-n[8] {
		return nil, io.ErrUnexpectedEOF
	}

	actor := rest[:n[8]]
	account := rest[n[8]:][:n[9]]
	rest = rest[n[8]+n[9]:]
	if !utf8.Valid(actor) || !utf8.Valid(account) {
		return nil, errActorEncoding
	}

	*env = state.Envelope{
		Client: catalog.ClientID(n[0]), Sequence: n[1], Ack: n[2],
		Lease: catalog.Millis(n[6]), Wall: catalog.Millis(n[7]),
		Actor: reuse(env.Actor, actor), Account: reuse(env.Account, account),
	}
	if n[3] != 0 {
		env.Fence = catalog.Some(state.Fence{Incarnation: n[4], Coordinator: catalog.CoordinatorEpoch(n[5])})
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
