// Package call takes one request to its outcome. Its errors keep one promise: a write that may have been executed fails
// only with catalog.ErrOutcomeUnknown.
//
//   - A call makes attempts until one has a final response, another one would be unsafe, or its time is up (call.go).
//     The verdict of an attempt says whether it may have been executed, and the kind of the call says whether it may
//     then be repeated (classify.go).
//   - A write keeps its client ID and sequence number across attempts, so the cluster executes it at most once
//     (registration.go). If its caller gives up while it is in doubt, it is canceled later, or its result is retrieved
//     (outcome.go).
//   - All calls share one budget, which failures shrink and served calls restore. A new link only ends its
//     pauses. Renewals are exempt (budget.go).
//   - Concurrent commands and reads share messages, but each is retried on its own (batch.go). A node in this process
//     is called without a message (direct.go).
//   - A call does not choose its node. It reports responses and rejections to package connection, and makes its next
//     attempt on whichever link is current.
//
// If a node falls silent during a write, the attempt therefore waits until the node responds, the deadline passes, or
// package connection replaces and closes the link. In the last case, the call repeats the write on the new link, with
// the same sequence number. A write without one, such as a change of the members, fails with an unknown outcome.
package call
