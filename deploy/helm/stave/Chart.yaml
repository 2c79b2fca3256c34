apiVersion: v2
name: stave
description: A Raft-replicated metadata store that replaces ZooKeeper
type: application
version: 0.1.0
appVersion: 0.1.0
home: https://github.com/stavedb/stave
keywords: [metadata, raft, zookeeper, fluss]
