import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicIntegerArray;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.locks.InterProcessMutex;
import org.apache.curator.framework.state.ConnectionState;
import org.apache.curator.retry.RetryForever;
import org.apache.zookeeper.KeeperException;
import org.apache.zookeeper.Watcher;
import org.apache.zookeeper.data.Stat;

/**
 * Runs two lock contenders, a writer and a watcher, each with its own session. The argument is the connection
 * string. Each successful operation prints the name of its client. When standard input is closed, the program runs
 * its final checks. It exits with status 1 as soon as a check fails.
 *
 * <p>The clients share a JVM so that the checks can rely on its memory instead of clocks.
 */
public final class CuratorClients {
    private static final int ZNODES = 500;
    private static final long INTERVAL_MS = 20;

    private record Client(String name, CuratorFramework curator, long session) {}

    private interface Task {
        void run() throws Exception;
    }

    private static final List<Client> clients = new ArrayList<>();
    private static final AtomicIntegerArray written = new AtomicIntegerArray(ZNODES);
    private static final AtomicIntegerArray watched = new AtomicIntegerArray(ZNODES);
    private static volatile boolean stopping;

    public static void main(String[] args) throws Exception {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        });
        Client first = connect(args[0], "contender 1"), second = connect(args[0], "contender 2");
        Client writer = connect(args[0], "writer"), watcher = connect(args[0], "watcher");

        // One lock stays with the first contender while the second waits. Another changes hands all the time.
        InterProcessMutex held = new InterProcessMutex(first.curator, "/locks/held");
        held.acquire();
        CountDownLatch released = new CountDownLatch(1);
        Thread waiting = start(() -> {
            new InterProcessMutex(second.curator, "/locks/held").acquire();
            check(released.getCount() == 0, "the held lock has two holders");
        });
        AtomicInteger holders = new AtomicInteger();
        for (int i = 0; i < ZNODES; i++) {
            writer.curator.create().creatingParentsIfNeeded().forPath(path(i));
        }
        watch(watcher);
        List<Thread> tasks = List.of(
                start(() -> contend(first, holders)),
                start(() -> contend(second, holders)),
                start(() -> write(writer)));

        System.in.readAllBytes();
        stopping = true;
        for (Thread task : tasks) {
            join(task, "a client did not finish its last operation");
        }
        for (int i = 0; i < ZNODES; i++) {
            awaitEvent(i);
            checkVersion(writer, i, written.get(i));
        }
        released.countDown();
        held.release();
        join(waiting, "the held lock was not handed over");
        for (Client client : clients) {
            long session = session(client.curator);
            check(session == client.session, "%s had session %#x, and has %#x", client.name, client.session, session);
        }
        System.exit(0);
    }

    private static Client connect(String address, String name) throws Exception {
        CuratorFramework curator = CuratorFrameworkFactory.newClient(address, new RetryForever(100));
        curator.getConnectionStateListenable().addListener((c, state) -> {
            if (state == ConnectionState.LOST) {
                start(() -> check(false, "%s lost its session", name)); // Curator would swallow the exception
            }
        });
        curator.start();
        curator.blockUntilConnected();
        Client client = new Client(name, curator, session(curator));
        clients.add(client);
        return client;
    }

    private static long session(CuratorFramework curator) throws Exception {
        return curator.getZookeeperClient().getZooKeeper().getSessionId();
    }

    private static void contend(Client client, AtomicInteger holders) throws Exception {
        InterProcessMutex lock = new InterProcessMutex(client.curator, "/locks/busy");
        while (!stopping) {
            lock.acquire();
            check(holders.incrementAndGet() == 1, "the busy lock has two holders");
            System.out.println(client.name);
            Thread.sleep(INTERVAL_MS);
            holders.decrementAndGet();
            lock.release();
        }
    }

    /** Changes the znodes in turn. It waits for a znode's previous event, so that no change can hide a lost event. */
    private static void write(Client client) throws Exception {
        for (int i = 0; !stopping; i = (i + 1) % ZNODES) {
            awaitEvent(i);
            try {
                client.curator.setData().withVersion(written.get(i)).forPath(path(i));
            } catch (KeeperException.BadVersionException e) {
                checkVersion(client, i, written.get(i) + 1); // Curator repeated a write that had succeeded
            }
            written.incrementAndGet(i);
            System.out.println(client.name);
            Thread.sleep(INTERVAL_MS);
        }
    }

    /** Reads a znode again only after an event for it, and not after a reconnection. */
    private static void watch(Client client) throws Exception {
        BlockingQueue<String> changed = new LinkedBlockingQueue<>();
        Watcher watcher = event -> {
            if (event.getType() == Watcher.Event.EventType.NodeDataChanged) {
                changed.add(event.getPath());
            }
        };
        client.curator.sync().forPath("/"); // this session's server may not have the new znodes yet
        for (int i = 0; i < ZNODES; i++) {
            client.curator.getData().usingWatcher(watcher).forPath(path(i));
        }
        start(() -> {
            while (true) {
                String path = changed.take();
                Stat stat = new Stat();
                client.curator.getData().storingStatIn(stat).usingWatcher(watcher).forPath(path);
                watched.set(Integer.parseInt(path.substring(path.lastIndexOf('/') + 1)), stat.getVersion());
                System.out.println(client.name);
            }
        });
    }

    private static void awaitEvent(int i) throws Exception {
        for (long start = System.nanoTime(); watched.get(i) != written.get(i); Thread.sleep(INTERVAL_MS)) {
            check(System.nanoTime() - start < TimeUnit.MINUTES.toNanos(1),
                    "the watcher saw version %d of %s, want %d", watched.get(i), path(i), written.get(i));
        }
    }

    private static void checkVersion(Client client, int i, int want) throws Exception {
        int got = client.curator.checkExists().forPath(path(i)).getVersion();
        check(got == want, "%s has version %d, want %d", path(i), got, want);
    }

    private static String path(int i) {
        return "/watched/" + i;
    }

    private static Thread start(Task task) {
        Thread thread = new Thread(() -> {
            try {
                task.run();
            } catch (Exception e) {
                throw new IllegalStateException(e);
            }
        });
        thread.start();
        return thread;
    }

    private static void join(Thread thread, String problem) throws Exception {
        thread.join(TimeUnit.MINUTES.toMillis(1));
        check(!thread.isAlive(), problem);
    }

    private static void check(boolean condition, String format, Object... args) {
        if (!condition) {
            throw new AssertionError(format.formatted(args));
        }
    }
}
