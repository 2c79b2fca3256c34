// Package keys implements the commands for keys and locks: kv, lock and session.
package keys
