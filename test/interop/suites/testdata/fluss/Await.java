package interop;

import java.time.Duration;
import java.util.Map;
import java.util.concurrent.CountDownLatch;
import org.apache.fluss.cluster.rebalance.RebalancePlanForBucket;
import org.apache.fluss.cluster.rebalance.RebalanceStatus;
import org.apache.fluss.metadata.TableBucket;
import org.apache.fluss.server.coordinator.CoordinatorServer;
import org.apache.fluss.server.coordinator.event.AccessContextEvent;
import org.apache.fluss.server.log.LogTablet;
import org.apache.fluss.server.log.remote.RemoteLogManager;
import org.apache.fluss.shaded.zookeeper3.org.apache.zookeeper.ZooKeeper;
import org.apache.fluss.testutils.common.CommonTestUtils;
import org.junit.jupiter.api.Assertions;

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

    /** Waits until a leader has loaded the manifest of a bucket's remote log. */
    public static void remoteLog(RemoteLogManager manager, TableBucket bucket) {
        CommonTestUtils.retry(
                Duration.ofMinutes(1), () -> Assertions.assertDoesNotThrow(() -> manager.remoteLogTablet(bucket)));
    }

    /** Registers a rebalance on the coordinator's event thread, and waits for that call. */
    public static void registerRebalance(
            CoordinatorServer server, String id, Map<TableBucket, RebalancePlanForBucket> plan, RebalanceStatus status)
            throws Exception {
        AccessContextEvent<Void> event = new AccessContextEvent<>(context -> {
            server.getRebalanceManager().registerRebalance(id, plan, status);
            return null;
        });
        server.getCoordinatorEventProcessor().getCoordinatorEventManager().put(event);
        event.getResultFuture().get();
    }
}
