package org.apache.curator.test;

import interop.Launcher;
import java.io.Closeable;
import java.io.File;
import java.io.IOException;

/**
 * Replaces Curator's class of the same name, which runs ZooKeeper inside the test's JVM. This one
 * sends the same configuration to the launcher in launcher.go, which runs a server process.
 */
public class TestingServer implements Closeable {
    private final InstanceSpec spec;
    private boolean started;
    private boolean closed;

    public TestingServer() throws Exception {
        this(true);
    }

    public TestingServer(boolean start) throws Exception {
        this(-1, start);
    }

    public TestingServer(int port) throws Exception {
        this(port, true);
    }

    public TestingServer(int port, boolean start) throws Exception {
        this(port, null, start);
    }

    public TestingServer(int port, File directory) throws Exception {
        this(port, directory, true);
    }

    public TestingServer(int port, File directory, boolean start) throws Exception {
        this(new InstanceSpec(directory, port < 0 ? Launcher.reserve() : port, 0, 0, true, -1), start);
    }

    public TestingServer(InstanceSpec spec, boolean start) throws Exception {
        this.spec = spec;
        if (start) {
            start();
        }
    }

    public int getPort() {
        return spec.getPort();
    }

    public File getTempDirectory() {
        return spec.getDataDirectory();
    }

    public String getConnectString() {
        return spec.getConnectString();
    }

    /** Starts the server, unless it has been started before. */
    public synchronized void start() throws Exception {
        if (!started) {
            launch("start");
        }
    }

    public synchronized void stop() throws IOException {
        // After close, the port may belong to another instance.
        if (started && !closed) {
            Launcher.call("stop", "clientPort=" + getPort());
        }
    }

    /** Restarts the server with the same port and data. */
    public synchronized void restart() throws Exception {
        if (closed) {
            throw new IllegalStateException("the server on port " + getPort() + " is closed");
        }
        stop();
        launch(Boolean.getBoolean("interop.asyncRestart") ? "start?async" : "start");
    }

    @Override
    public synchronized void close() throws IOException {
        stop();
        if (started && !closed) {
            closed = true;
            if (spec.deleteDataDirectoryOnClose()) {
                DirectoryUtils.deleteRecursively(getTempDirectory());
            }
        }
    }

    private void launch(String action) throws Exception {
        StringBuilder settings = new StringBuilder();
        try (QuorumConfigBuilder config = new QuorumConfigBuilder(spec)) {
            config.buildConfigProperties(0).forEach((key, value) -> settings.append(key + "=" + value + "\n"));
        }
        Launcher.call(action, settings + Launcher.properties());
        started = true;
    }
}
