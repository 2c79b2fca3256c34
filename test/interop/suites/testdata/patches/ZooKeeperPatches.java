import javassist.CtMethod;

/** Adapts the timing of ZooKeeper's tests. The argument is the directory for the patched classes. */
final class ZooKeeperPatches {
    private static final String TESTS = "org.apache.zookeeper.test.";

    private static final Patcher patcher = new Patcher();

    public static void main(String[] args) throws Exception {
        waitForIdleServer();
        recordEventsFirst();
        stayConnectedAfterSasl();
        skipWaitAfterCallback();
        patcher.write(args[0]);
    }

    /**
     * These tests expect consecutive zxids. In Stave, every log entry uses a zxid, and a new node appends an
     * entry of its own one second after its election.
     */
    private static void waitForIdleServer() throws Exception {
        for (String test : new String[] {"GetChildren2Test", "StatTest"}) {
            patcher.method(TESTS + test, "setUp").insertAfter("Thread.sleep(3000L);");
        }
    }

    /** These watchers release the test before they record an event. Swap those steps. */
    private static void recordEventsFirst() throws Exception {
        for (String watcher : new String[] {"SessionTest$DupWatcher", "PersistentWatcherTest$1"}) {
            CtMethod process = patcher.method(TESTS + watcher, "process");
            Patcher.replaceCalls(process, "process", "");
            process.insertAfter("super.process($1);");
        }
    }

    /** This watcher takes a successful authentication for a disconnection, so a test can miss the connection. */
    private static void stayConnectedAfterSasl() throws Exception {
        patcher.method(TESTS + "ClientBase$CountdownWatcher", "process").insertBefore("""
                if ($1.getState() == org.apache.zookeeper.Watcher$Event$KeeperState.SaslAuthenticated) {
                    return;
                }""");
    }

    /** The test waits without a condition, so it hangs if its callback has already changed the context from 3 to 4. */
    private static void skipWaitAfterCallback() throws Exception {
        CtMethod test = patcher.method("org.apache.zookeeper.ZooKeeperTest", "testDeleteRecursiveAsync");
        Patcher.replaceCalls(test, "wait", """
                if (((java.util.concurrent.atomic.AtomicInteger) $0).get() == 3) {
                    $proceed();
                }""");
    }
}
