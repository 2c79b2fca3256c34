package raftlog

import (
	"bytes"
	"io"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/stavedb/stave/internal/testing/testkit"
)

// noFSM accepts every snapshot, because the tests in this file are about the log.
type noFSM struct{}

func (noFSM) Apply(*raft.Log) any                 { return nil }
func (noFSM) Snapshot() (raft.FSMSnapshot, error) { return noFSM{}, nil }
func (noFSM) Restore(r io.ReadCloser) error       { return r.Close() }
func (noFSM) Persist(k raft.SnapshotSink) error   { return k.Close() }
func (noFSM) Release()                            {}

// follower is a single Raft node to which a test sends leader messages.
type follower struct {
	t      testing.TB
	log    raft.LogStore
	stable raft.StableStore
	snaps  *raft.InmemSnapshotStore
	lead   *raft.InmemTransport
	raft   *raft.Raft
}

var testHeader = raft.RPCHeader{ProtocolVersion: 3, ID: []byte("lead"), Addr: []byte("lead")}

func testVoters() raft.Configuration {
	return raft.Configuration{
		Servers: []raft.Server{{ID: "f", Address: "f"}, {ID: "lead", Address: "lead"}, {ID: "g", Address: "g"}},
	}
}

func (f *follower) open() {
	f.t.Helper()
	c := raft.DefaultConfig()
	c.LocalID = "f"
	c.Logger = hclog.NewNullLogger()
	c.HeartbeatTimeout = time.Hour
	c.ElectionTimeout = time.Hour
	_, own := raft.NewInmemTransportWithTimeout("f", time.Minute)
	_, f.lead = raft.NewInmemTransportWithTimeout("lead", time.Minute)
	f.lead.Connect("f", own)
	own.Connect("lead", f.lead)
	r, err := raft.NewRaft(c, noFSM{}, f.log, f.stable, f.snaps, own)
	if err != nil {
		f.t.Fatal(err)
	}
	f.raft = r
}

func (f *follower) close() {
	f.t.Helper()
	if err := f.raft.Shutdown().Error(); err != nil {
		f.t.Error(err)
	}
}

func (f *follower) install(k uint64) {
	f.t.Helper()
	var resp raft.InstallSnapshotResponse
	err := f.lead.InstallSnapshot("f", "f", &raft.InstallSnapshotRequest{
		RPCHeader: testHeader, SnapshotVersion: 1, Term: 2, Leader: []byte("lead"), LastLogIndex: k, LastLogTerm: 2,
		Configuration: raft.EncodeConfiguration(testVoters()), ConfigurationIndex: 1, Size: 1,
	}, &resp, bytes.NewReader([]byte("x")))
	if err != nil || !resp.Success {
		f.t.Fatalf("InstallSnapshot failed: error %v, response %+v", err, resp)
	}
}

// accepts sends the entry that follows the snapshot and reports whether it was accepted.
func (f *follower) accepts(k uint64) bool {
	f.t.Helper()
	var resp raft.AppendEntriesResponse
	err := f.lead.AppendEntries("f", "f", &raft.AppendEntriesRequest{
		RPCHeader: testHeader, Term: 2, Leader: []byte("lead"), PrevLogEntry: k, PrevLogTerm: 2,
		Entries: []*raft.Log{{Index: k + 1, Term: 2, Data: []byte("good")}},
	}, &resp)
	if err != nil {
		f.t.Fatal(err)
	}
	return resp.Success
}

var installCases = []struct {
	name      string
	own, snap uint64 // the last index of the follower's uncommitted log, and the last index of the snapshot
}{{"beyond", 20, 10}, {"at", 10, 10}, {"below", 5, 100}}

// A follower that installs a snapshot over its own uncommitted tail must accept appends, either
// immediately or after a Raft restart. This is also true after a crash between the installation and
// the removal of the old log. See https://github.com/hashicorp/raft/issues/697.
func TestInstall_OverOwnTail(t *testing.T) {
	testkit.Slow(t)
	for _, tt := range installCases {
		for _, killed := range []bool{false, true} {
			name := tt.name
			if killed {
				name += ", killed before removal"
			}

			t.Run(name, func(t *testing.T) {
				c := Config{Dir: t.TempDir()}
				s := mustOpen(t, c)
				mustStore(t, s, entries(1, tt.own, 1))
				before := copyDir(t, c.Dir)
				f := &follower{t: t, log: s, stable: s.Stable(), snaps: raft.NewInmemSnapshotStore()}
				if err := f.stable.SetUint64([]byte("CurrentTerm"), 1); err != nil {
					t.Fatal(err)
				}

				seedConfiguration(t, s, tt.own)
				f.open()
				f.install(tt.snap)
				if killed {
					f.close()
					mustClose(t, s)
					s = mustOpen(t, Config{Dir: before})
					f.log = s
					f.stable = s.Stable()
				} else if !f.accepts(tt.snap) {
					f.close()
				} else {
					f.close()
					return
				}

				if err := s.AlignWithSnapshot(tt.snap, 2); err != nil {
					t.Fatal(err)
				}

				f.open()
				defer f.close()

				if !f.accepts(tt.snap) {
					t.Fatal("append rejected after reopening")
				}
				if l, err := s.Get(tt.snap + 1); err != nil || string(l.Data) != "good" || l.Term != 2 {
					t.Errorf("entry after the snapshot = %+v, %v; want the leader's entry from term 2", l, err)
				}
			})
		}
	}
}

// seedConfiguration stores the voters as entry 1, so that Raft has a configuration.
func seedConfiguration(t testing.TB, s *Stores, last uint64) {
	t.Helper()
	if err := s.DeleteRange(1, last); err != nil {
		t.Fatal(err)
	}
	logs := entries(1, last, 1)
	logs[0].Type = raft.LogConfiguration
	logs[0].Data = raft.EncodeConfiguration(testVoters())
	mustStore(t, s, logs)
}
