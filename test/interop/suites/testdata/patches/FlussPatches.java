import javassist.CtMethod;

/** Removes races from Fluss's tests. The argument is the directory for the patched classes. */
final class FlussPatches {
    private static final String SERVER = "org.apache.fluss.server.";

    private static final Patcher patcher = new Patcher();

    public static void main(String[] args) throws Exception {
        letWatcherSeeEmptyTable();
        waitForPartition();
        deleteShortLivedSnapshot();
        disableIsrTimer();
        patcher.write(args[0]);
    }

    /**
     * Fluss creates a table's znode without data, and then sets the data. Its watcher overlooks the table unless
     * it reads the znode in between. This is a race in the coordinator itself, so any test can lose it.
     * See https://github.com/apache/fluss/pull/2710.
     */
    private static void letWatcherSeeEmptyTable() throws Exception {
        patcher.method(SERVER + "zk.ZooKeeperClient", "registerFirstSchema")
                .insertAfter("interop.EventThread.drain(zkClient.getZookeeperClient().getZooKeeper());");
    }

    /** The test inspects the coordinator without waiting for it to learn of a new partition. */
    private static void waitForPartition() throws Exception {
        CtMethod test = patcher.method(SERVER + "coordinator.rebalance.RebalanceManagerITCase", "testBuildClusterModel");
        Patcher.afterCalls(test, "createPartition", """
                Object table = $1.getZooKeeperClient().getTable($2).get();
                long tableId = ((org.apache.fluss.server.zk.data.TableRegistration) table).tableId;
                $1.waitUntilTablePartitionReady(tableId, $_);""");
    }

    /** The test leaves a snapshot with a TTL of 1 s, and a later test counts the expired snapshots. */
    private static void deleteShortLivedSnapshot() throws Exception {
        patcher.method(SERVER + "coordinator.producer.ProducerOffsetsManagerTest", "testRegisterSnapshotWithCustomTtl")
                .insertAfter("manager.deleteSnapshot(\"test-manager-custom-ttl\");");
    }

    /** These tests shrink the ISR themselves, and fail if a timer does so first. */
    private static void disableIsrTimer() throws Exception {
        String manager = SERVER + "replica.ReplicaManager";
        patcher.addField(manager, "volatile boolean isrTimerDisabled;");
        patcher.method(manager, "maybeShrinkIsr").insertBefore("if (isrTimerDisabled) return;");

        String[] tests = {"testSubmitShrinkIsrAsLeaderFenced", "testSubmitShrinkIsrAsServerAlreadyShutdown"};
        for (String test : tests) {
            patcher.method(SERVER + "replica.AdjustIsrTest", test).insertBefore("replicaManager.isrTimerDisabled = true;");
        }
    }
}
