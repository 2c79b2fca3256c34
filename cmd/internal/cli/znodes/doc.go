// Package znodes implements the zookeeper command, which inspects, repairs and migrates znodes.
package znodes
