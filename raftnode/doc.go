// Package raftnode is the low-level embedding API: one node of a replicated catalog on
// hashicorp/raft, without a client or server. Most programs use stave.Start instead.
//
//	node, err := raftnode.Open(ctx, raftnode.Config{ID: "n1", Dir: dir, RaftAddr: addr, InitialCluster: peers})
//	res, err := node.Propose(ctx, catalog.RescaleTable{Table: "shop.orders", Buckets: 8})
//	st, err := node.Read(ctx, raftnode.Linearizable)
//	sub, err := node.Watch(watch.Options{From: st.Revision()})
//	<-node.Done()
//
// # Guarantees
//
// A command that Propose acknowledged is durable on a majority and took effect exactly
// once, even if it was retried. A Linearizable read on any node sees every command
// acknowledged before it began. A node never exits its host process. If it cannot
// continue, because its log is damaged or holds a command of a newer build, it stops,
// reports the reason through Done and Err, and leaves its files unchanged.
//
// # Clients in other processes
//
// A node serves only calls from its own process. For package client, tablet servers, the
// stave command and HTTP, start the node with stave.Start; Server.Node returns it.
//
// # Packages below
//
// internal/consensus keeps the log, elects the leader and confirms leadership for reads;
// see docs/CONSENSUS.md. This package adds the catalog as the state machine, commands that
// take effect exactly once, reads at three levels, the tasks of a leader, and replicas
// that compare their states.
package raftnode
