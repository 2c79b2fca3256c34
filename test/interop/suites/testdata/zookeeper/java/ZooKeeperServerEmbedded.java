package org.apache.zookeeper.server.embedded;

/**
 * Replaces the interface of the same name with an empty one, so that a test that embeds a server fails
 * at once. With the substitute listeners, the original would hang or exit the JVM.
 */
public interface ZooKeeperServerEmbedded { }
