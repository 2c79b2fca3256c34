// Package model checks the rules of consensus for every order of events, within bounds.
//
// It has five small models: changes of the voters (voters.go), entries that are used
// before they are on the disk (disk.go), linearizable reads (reads.go), snapshots for a
// follower (install.go) and restores (restore.go). A model consists of a state, the
// possible steps, and promises. explore visits every reachable state.
//
// Each rule that Stave adds to raft is a guard, a field of the model's rules. With all
// guards on, no promise may break. With one guard off, a test expects that the promise
// it protects breaks; testdata describes the shortest sequence of steps to it.
//
// Ordinary tests use small bounds, and 'make model' (go test -full) uses larger ones
// that take minutes. docs/MODEL.md describes the limits of the models, and the code of
// each guard.
package model
