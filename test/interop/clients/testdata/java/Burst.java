import java.util.concurrent.CountDownLatch;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;
import org.apache.zookeeper.CreateMode;
import org.apache.zookeeper.Watcher.Event.KeeperState;
import org.apache.zookeeper.ZooDefs;
import org.apache.zookeeper.ZooKeeper;

/** Creates znodes at once. Arguments: ADDRESS TIMEOUT_SECONDS COUNT BYTES. See runProgram for the dialog. */
public class Burst {
  public static void main(String[] args) throws Exception {
    var results = System.out;
    System.setOut(System.err); // for the client's log

    var disconnected = new AtomicBoolean();
    var client = new ZooKeeper(args[0], 1000 * Integer.parseInt(args[1]), event -> {
      if (event.getState() != KeeperState.SyncConnected) {
        disconnected.set(true);
      }
    });
    client.exists("/", false);
    results.println("connected");
    System.in.read();

    int count = Integer.parseInt(args[2]);
    var data = new byte[Integer.parseInt(args[3])];
    var failed = new AtomicInteger();
    var done = new CountDownLatch(count);
    for (int i = 0; i < count; i++) {
      client.create("/" + i, data, ZooDefs.Ids.OPEN_ACL_UNSAFE, CreateMode.PERSISTENT, (code, path, context, name) -> {
        if (code != 0) {
          failed.incrementAndGet();
        }
        done.countDown();
      }, null);
    }
    done.await();
    results.println(failed + " " + disconnected);
    client.close();
  }
}
