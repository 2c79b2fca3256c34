//go:build !stave_next

package raftnode

// nextBuildTasks returns no tasks. Only builds with the stave_next tag have additional tasks.
func (d *leaderDuties) nextBuildTasks() []leaderTask { return nil }
