// Package znode defines the paths, ACLs, operations and events of the ZooKeeper tree.
//
// This package is unstable: its API may change in any release.
package znode
