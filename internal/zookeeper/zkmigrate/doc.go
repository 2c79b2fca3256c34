// Package zkmigrate moves znodes between ZooKeeper and Stave. It is a separate package so that applications that
// embed Stave do not link a ZooKeeper client.
//
// # Sources
//
// There are three sources and one writer. [Migrate] follows a running ensemble, [Import] takes the files of a stopped
// one, and [Copy] reads subtrees through a client connection. Each fills a zkdata.Tree. The replica (replica.go) writes
// the differences between that tree and Stave, which keeps its ZooKeeper ports closed until it has verified the digest.
//
// # Steps
//
// Package cutover has the phases of a live migration, and chooses each step. This package probes ZooKeeper, and has
// one method for each step.
//
// # Mirror
//
// The command joins the ensemble as an observer and replays its transactions in a private tree. It writes the
// changed rows to Stave, which computes ZooKeeper's digest from its own rows. A new command reads a new snapshot
// and writes the differences. Only the errors that isTransient lists are retried.
//
// # Fence
//
// An observer learns of a commit after it has happened, so stopping ZooKeeper could lose the last writes. Instead,
// a reconfiguration adds N voters without a process to the N real ones. From then on, ZooKeeper only commits what
// the command acknowledges in their name:
//
//  1. The command records in Stave that it may have fenced the ensemble, and requests the reconfiguration.
//  2. It keeps acknowledging for a moment, so that clients can read Stave's addresses from the configuration.
//  3. It writes a marker, and acknowledges nothing after it. The marker is the last transaction.
//  4. When the observer has applied the marker, the command flushes, and Stave verifies the digest.
//  5. The command disconnects. When the leader has closed its quorum port, it lets Stave serve.
//
// If the command or the leader fails in between, the ensemble has no quorum. The next attempt restores it by voting
// in the election for whatever the real servers vote for, and continues at step 2, or removes the fence.
package zkmigrate
