package org.apache.zookeeper.server;

import interop.Launcher;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.InetSocketAddress;
import java.util.Map;

/**
 * Replaces ZooKeeper's listener with one that launches a server process. Tests change the system
 * property that selects a listener, so both listeners are replaced, and no test can serve clients from
 * its own JVM.
 *
 * <p>The test's ZooKeeperServer only provides settings. It is not exposed, so that a test that inspects
 * the server fails instead of checking an unused object.
 */
public class NIOServerCnxnFactory extends ServerCnxnFactory {
    private InetSocketAddress address;
    private int connectionsPerHost;

    @Override
    public void configure(InetSocketAddress address, int connectionsPerHost, int backlog, boolean secure) {
        if (secure) {
            throw unavailable();
        }
        this.address = address;
        this.connectionsPerHost = connectionsPerHost;
    }

    @Override
    public void startup(ZooKeeperServer server, boolean start) throws IOException {
        Launcher.call("start", String.join("\n",
                "clientPort=" + getLocalPort(),
                "dataDir=" + server.getTxnLogFactory().getSnapDir().getAbsoluteFile().getParent(),
                "tickTime=" + server.getTickTime(),
                "minSessionTimeout=" + server.getMinSessionTimeout(),
                "maxSessionTimeout=" + server.getMaxSessionTimeout(),
                "maxClientCnxns=" + Math.max(0, connectionsPerHost),
                Launcher.properties()));
    }

    @Override
    public void shutdown() {
        try {
            Launcher.call("stop", "clientPort=" + getLocalPort());
        } catch (IOException e) {
            throw new UncheckedIOException(e);
        }
    }

    @Override
    public int getLocalPort() {
        return address.getPort();
    }

    @Override
    public InetSocketAddress getLocalAddress() {
        return address;
    }

    private static RuntimeException unavailable() {
        return new UnsupportedOperationException("the server runs in another process");
    }

    @Override
    public void start() {
        throw unavailable();
    }

    @Override
    public void join() {
        throw unavailable();
    }

    @Override
    public void reconfigure(InetSocketAddress address) {
        throw unavailable();
    }

    @Override
    public void closeAll(ServerCnxn.DisconnectReason reason) {
        throw unavailable();
    }

    @Override
    public int getMaxClientCnxnsPerHost() {
        throw unavailable();
    }

    @Override
    public void setMaxClientCnxnsPerHost(int max) {
        throw unavailable();
    }

    @Override
    public int getSocketListenBacklog() {
        throw unavailable();
    }

    @Override
    public void resetAllConnectionStats() {
        throw unavailable();
    }

    @Override
    public Iterable<ServerCnxn> getConnections() {
        throw unavailable();
    }

    @Override
    public Iterable<Map<String, Object>> getAllConnectionInfo(boolean brief) {
        throw unavailable();
    }
}
