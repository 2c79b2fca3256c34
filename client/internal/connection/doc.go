// Package connection keeps one healthy connection to the right cluster. It knows nothing about requests: a user
// acquires the link for each attempt, and reports what it has observed. docs/internals/clients.md gives the reasons
// for its rules.
//
//   - A [Pool] has at most one current [Link], and dials one address at a time. A link never reconnects, so its node
//     cannot change during an attempt.
//   - Nodes are identified by their Raft group, never by their address. The first round of dials selects the group, and
//     the nodes of any other are ignored (discover.go).
//   - Slowness causes no dial. The pool searches for another link only if its own breaks, or has a fault: the node is
//     silent while a response is due, or keeps rejecting calls. The limit on silence is [MaxSilence]. A hurried
//     renewal shortens it, and a false alarm or an announced break lengthens it (liveness.go).
//   - A search dials in rounds, whose interval doubles until a call is served. It keeps the faulty link until it has
//     found another one, which after silence may lead to the same node (search.go, addresses.go).
//   - The pool then retires the old link. It closes a silent one at once, which fails the attempts on it. A rejecting
//     one waits for the attempts that could not be repeated, and a healthy one for all.
//   - A healthy link is left for the leader or the node in this process, but never by a whole fleet at once. It is
//     also left for a watch that needs another node's history (move.go), and when the token changes.
//
// The pool also owns the lifetime of the client: [Pool.Go] starts the goroutines that [Pool.Close] waits for.
package connection
