package report

// missed explains missed goals in one line each: what limits the result, and what was tried. The
// keys are the goal IDs in goals.go. RESULTS.md shows an explanation only while its goal is missed.
// After an edit, run "make bench NAME=report".
var missed = map[string]string{
	"slow-write-1": "In virtual time, a single write waits only for one sync and two round trips (`go test -v " +
		"./test/latency`). The rest is CPU time and thread wakeups; see the cost of a single write.",
	"slow-write-16": "The shortfall is smaller than the range of the repetitions.",
	"slow-write-256": "The limit is CPU time, as on the fast disk. In virtual time, 256 callers on the leader " +
		"wait no longer than one does.",
	"slow-latency-p50": "A write waits for half of the previous entry and then for its own. In a trace, an entry took " +
		"4.9 ms, of which the sync was 4.1, and the client's call added 1 ms. Starting entries as soon as the disk is " +
		"free changed the median by less than 2%.",
	"slow-latency-p99": "Never waiting for callers lowers it by a sixth in virtual time, but not measurably here.",
	"latency-p50": "At the cost of a single write, this rate would take more than the two cores, so writes " +
		"queue for CPU time.",
	"listener-follower": "Forwarding to the leader and the commit notification add more than half to the CPU time of " +
		"a write. In ZooKeeper, a write on a follower is about as fast as one on the leader.",
	"clients-256": "The limit is CPU time. Compared with a plain TCP connection, a gRPC stream adds about 35 µs to " +
		"a write on the leader, and as much on the client, which is a third of a write through the ZooKeeper port. " +
		"`make bench NAME=ladder` measures each layer.",
	"clients-1024":      "The limit is CPU time, as with 256 separate clients.",
	"slow-clients-256":  "The limit is CPU time, as on the fast disk.",
	"slow-clients-1024": "The limit is CPU time, as on the fast disk.",
	"write-256": "The four processes share the cores, and no function dominates the profile. A write takes " +
		"0.05 messages between nodes, 0.03 syncs and 56 allocations (`go test -bench . ./inproc` in `bench`), " +
		"so larger batches would save little.",
	"embedded-write-1": "A write takes four messages and three syncs, which is the minimum for three nodes. " +
		"System calls take a quarter of the CPU time, and the three state machines a fifth.",
	"embedded-write-256": "Decoding and applying each command on three nodes takes 40% of the CPU time. " +
		"All allocations together take 15%.",
	"embedded-read-256": "The goal allows a third of the present CPU time, but `Client.Get` is only 46% of the " +
		"profile. The caller's timeout is 20%, and the rest is mostly ReadIndex rounds and the scheduler.",
	"restart": "The time follows the speed of the machine.",
}
