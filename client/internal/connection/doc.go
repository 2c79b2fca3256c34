// Package connection keeps one healthy connection to the right cluster. It knows nothing about requests: a user
// acquires the link for each attempt, and reports what it has observed. docs/internals/clients.md gives the reasons
// for its rules.
//
//   - A [Pool] has at most one current [Link], and dials one address at a time. A link never reconnects, so its node
//     cannot change during an attempt.
//   - Nodes are identified by their Raft group, never by their address. The first round of dials selects the group, and
//     the nodes of any other are ignored (discover.go).
//   - Slowness causes no dial. The pool looks for another link only if its own breaks, or has a fault: the node is
//     silent for [MaxSilence] while a response is due, or keeps rejecting calls (liveness.go).
//   - A search dials in rounds, whose distance doubles until a call is served. It keeps the faulty link until it has
//     found another one (search.go), in the order of the address book (addresses.go).
//   - The pool then retires the old link. It closes a silent one at once, which fails the attempts on it. It closes
//     any other once the attempts that could not be repeated have finished.
//   - A healthy link is left only for the leader or for the node in this process, and never by a whole fleet at once
//     (move.go).
//
// The pool also owns the lifetime of the client: [Pool.Go] starts the goroutines that [Pool.Close] waits for.
package connection
