// Package admin implements the commands that secure and operate a cluster: cert, access, health, cluster,
// snapshot, recover, debug, bench and version.
package admin
