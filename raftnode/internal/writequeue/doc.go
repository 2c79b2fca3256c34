// Package writequeue holds the commands that wait on the leader, and batches them into log entries. It needs only a
// [Log], and knows nothing about members or the state.
//
//	p := writequeue.NewPacker(replica, budget, recorder) // for one term
//	defer p.Close()
//
//	call, rejected, err := p.Add(key, commands, 0)
//	<-call.Done()
//	for index, result := range call.Results() { ... }
//
// The commands of a call enter the log in order, and at most once unless the state machine has skipped them; see
// fsm.MaxEntryWork. Under overload, each account gets an equal share of the state machine's time, and an account that
// exceeds its share of the budget is rejected with catalog.ErrBusy. Nothing in this package is replicated.
//
//	pack.go      admits calls, proposes entries and distributes their results
//	call.go      the commands of one submission, and their outcomes
//	schedule.go  which commands go into the next entry
//	pace.go      when that entry is proposed
//	abandon.go   drops the commands that nobody waits for
//	usage.go     where the time of commands goes, and which accounts cause the work
//
// The tests here need no cluster. Those of the scheduler with real commands are in raftnode/writequeue_test.go.
//
// # Goroutines and locks
//
// Entries are proposed by the callers of Add, by the log's callback, and by one timer. A packer has one lock. It takes
// the locks of the budget and the recorder while it holds its own, and releases its own while it calls Log.Propose.
package writequeue
