//go:build !stave_next

package raftnode

// nextTasks returns no tasks. Only builds with the stave_next tag have additional tasks.
func (n *Node) nextTasks() []leaderTask { return nil }
