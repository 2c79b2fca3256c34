// Package node tests package stave through its public API: starting, securing, backing up, restoring and closing a
// node, and how it behaves inside another program.
package node
