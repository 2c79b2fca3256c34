package interop;

import java.time.Duration;
import java.util.concurrent.CountDownLatch;
import org.apache.fluss.server.log.LogTablet;
import org.apache.fluss.shaded.zookeeper3.org.apache.zookeeper.ZooKeeper;
import org.apache.fluss.testutils.common.CommonTestUtils;

/** Waits for Fluss's background threads. The code that FlussPatches inserts cannot contain lambdas. */
public final class Await {
    /** Waits until the client's watchers have handled the events of all writes that have returned. */
    public static void watchers(ZooKeeper client) throws InterruptedException {
        // One thread runs the watchers and the callbacks, in order.
        CountDownLatch called = new CountDownLatch(1);
        client.exists("/", false, (code, path, context, stat) -> called.countDown(), null);
        called.await();
    }

    /** Waits until a leader knows that all of its closed segments are in remote storage. */
    public static void remoteSegments(LogTablet log) {
        long lastClosedOffset = log.activeLogSegment().getBaseOffset() - 1;
        CommonTestUtils.waitUntil(
                () -> log.canFetchFromRemoteLog(lastClosedOffset), Duration.ofMinutes(2), "a segment was not copied");
    }
}
