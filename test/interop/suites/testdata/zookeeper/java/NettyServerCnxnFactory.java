package org.apache.zookeeper.server;

/** Replaces ZooKeeper's other listener; see NIOServerCnxnFactory. */
public class NettyServerCnxnFactory extends NIOServerCnxnFactory { }
