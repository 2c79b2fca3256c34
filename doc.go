// Package stave embeds a Stave node in a Go program.
//
// Stave is a Raft-replicated metadata store for systems whose tables have partitions and buckets.
// [Start] runs a node with everything that the stave binary offers, and [Server.Client] returns the
// standard client, connected in process:
//
//	srv, err := stave.Start(ctx, stave.Config{Dir: dir})
//	if err != nil {
//		return err
//	}
//	defer srv.Close()
//	err = srv.Client().CreateDatabase(ctx, "shop")
//
// That node opens no port. Set [Config.Peers] to start a cluster, or [Config.Join] to join one.
//
// # Choosing an API
//
//   - To execute a command exactly once, or to read an object, use the typed methods of client.Client.
//   - To send rows, use client.Router.Do or client.Router.DoAll.
//   - To run work in one process at a time, use client.Session.Lock or client.Election.
//   - To follow changes, use client.Client.OpenCache, client.Client.WatchKeys or client.Client.Watch.
//   - To manage members, backups and machines, use package admin.
//   - To serve buckets, call tablet.Start with a tablet.Store on shared storage, or a tablet.LogStore on local disks.
//
// # Related packages
//
//   - [github.com/stavedb/stave/client]: reads, writes, watches, locks, elections, and row routing.
//   - [github.com/stavedb/stave/catalog]: the commands, rows and errors that the client uses.
//   - [github.com/stavedb/stave/tablet]: the lease, replication and request checks of a server that stores buckets.
//   - [github.com/stavedb/stave/stavetest]: an in-memory cluster for tests.
//   - [github.com/stavedb/stave/certs]: issuing and loading certificates.
//   - [github.com/stavedb/stave/s3backup]: backups in an object store.
//   - [github.com/stavedb/stave/raftnode]: the low-level node, without a client or server.
//
// This package is stable.
package stave
