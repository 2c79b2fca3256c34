// Package command has what all commands of the stave binary share.
//
// An [Invocation] is one command line, with its streams and global flags. [Invocation.Subcommand] turns an [Action]
// into a command that gets a [Connection] to the cluster, and [Invocation.Show] prints the response as a [Grid] or
// as JSON. The error of an action determines the exit code: see [Usagef], [Localf] and [ExitCode].
package command
