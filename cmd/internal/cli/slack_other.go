//go:build !linux

package cli

// restartWithTimerSlack does nothing, because only Linux has a timer slack.
func restartWithTimerSlack() {}
