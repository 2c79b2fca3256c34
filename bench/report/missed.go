package report

// missed explains missed goals in one line each: what limits the result, and what was tried. The
// keys are the goal IDs in goals.go. RESULTS.md shows an explanation only while its goal is missed.
// After an edit, run "make bench-report".
var missed = map[string]string{
	"write-1": "A write passes through gRPC and hashicorp/raft's goroutines on three nodes, which takes " +
		"50 to 70 context switches, and 45% of the CPU time is in the kernel. On a memory file " +
		"system, the latency is a third lower. fdatasync, prewritten log segments and GOMAXPROCS=1 " +
		"each gained less than 10%. At 1,000 writes/s, a scheduler trace showed the whole virtual " +
		"machine pausing for about 4 ms every 100 ms, which accounts for much of the p99 latency and " +
		"suggests a CPU quota on its host.",
	"write-256": "The four processes share the cores, and no function dominates the profile. Applying each " +
		"command on three nodes takes 35% of the CPU time (a quarter of that is MessagePack " +
		"decoding), the client 19%, and the log 8%. Smaller B-tree nodes and prewritten log " +
		"segments gained less than 10%.",
	"write-1024": "The limit is the same as with 256 callers. The goal allows about 25 µs of CPU time per write, " +
		"and the three state machines and the client alone need about that much.",
	"write-rpc-16": "Requests arrive one at a time, so a log entry carries only a few commands but costs a " +
		"sync on every node. Allowing only one small entry in flight gained 15%, but would add up " +
		"to a round trip to each write on a slow network.",
	"write-rpc-1024": "Per-call work in the client and the leader, mostly in gRPC, takes 70% of the CPU time. " +
		"ZooKeeper's protocol has no per-call headers or streams. Four times as many gRPC workers " +
		"gained 10%, and only up to that number of callers.",
	"read-256": "More than half of the CPU time is in the load generator, which creates a context, wakes " +
		"a goroutine and decodes a message for each call. Encoding each request only once and " +
		"merging small batches gained 15 to 20%.",
	"watch-100": "Each round starts with a single write, and then needs one gRPC message per client. " +
		"Static flow control windows and immediate commit notifications are already included.",
	"watch-1000": "Each delivery is a separate write and read on its own connection. The kernel, gRPC and " +
		"the Go scheduler take 70% of the CPU time. A bare gRPC fan-out without Raft or event " +
		"decoding reached about 58,000/s in a separate run.",
	"restart": "Each node decodes the snapshot, builds its indexes and checks every invariant, in about " +
		"equal shares, and three nodes share the cores. Storing partitions column by column halved " +
		"the CPU time.",
}
