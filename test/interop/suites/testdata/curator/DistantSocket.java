package org.apache.zookeeper;

import java.io.IOException;
import java.net.InetSocketAddress;
import java.util.Queue;
import org.apache.zookeeper.client.ZKClientConfig;

/** Adds the latency of a network to a client's connection. See distantTests in suites.go. */
public final class DistantSocket extends ClientCnxnSocketNIO {
    private static final long CONNECT_MILLIS = 500;
    private static final long IO_MILLIS = 20;

    public DistantSocket(ZKClientConfig config) throws IOException {
        super(config);
    }

    @Override
    void connect(InetSocketAddress address) throws IOException {
        try {
            Thread.sleep(CONNECT_MILLIS);
        } catch (InterruptedException e) {
            throw new IOException(e);
        }
        super.connect(address);
    }

    @Override
    void doIO(Queue<ClientCnxn.Packet> pending, ClientCnxn connection) throws InterruptedException, IOException {
        Thread.sleep(IO_MILLIS);
        super.doIO(pending, connection);
    }
}
