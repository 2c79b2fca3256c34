package consensus

// These tests run hashicorp/raft without Stave's wrappers. Each checks a behavior that the library's API
// does not promise, and that a wrapper relies on. "make qualify" runs them against another version.

import (
	"errors"
	"fmt"
	"io"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// raftlog's stableStore.Set buffers a vote's term until it receives the candidate.
func TestContract_VoteIsStoredAsTermThenCandidate(t *testing.T) {
	want := []string{"CurrentTerm", "LastVoteTerm", "LastVoteCand"}

	t.Run("voter", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			l := newLibrary(t)
			l.start()

			if !l.requestVote("peer", "peer", 2) {
				t.Fatal("the vote was denied")
			}
			if got := l.store.takeWrittenKeys(); !slices.Equal(got, want) {
				t.Errorf("the library wrote the keys %q, but the stable store assumes %q", got, want)
			}
		})
	})

	t.Run("candidate", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			l := newLibrary(t)
			l.startAsLeader()

			if got := l.store.takeWrittenKeys(); !slices.Equal(got, want) {
				t.Errorf("the library wrote the keys %q, but the stable store assumes %q", got, want)
			}
		})
	})
}

// raftnet's trim removes entries from the request that the library passes to the transport.
func TestContract_MatchIndexComesFromShortenedRequest(t *testing.T) {
	for _, pipelined := range []bool{false, true} {
		t.Run(fmt.Sprint("pipelined=", pipelined), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				l := newLibrary(t)
				l.peer.allowsPipeline = pipelined
				l.startAsLeader()

				var last raft.ApplyFuture
				for range 10 {
					last = l.raft.Apply(nil, 0)
				}
				if err := last.Error(); err != nil {
					t.Fatal(err)
				}

				if l.peer.shortened.Load() == 0 {
					t.Fatal("no append had several entries, so the test checks nothing")
				}
				if stored := l.peer.stored.Load(); stored < last.Index() {
					t.Errorf("entry %d is committed, but the follower has only %d entries: "+
						"the library counts entries that the transport removed as replicated", last.Index(), stored)
				}
				if gaps := l.peer.gaps.Load(); gaps != 0 {
					t.Errorf("%d appends skipped the entries that the transport had removed", gaps)
				}
			})
		})
	}
}

// raftnet's Transport.heartbeat invents an empty response while a follower is slow, and the follower's
// dispatcher reports success without consulting the log.
func TestContract_HeartbeatResponseOnlyExtendsLease(t *testing.T) {
	for name, response := range map[string]raft.AppendEntriesResponse{
		"empty":   {},
		"success": {Term: 2, LastLog: 1000, Success: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				l := newLibrary(t)
				l.peer.heartbeatResponse = response
				l.startAsLeader()
				committed := l.raft.CommitIndex()

				l.peer.dropsAppends.Store(true)
				l.raft.Apply(nil, 0)
				time.Sleep(10 * libraryTimeout)

				if l.raft.State() != raft.Leader || l.raft.CurrentTerm() != 2 {
					t.Error("the responses to heartbeats did not extend the leader's lease")
				}
				if got := l.raft.CommitIndex(); got != committed {
					t.Errorf("the responses to heartbeats advanced the commit index from %d to %d", committed, got)
				}
			})
		})
	}
}

// With parallel fsync, the library considers an entry committed before the leader has synced it. Stave
// delays the state machine and the transport, and limits what it reads from CommitIndex. There must be no
// other way to learn of the commit.
func TestContract_CommitIsVisibleOnlyThroughWrappers(t *testing.T) {
	t.Run("futures wait for the state machine", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			l := newLibrary(t)
			synced := make(chan struct{})
			l.machine.onApply = func() { <-synced }
			l.startAsLeader()
			committed := l.raft.CommitIndex()

			applied := awaitInBackground(l.raft.Apply(nil, 0))
			time.Sleep(libraryTimeout)
			if l.raft.CommitIndex() == committed {
				t.Error("the entry was not committed, so the test checks nothing")
			}
			if len(applied) != 0 {
				t.Error("the future completed before the state machine had applied the entry")
			}

			close(synced)
			synctest.Wait()
		})
	})

	t.Run("the commit index is not stored", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			l := newLibrary(t)
			l.startAsLeader()
			for range 3 {
				if err := l.raft.Apply(nil, 0).Error(); err != nil {
					t.Fatal(err)
				}
			}

			l.stop()
			l.machine.onApply = func() { t.Error("an entry was applied after a restart, without a quorum") }
			l.peer.grantsVotes.Store(false)
			l.start()
			time.Sleep(10 * libraryTimeout)

			if got := l.raft.CommitIndex(); got != 0 {
				t.Errorf("the commit index after a restart is %d, want 0", got)
			}
		})
	})
}

// raftnet's dispatcher.offer removes the candidate's ID, so that a voter with an old configuration can vote
// for a new member. The addresses must then tell candidates apart.
func TestContract_VotesWithoutIDAreStoredByAddress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLibrary(t)
		l.start()

		if !l.requestVote("", "new member", 2) {
			t.Fatal("a request without an ID did not skip the membership check")
		}
		if l.requestVote("", "another member", 2) {
			t.Error("two candidates without an ID received a vote in the same term")
		}
		if !l.requestVote("", "new member", 2) {
			t.Error("the vote was not repeated for the same address")
		}
	})
}

// raftnet's skipSnapshot sets the previous index to 0 if a snapshot covers that entry.
func TestContract_PreviousIndexZeroSkipsLogCheck(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLibrary(t)
		l.storeEntry(2, 1)
		l.start()

		if !l.appendEntry(0, 0, &raft.Log{Index: 3, Term: 2}) {
			t.Fatal("an append with the previous index 0 was rejected")
		}
		if got := l.storedTerms(); !slices.Equal(got, []uint64{1, 1, 2}) {
			t.Errorf("the terms in the log are %v, want [1 1 2]", got)
		}
	})
}

// snapshotLog returns a placeholder with term 0 for an entry that the library wrongly believes to exist.
func TestContract_TermZeroIsConflict(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLibrary(t)
		l.storeEntry(2, 0)
		l.storeEntry(3, 0)
		l.start()

		if !l.appendEntry(1, 1, &raft.Log{Index: 2, Term: 2}) {
			t.Fatal("an append over entries with term 0 was rejected")
		}
		if got := l.storedTerms(); !slices.Equal(got, []uint64{1, 2}) {
			t.Errorf("the terms in the log are %v, want [1 2]", got)
		}
	})
}

// cancelOnShutdown sets a field of the library's futures by reflection.
func TestContract_FuturesHaveShutdownChannel(t *testing.T) {
	for name, submit := range map[string]func(*raft.Raft) raft.Future{
		"entry":         func(r *raft.Raft) raft.Future { return r.Apply(nil, 0) },
		"configuration": func(r *raft.Raft) raft.Future { return r.AddNonvoter("new", "new", 0, 0) },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				l := newLibrary(t)
				l.startAsLeader()
				l.peer.dropsAppends.Store(true)

				future := submit(l.raft)
				shutdown := make(chan struct{})
				if err := setShutdownChannel(future, shutdown); err != nil {
					t.Fatal(err)
				}

				close(shutdown)
				if err := awaitWithTimeout(future); !errors.Is(err, raft.ErrRaftShutdown) {
					t.Errorf("after closing its ShutdownCh, the future returned %v, want ErrRaftShutdown", err)
				}
			})
		})
	}
}

// raftlog's exitIfClosed and FSM.hold terminate the library's goroutines.
func TestContract_ShutdownSurvivesGoexit(t *testing.T) {
	for _, caller := range []string{"log store", "state machine"} {
		t.Run(caller, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var exited atomic.Bool
				exit := func() {
					exited.Store(true)
					runtime.Goexit()
				}

				l := newLibrary(t)
				if caller == "log store" {
					l.store.onCommand = exit
				} else {
					l.machine.onApply = exit
				}
				l.startAsLeader()

				l.raft.Apply(nil, 0)
				time.Sleep(libraryTimeout)
				if !exited.Load() {
					t.Fatal("no goroutine exited, so the test checks nothing")
				}
				if err := awaitWithTimeout(l.raft.Shutdown()); err != nil {
					t.Errorf("shutdown after runtime.Goexit: %v", err)
				}
			})
		})
	}
}

// libraryTimeout is the heartbeat timeout, the election timeout and the leader lease of a library.
const libraryTimeout = time.Second

// library is an instance of hashicorp/raft in a cluster of two voters. The test plays the other voter.
type library struct {
	t       *testing.T
	raft    *raft.Raft
	store   *observedStore
	machine *hookedMachine
	peer    *scriptedPeer
}

// newLibrary returns a stopped library. Its term is 1, and its log contains the configuration.
func newLibrary(t *testing.T) *library {
	_, transport := raft.NewInmemTransport("self")
	l := &library{
		t:       t,
		store:   &observedStore{InmemStore: raft.NewInmemStore(), onCommand: func() {}},
		machine: &hookedMachine{onApply: func() {}},
		peer:    &scriptedPeer{InmemTransport: transport, requests: make(chan raft.RPC)},
	}

	voters := raft.Configuration{Servers: []raft.Server{serverOf("self", "self"), serverOf("peer", "peer")}}
	err := raft.BootstrapCluster(l.config(), l.store, l.store, raft.NewInmemSnapshotStore(), l.peer, voters)
	if err != nil {
		t.Fatal(err)
	}

	l.peer.stored.Store(1)
	return l
}

func (l *library) config() *raft.Config {
	c := raft.DefaultConfig()
	c.LocalID = "self"
	c.HeartbeatTimeout = libraryTimeout
	c.ElectionTimeout = libraryTimeout
	c.LeaderLeaseTimeout = libraryTimeout
	c.BatchApplyCh = true
	c.Logger = hclog.NewNullLogger()
	return c
}

// start starts the library as a follower.
func (l *library) start() {
	started, err := raft.NewRaft(l.config(), l.machine, l.store, l.store, raft.NewInmemSnapshotStore(), l.peer)
	if err != nil {
		l.t.Fatal(err)
	}

	l.raft = started
	l.t.Cleanup(l.stop)
	l.store.takeWrittenKeys()
}

// startAsLeader starts the library, and waits until it has committed an entry in term 2.
func (l *library) startAsLeader() {
	l.peer.grantsVotes.Store(true)
	l.start()

	time.Sleep(3 * libraryTimeout)
	if l.raft.State() != raft.Leader || l.raft.CommitIndex() == 0 {
		l.t.Fatalf("the library is %s with commit index %d, want a leader", l.raft.State(), l.raft.CommitIndex())
	}
}

func (l *library) stop() {
	if err := l.raft.Shutdown().Error(); err != nil {
		l.t.Error(err)
	}
}

// receive delivers a request to the library, and returns its response.
func (l *library) receive(request any) any {
	responses := make(chan raft.RPCResponse, 1)
	l.peer.requests <- raft.RPC{Command: request, RespChan: responses}

	response := <-responses
	if response.Error != nil {
		l.t.Fatal(response.Error)
	}
	return response.Response
}

// requestVote reports whether the library votes for a candidate whose log is up to date.
func (l *library) requestVote(id, address string, term uint64) bool {
	header := raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(id), Addr: []byte(address)}
	response := l.receive(&raft.RequestVoteRequest{RPCHeader: header, Term: term, LastLogIndex: 1, LastLogTerm: 1})
	return response.(*raft.RequestVoteResponse).Granted
}

// appendEntry reports whether the library accepts an entry from the leader of the entry's term.
func (l *library) appendEntry(previousIndex, previousTerm uint64, entry *raft.Log) bool {
	response := l.receive(&raft.AppendEntriesRequest{
		RPCHeader:    raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte("peer"), Addr: []byte("peer")},
		Term:         entry.Term,
		PrevLogEntry: previousIndex,
		PrevLogTerm:  previousTerm,
		Entries:      []*raft.Log{entry},
	})
	return response.(*raft.AppendEntriesResponse).Success
}

// storeEntry adds an entry to the log of a stopped library.
func (l *library) storeEntry(index, term uint64) {
	if err := l.store.StoreLog(&raft.Log{Index: index, Term: term}); err != nil {
		l.t.Fatal(err)
	}
}

// storedTerms returns the term of each entry in the log.
func (l *library) storedTerms() []uint64 {
	var terms []uint64
	for index := uint64(1); ; index++ {
		var entry raft.Log
		if err := l.store.GetLog(index, &entry); err != nil {
			return terms
		}
		terms = append(terms, entry.Term)
	}
}

func awaitInBackground(future raft.Future) <-chan error {
	result := make(chan error, 1)
	go func() { result <- future.Error() }()
	return result
}

func awaitWithTimeout(future raft.Future) error {
	select {
	case err := <-awaitInBackground(future):
		return err
	case <-time.After(10 * libraryTimeout):
		return errors.New("the future did not complete")
	}
}

// observedStore is a log store and a stable store that reports the library's writes.
type observedStore struct {
	*raft.InmemStore
	onCommand func() // called before commands are stored

	mu          sync.Mutex
	writtenKeys []string
}

func (s *observedStore) StoreLogs(entries []*raft.Log) error {
	if entries[0].Type == raft.LogCommand {
		s.onCommand()
	}
	return s.InmemStore.StoreLogs(entries)
}

func (s *observedStore) Set(key, value []byte) error {
	s.record(key)
	return s.InmemStore.Set(key, value)
}

func (s *observedStore) SetUint64(key []byte, value uint64) error {
	s.record(key)
	return s.InmemStore.SetUint64(key, value)
}

func (s *observedStore) record(key []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.writtenKeys = append(s.writtenKeys, string(key))
}

// takeWrittenKeys returns the keys that were written since the last call, in order.
func (s *observedStore) takeWrittenKeys() []string {
	s.mu.Lock()
	defer s.mu.Unlock()

	keys := s.writtenKeys
	s.writtenKeys = nil
	return keys
}

// hookedMachine is a state machine without state.
type hookedMachine struct {
	onApply func()
}

func (m *hookedMachine) Apply(*raft.Log) any {
	m.onApply()
	return nil
}

func (m *hookedMachine) Snapshot() (raft.FSMSnapshot, error) { return nil, errors.ErrUnsupported }
func (m *hookedMachine) Restore(io.ReadCloser) error         { return errors.ErrUnsupported }

// scriptedPeer is the library's transport, and responds as the other voter. It shortens each append to one entry.
type scriptedPeer struct {
	*raft.InmemTransport
	requests chan raft.RPC

	// These fields are set before the library starts.
	allowsPipeline    bool
	heartbeatResponse raft.AppendEntriesResponse

	grantsVotes  atomic.Bool
	dropsAppends atomic.Bool // heartbeats still get a response

	stored    atomic.Uint64 // index of the last entry that the peer has received
	shortened atomic.Int64  // number of appends that lost entries
	gaps      atomic.Int64  // number of appends that started beyond stored
}

func (p *scriptedPeer) Consumer() <-chan raft.RPC { return p.requests }

func (p *scriptedPeer) RequestPreVote(
	_ raft.ServerID, _ raft.ServerAddress, request *raft.RequestPreVoteRequest, response *raft.RequestPreVoteResponse,
) error {
	*response = raft.RequestPreVoteResponse{Term: request.Term, Granted: p.grantsVotes.Load()}
	return nil
}

func (p *scriptedPeer) RequestVote(
	_ raft.ServerID, _ raft.ServerAddress, request *raft.RequestVoteRequest, response *raft.RequestVoteResponse,
) error {
	*response = raft.RequestVoteResponse{Term: request.Term, Granted: p.grantsVotes.Load()}
	return nil
}

func (p *scriptedPeer) AppendEntries(
	_ raft.ServerID, _ raft.ServerAddress, request *raft.AppendEntriesRequest, response *raft.AppendEntriesResponse,
) error {
	isHeartbeat := request.PrevLogEntry == 0 && len(request.Entries) == 0
	if isHeartbeat {
		*response = p.heartbeatResponse
		return nil
	}
	if p.dropsAppends.Load() {
		return errors.New("the append was dropped")
	}

	if len(request.Entries) > 1 {
		request.Entries = request.Entries[:1]
		p.shortened.Add(1)
	}

	time.Sleep(time.Millisecond) // entries accumulate meanwhile
	*response = raft.AppendEntriesResponse{Term: request.Term, LastLog: p.stored.Load()}
	if request.PrevLogEntry > p.stored.Load() {
		p.gaps.Add(1)
		return nil
	}

	p.stored.Store(request.PrevLogEntry + uint64(len(request.Entries)))
	response.Success = true
	return nil
}

func (p *scriptedPeer) AppendEntriesPipeline(raft.ServerID, raft.ServerAddress) (raft.AppendPipeline, error) {
	if !p.allowsPipeline {
		return nil, raft.ErrPipelineReplicationNotSupported
	}
	return &scriptedPipeline{peer: p, completed: make(chan raft.AppendFuture, 100)}, nil
}

// scriptedPipeline completes each append before it accepts the next.
type scriptedPipeline struct {
	peer      *scriptedPeer
	completed chan raft.AppendFuture
}

func (p *scriptedPipeline) AppendEntries(
	request *raft.AppendEntriesRequest, response *raft.AppendEntriesResponse,
) (raft.AppendFuture, error) {
	if err := p.peer.AppendEntries("peer", "peer", request, response); err != nil {
		return nil, err
	}

	future := completedAppend{request: request, response: response}
	p.completed <- future
	return future, nil
}

func (p *scriptedPipeline) Consumer() <-chan raft.AppendFuture { return p.completed }
func (p *scriptedPipeline) Close() error                       { return nil }

type completedAppend struct {
	request  *raft.AppendEntriesRequest
	response *raft.AppendEntriesResponse
}

func (a completedAppend) Error() error                          { return nil }
func (a completedAppend) Start() time.Time                      { return time.Time{} }
func (a completedAppend) Request() *raft.AppendEntriesRequest   { return a.request }
func (a completedAppend) Response() *raft.AppendEntriesResponse { return a.response }
