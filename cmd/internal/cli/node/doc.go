// Package node implements the commands that run nodes: server and dev.
package node
