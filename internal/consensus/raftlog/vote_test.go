package raftlog

import (
	"errors"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/raft"
)

// copiedStable is a stable store that copies its directory after each write, to simulate a kill at
// that point.
type copiedStable struct {
	raft.StableStore
	t   testing.TB
	dir string
	was []string
}

func (s *copiedStable) Set(key, val []byte) error {
	err := s.StableStore.Set(key, val)
	s.was = append(s.was, copyDir(s.t, s.dir))
	return err
}

func (s *copiedStable) SetUint64(key []byte, val uint64) error {
	err := s.StableStore.SetUint64(key, val)
	s.was = append(s.was, copyDir(s.t, s.dir))
	return err
}

// requestVote sends a vote request from a candidate whose last entry is in term 1.
func (f *follower) requestVote(candidate string, term, last uint64) bool {
	f.t.Helper()
	var resp raft.RequestVoteResponse
	h := raft.RPCHeader{ProtocolVersion: 3, ID: []byte(candidate), Addr: []byte(candidate)}
	if err := f.lead.RequestVote("f", "f", &raft.RequestVoteRequest{
		RPCHeader: h, Term: term, LastLogIndex: last, LastLogTerm: 1,
	}, &resp); err != nil {
		f.t.Fatal(err)
	}
	return resp.Granted
}

// hashicorp/raft stores a vote's term and candidate in two steps, and repeats a stored vote without
// checking the candidate's log. A crash between the two steps must not turn a vote from an older
// term into a vote in the new term, because that candidate may be missing committed entries.
func TestStable_KillWithinVote(t *testing.T) {
	c := Config{Dir: t.TempDir(), segmentBytes: 4 << 10}
	s := mustOpen(t, c)
	mustStore(t, s, entries(1, 3, 1))
	seedConfiguration(t, s, 3)
	stable := &copiedStable{StableStore: s.Stable(), t: t, dir: c.Dir}
	f := &follower{t: t, log: s, stable: stable, snaps: raft.NewInmemSnapshotStore()}
	f.open()
	if !f.requestVote("lead", 2, 3) {
		t.Fatal("the vote in term 2 was not granted")
	}

	f.close()
	mustStore(t, s, entries(4, 6, 1)) // the candidate does not have these entries
	f.open()
	stable.was = nil
	if f.requestVote("lead", 3, 3) || !f.requestVote("g", 3, 6) {
		t.Fatal("candidate g did not get the vote in term 3")
	}

	f.close()
	if len(stable.was) != 3 {
		t.Fatalf("got %d writes, want one each for the term, the vote's term and the vote's candidate", len(stable.was))
	}

	for i, dir := range stable.was {
		s := mustOpen(t, Config{Dir: dir, segmentBytes: c.segmentBytes})
		f := &follower{t: t, log: s, stable: s.Stable(), snaps: raft.NewInmemSnapshotStore()}
		f.open()
		if f.requestVote("lead", 3, 3) {
			t.Errorf("crash after write %d: voted for a candidate that is missing 3 entries", i+1)
		}
		if !f.requestVote("g", 3, 6) {
			t.Errorf("crash after write %d: did not vote for the only eligible candidate", i+1)
		}
		f.close()
	}
}

// storeVote stores a vote in the same way as hashicorp/raft.
func storeVote(s *Stores, term uint64, candidate string) error {
	if err := s.Stable().SetUint64([]byte(voteTerm), term); err != nil {
		return err
	}
	return s.Stable().Set([]byte(voteCandidate), []byte(candidate))
}

// A library that stores its vote in another way must be stopped before it acts on a vote that is not on disk.
func TestStable_UnknownSequenceIsFatal(t *testing.T) {
	type call func(raft.StableStore) error
	write := func(key string) call {
		return func(s raft.StableStore) error { return s.SetUint64([]byte(key), 5) }
	}
	read := func(key string) call {
		return func(s raft.StableStore) error {
			_, err := s.Get([]byte(key))
			return err
		}
	}

	for name, tt := range map[string]struct {
		accepted []call
		fatal    call
	}{
		"candidate first":       {nil, write(voteCandidate)},
		"candidate twice":       {[]call{write(voteTerm), write(voteCandidate)}, write(voteCandidate)},
		"term twice":            {[]call{write(voteTerm)}, write(voteTerm)},
		"new term within vote":  {[]call{write(voteTerm)}, write(currentTerm)},
		"renamed candidate":     {[]call{write(voteTerm)}, write("LastVoteCandidate")},
		"renamed term":          {nil, write("VoteTerm")},
		"term read in vote":     {[]call{write(voteTerm)}, read(voteTerm)},
		"previous vote is read": {[]call{write(voteTerm)}, read(voteCandidate)},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var r callbacks
				s := mustOpen(t, r.hook(Config{Dir: t.TempDir()}))
				for _, accepted := range tt.accepted {
					if err := accepted(s.Stable()); err != nil {
						t.Fatal(err)
					}
				}

				returned, ended := goWrite(func() error { return tt.fatal(s.Stable()) })
				synctest.Wait()
				if len(r.fatal) != 1 || !errors.Is(r.fatal[0], ErrIncompatibleRaft) {
					t.Errorf("fatal errors = %v, want ErrIncompatibleRaft", r.fatal)
				}

				mustClose(t, s)
				<-ended
				if len(returned) != 0 {
					t.Error("the call returned, so the library would have acted on it")
				}
			})
		})
	}
}
