package interop;

import java.util.concurrent.CountDownLatch;
import org.apache.fluss.shaded.zookeeper3.org.apache.zookeeper.ZooKeeper;

/** Synchronizes with the thread that runs a client's watchers and callbacks. See FlussPatches. */
public final class EventThread {
    /** Waits until the client's watchers have handled the events of all writes that have returned. */
    public static void drain(ZooKeeper client) throws InterruptedException {
        CountDownLatch called = new CountDownLatch(1);
        client.exists("/", false, (code, path, context, stat) -> called.countDown(), null);
        called.await();
    }
}
