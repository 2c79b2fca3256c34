package org.apache.curator.test;

import java.io.Closeable;
import java.util.Collection;
import java.util.Map;
import org.opentest4j.TestAbortedException;

/**
 * Replaces Curator's class of the same name, and skips every test that uses it. Such a test would
 * run a ZooKeeper ensemble inside its JVM, and pass without contacting the server under test.
 */
public class TestingCluster implements Closeable {
    public TestingCluster(InstanceSpec... specs) {
        throw new TestAbortedException("the test needs an in-process ZooKeeper ensemble");
    }

    public TestingCluster(int size) {
        this();
    }

    public TestingCluster(Collection<InstanceSpec> specs) {
        this();
    }

    public TestingCluster(Map<InstanceSpec, Collection<InstanceSpec>> specs) {
        this();
    }

    @Override
    public void close() {}
}
