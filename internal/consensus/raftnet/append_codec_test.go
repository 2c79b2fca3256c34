package raftnet

import (
	"encoding/hex"
	"errors"
	"reflect"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/hashicorp/raft"

	"github.com/stavedb/stave/internal/testing/testkit"
)

var (
	sampleHeader = raft.RPCHeader{ProtocolVersion: 3, ID: []byte("i"), Addr: []byte("a")}
	sampleAppend = &raft.AppendEntriesRequest{
		RPCHeader: sampleHeader, Term: 7, PrevLogEntry: 300, PrevLogTerm: 6, LeaderCommitIndex: 5,
		Entries: []*raft.Log{
			{Index: 301, Term: 7, Type: raft.LogNoop},
			{Index: 302, Term: 7, Data: []byte("data"), Extensions: []byte("x"), AppendedAt: time.Unix(0, 9)},
		},
	}
)

// The bytes are part of protocol version 2. No prefix or extension of a message is a message.
func TestEncode_AppendsAndResponses(t *testing.T) {
	for want, message := range map[string]any{
		"0301690161" + "07ac02060502" + "ad020701000000" + "ae0207000464617461017809": sampleAppend,
		"0301690161" + "07080100": &raft.AppendEntriesResponse{RPCHeader: sampleHeader, Term: 7, LastLog: 8, Success: true},
		"000000" + "00000001":     &raft.AppendEntriesResponse{NoRetryBackoff: true},
	} {
		b := testkit.Must(encode(message))(t)
		if got := hex.EncodeToString(b); got != want {
			t.Errorf("%+v encodes to %s, want %s", message, got, want)
		}

		blank := func() any { return reflect.New(reflect.TypeOf(message).Elem()).Interface() }
		decoded := blank()
		testkit.NoError(t, decode(b, decoded))
		if diff := cmp.Diff(message, decoded); diff != "" {
			t.Errorf("decoding changed the message (-want +got):\n%s", diff)
		}

		for size := range len(b) {
			if err := decode(b[:size], blank()); !errors.Is(err, errMalformed) {
				t.Errorf("decoding %d bytes of %s returned %v, want errMalformed", size, want, err)
			}
		}
		if err := decode(append(b, 0), blank()); !errors.Is(err, errMalformed) {
			t.Errorf("decoding %s with an extra byte returned %v, want errMalformed", want, err)
		}
	}
}

// A field that a new version of hashicorp/raft adds would silently not be sent.
func TestEncode_KnowsAllFields(t *testing.T) {
	for typ, want := range map[reflect.Type]int{
		reflect.TypeFor[raft.RPCHeader]():             3,
		reflect.TypeFor[raft.AppendEntriesRequest]():  7,
		reflect.TypeFor[raft.Log]():                   6,
		reflect.TypeFor[raft.AppendEntriesResponse](): 5,
	} {
		if got := typ.NumField(); got != want {
			t.Errorf("%s has %d fields, but append_codec.go knows %d", typ, got, want)
		}
	}
}

// FuzzDecodeAppend checks that every accepted append survives another round trip.
func FuzzDecodeAppend(f *testing.F) {
	f.Add(encodeAppend(sampleAppend))
	f.Fuzz(func(t *testing.T, b []byte) {
		var first, second raft.AppendEntriesRequest
		if err := decodeAppend(b, &first); err != nil {
			return
		}
		testkit.NoError(t, decodeAppend(encodeAppend(&first), &second))
		if diff := cmp.Diff(first, second); diff != "" {
			t.Errorf("the round trip changed the append (-want +got):\n%s", diff)
		}
	})
}
