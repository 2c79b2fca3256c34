package raftnet

import (
	"errors"
	"fmt"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/hashicorp/raft"
	"go.uber.org/goleak"
)

// Raft messages and calls work over real sockets, and Close leaks no goroutines.
func TestTCP_NoGoroutineLeak(t *testing.T) {
	defer goleak.VerifyNone(t, goleak.IgnoreCurrent())
	a, b := tcpMuxes(t)
	ta := newTransport(a, testOwner{})
	tb := newTransport(b, testOwner{})
	served := make(chan struct{})
	go func() {
		defer close(served)
		for range 3 {
			rpc := <-tb.Consumer()
			rpc.Respond(&raft.AppendEntriesResponse{Term: rpc.Command.(*raft.AppendEntriesRequest).Term, Success: true}, nil)
		}
	}()

	for term := range uint64(3) {
		var resp raft.AppendEntriesResponse
		err := ta.AppendEntries(idOf("b"), "", &raft.AppendEntriesRequest{RPCHeader: from("a"), Term: term + 1}, &resp)
		if err != nil || resp.Term != term+1 {
			t.Errorf("append after term %d returned %+v, %v; want a response with the next term", term, resp, err)
		}
	}

	<-served
	var r *remoteError
	if _, err := a.Call(t.Context(), dirOf("b"), 1, nil); !errors.As(err, &r) || r.message != errNoMethod.Error() {
		t.Errorf("Call failed: %v", err)
	}

	for _, c := range []interface{ Close() error }{ta, tb, a, b} {
		if err := c.Close(); err != nil {
			t.Error(err)
		}
	}
}

// A transport can be closed and recreated on the same port, as when Raft restarts within a process.
// In the meantime, Raft messages are rejected but calls still work.
func TestTransport_Reopen(t *testing.T) {
	a, b := tcpPair(t)
	ta := newTransport(a, testOwner{})
	defer ta.Close()

	send := func() error {
		return ta.AppendEntries(idOf("b"), "", &raft.AppendEntriesRequest{RPCHeader: from("a"), Term: 1},
			&raft.AppendEntriesResponse{})
	}
	for range 3 {
		var r *remoteError
		if err := send(); !errors.As(err, &r) || r.message != errNoMethod.Error() {
			t.Fatalf("Raft message to a closed transport = %v, want errNoMethod", err)
		}
		if _, err := a.Call(t.Context(), dirOf("b"), methodEcho, nil); err != nil {
			t.Errorf("Call failed: %v", err)
		}

		tb := newTransport(b, testOwner{})
		go func() { rpc := <-tb.Consumer(); rpc.Respond(&raft.AppendEntriesResponse{}, nil) }()
		if err := send(); err != nil {
			t.Errorf("Raft message to an open transport failed: %v", err)
		}
		_ = tb.Close()
	}
}

// An append is trimmed before the entry that exceeds the limit, but keeps at least one entry.
func TestTrim(t *testing.T) {
	entry := func(i, size int) *raft.Log { return &raft.Log{Index: uint64(i), Data: make([]byte, size)} }
	tests := []struct {
		sizes []int
		want  int
	}{
		{nil, 0},
		{[]int{5000}, 1},
		{[]int{100, 100}, 2},
		{[]int{5000, 1}, 1},
		{[]int{1000 - entryOverhead}, 1},
		{[]int{500 - entryOverhead, 500 - entryOverhead, 0}, 2},
		{[]int{0, 0, 900}, 2},
	}

	for _, tt := range tests {
		t.Run(fmt.Sprint(tt.sizes), func(t *testing.T) {
			var a raft.AppendEntriesRequest
			for i, s := range tt.sizes {
				a.Entries = append(a.Entries, entry(i, s))
			}
			all := a.Entries
			trim(&a, 1000)
			if d := cmp.Diff(all[:tt.want], a.Entries); d != "" {
				t.Error(d)
			}
		})
	}
}
