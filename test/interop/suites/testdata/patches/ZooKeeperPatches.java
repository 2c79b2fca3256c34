/** Adapts the timing of ZooKeeper's tests. The argument is the directory for the patched classes. */
final class ZooKeeperPatches {
    private static final Patcher patcher = new Patcher();

    public static void main(String[] args) throws Exception {
        waitForIdleServer();
        patcher.write(args[0]);
    }

    /**
     * These tests expect consecutive zxids. In Stave, every log entry uses a zxid, and a new node appends an
     * entry of its own one second after its election.
     */
    private static void waitForIdleServer() throws Exception {
        for (String test : new String[] {"GetChildren2Test", "StatTest"}) {
            patcher.method("org.apache.zookeeper.test." + test, "setUp").insertAfter("Thread.sleep(3000L);");
        }
    }
}
