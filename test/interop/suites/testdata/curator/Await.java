package interop;

import java.util.concurrent.CountDownLatch;
import org.apache.zookeeper.ZooKeeper;

/** Waits for Curator's background threads. The code that CuratorPatches inserts cannot contain lambdas. */
public final class Await {
    /** Waits until a cache that rereads after each watch event reflects all of the client's writes that have returned. */
    public static void refresh(ZooKeeper client) throws InterruptedException {
        roundTrip(client); // the watchers have sent their reads
        roundTrip(client); // the callbacks of those reads have run
    }

    private static void roundTrip(ZooKeeper client) throws InterruptedException {
        CountDownLatch called = new CountDownLatch(1);
        client.exists("/", false, (code, path, context, stat) -> called.countDown(), null);
        called.await();
    }
}
