// Package migration tests the "stave zookeeper" commands that move data against real ZooKeeper. It also tests
// ZooKeeper's command-line client against Stave.
package migration
