// Package zookeeper serves the znodes of a catalog over the ZooKeeper client protocol, as defined
// by zookeeper.jute in Apache ZooKeeper 3.8 and 3.9. The rules for writes are in package state.
//
// # Session order
//
// A connection executes its requests in the order of arrival. It serves reads from the local node's
// state. It submits consecutive writes as a batch, with each write assigned the session's next
// sequence number, and resubmits them until it has their results. The state machine executes a
// session's commands exactly once and strictly in order, so a leader election only delays requests.
//
// Resuming a session advances its sequence number past any request that may still be in flight on
// the previous connection. The node that resumes the session applies this change before it
// responds. It has therefore also applied everything that the client has seen.
//
// # Watches
//
// Requests read from a published state, called the view. A single goroutine receives each new state
// from the node. While holding the view's write lock, it queues the watch events for that state and
// then publishes the state. A request holds the read lock while it reads the view, sets its watch
// and queues its response.
//
// An event therefore precedes every response that reflects the change, and no change can occur
// between a read and the registration of its watch. If the node has skipped events, the server
// closes all connections. The clients then reconnect and restore their watches.
//
// The response to a write also precedes the events of later changes. Once a state includes a write in
// flight, the connection's events are held, and the responses are merged into them by zxid.
//
// Long work happens outside the lock, at a position in the connection's output that was fixed under
// the lock. A connection with many events gets a reference to a shared batch, which its writer
// encodes. A request that visits many znodes reserves the position of its response.
//
// # Overload
//
// The protocol has no way to request a retry, so overload delays a client instead of failing its
// requests: the server stops reading from the socket. Memory, CPU-heavy work and batches of writes
// are shared fairly among accounts. If a delay lasts too long, or a watch or an event cannot be
// kept, the server closes the connection, which every client recovers from.
//
// The server sends only responses and watch events, because some clients fail on any other frame. A
// ping gets one response, normally in its turn. While a request has waited for an eighth of the session
// timeout, pings overtake it, and a connection that has stopped reading buffers its input to find them.
// If that buffer is full, the client may time out and resume its session, as it would with ZooKeeper.
//
// # Session expiry
//
// A client assumes that its session is alive until it has received nothing for two thirds of the
// session timeout T. Any data from the node resets the client's timer, even if the node cannot
// reach a quorum. The node must therefore stop sending when it cannot renew the session. To decide
// when, it keeps a lease for each session, measured from the submission of the last successful
// renewal:
//
//	0            T/3 + 0.5 s                       T        T + 0.5 s      T + 1 s
//	|-- may send ---|------- holds all output -----|            |             |
//	renewal                                   closes the    the client    the cluster may
//	submitted                                 connection    has given up  expire the session
//
// A client thus stops relying on its session before any other client can observe that the session
// has expired. The guarantee does not hold if a process is paused or a message is delayed for more
// than half a second. Package test/model checks these rules.
// If the socket still has unsent data when the node must stop sending, the node resets the connection.
package zookeeper
