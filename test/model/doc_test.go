// Package model is a bounded model checker for Stave's consensus and replication rules. It explores
// every interleaving of events within the bounds.
//
// There are ten small models:
//
//   - membership changes (voters_test.go)
//   - copied and rolled-back directories (copies_test.go)
//   - entries that are used before they are synced (disk_test.go)
//   - linearizable reads (reads_test.go)
//   - snapshot installation (install_test.go)
//   - restores (restore_test.go)
//   - the order of writes in a ZooKeeper session (sessions_test.go)
//   - the expiration of ZooKeeper sessions (sessions_test.go)
//   - the replication of a bucket by tablet servers (replication_state_test.go and its neighbors)
//   - the copy and the switch of a reshard (reshard_test.go)
//
// A model consists of a state, the possible steps and the properties that must hold. The explore
// function visits every reachable state.
//
// Each rule that Stave adds to Raft, and each rule of bucket replication, is represented by a
// boolean field, such as diskRules.AppliesSynced. With all rules on, every property must
// hold. With any one rule off, the tests expect a violation of the property that the rule
// protects. The shortest counterexamples are in testdata.
//
// By default, the tests use small bounds. 'make suite NAME=model' (go test -full) uses larger bounds and takes
// minutes. docs/internals/model.md describes the limits of the models and where each rule is
// implemented.
package model
