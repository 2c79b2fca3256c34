// Package router takes a row to the leader of its bucket. It reaches the cluster only through [Cluster].
//
//   - A route takes its partition ID and its bucket count from one layout. The cache tolerates responses in any order,
//     and a stale one never brings a dropped partition back (cache.go).
//   - All callers that need a partition share one lookup, and concurrent lookups share their requests (find.go).
//   - The code of a server's response decides whether a request is sent again, and what is evicted (react.go). A
//     request with a stale bucket count is never repeated: its rows are routed again.
//   - A request that may have been executed is repeated only if the caller has allowed that (deliver.go).
//   - A blocked request is canceled only once the cluster names another leader, never by a timeout (attempt.go).
package router
