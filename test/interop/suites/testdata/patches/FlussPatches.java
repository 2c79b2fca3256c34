import javassist.CtMethod;

/** Removes races from Fluss's tests. The argument is the directory for the patched classes. */
final class FlussPatches {
    private static final String SERVER = "org.apache.fluss.server.";

    private static final Patcher patcher = new Patcher();

    public static void main(String[] args) throws Exception {
        PortPatches.reservePorts(patcher);
        letWatcherSeeEmptyTable();
        waitForPartition();
        waitForRemoteSegments();
        waitForRegistration();
        deleteShortLivedSnapshot();
        disableIsrTimer();
        letWatcherReadBeforeDrop();
        disablePartitionTimer();
        waitForLeader();
        waitForCachedAcl();
        waitForSchemaReplay();
        keepFollowersStopped();
        orderRebalance();
        patcher.write(args[0]);
    }

    /**
     * Fluss creates a table's znode without data, and then sets the data. Its watcher overlooks the table unless
     * it reads the znode in between. This is a race in the coordinator itself, so any test can lose it.
     * See https://github.com/apache/fluss/pull/2710.
     */
    private static void letWatcherSeeEmptyTable() throws Exception {
        patcher.method(SERVER + "zk.ZooKeeperClient", "registerFirstSchema")
                .insertAfter("interop.Await.watchers(zkClient.getZookeeperClient().getZooKeeper());");
    }

    /** The test inspects the coordinator without waiting for it to learn of a new partition. */
    private static void waitForPartition() throws Exception {
        CtMethod test = patcher.method(SERVER + "coordinator.rebalance.RebalanceManagerITCase", "testBuildClusterModel");
        Patcher.afterCalls(test, "createPartition", """
                Object table = $1.getZooKeeperClient().getTable($2).get();
                long tableId = ((org.apache.fluss.server.zk.data.TableRegistration) table).tableId;
                $1.waitUntilTablePartitionReady(tableId, $_);""");
    }

    /** These tests count a leader's remote segments as soon as the coordinator has recorded the first one. */
    private static void waitForRemoteSegments() throws Exception {
        String[] tests = {"coordinator.rebalance.RebalanceManagerITCase", "log.remote.RemoteLogITCase"};
        for (String test : tests) {
            for (CtMethod produce : patcher.methods(SERVER + test, "produceRecordsAndWaitRemoteLogCopy")) {
                produce.insertAfter(
                        "interop.Await.remoteSegments(FLUSS_CLUSTER_EXTENSION.waitAndGetLeaderReplica($2).getLogTablet());");
            }
        }
    }

    /**
     * The test polls for a server's new ephemeral znode. It only continues after an AssertionError, so it fails
     * if it looks between the deletion of the old znode and the creation of the new one.
     */
    private static void waitForRegistration() throws Exception {
        CtMethod poll = patcher.method(SERVER + "ServerTestBase", "lambda$registerServerNodeWhenZkClientReInitSession$0");
        Patcher.beforeCalls(poll, "get", "org.junit.jupiter.api.Assertions.assertTrue($0.isPresent());");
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

    /** These tests drop a table right after a change, but expect the coordinator's watcher to have read the change. */
    private static void letWatcherReadBeforeDrop() throws Exception {
        CtMethod alterTest = patcher.method(
                SERVER + "coordinator.event.watcher.TableChangeWatcherTest", "testTableRegistrationChange");
        Patcher.beforeCalls(alterTest, "dropTable",
                "interop.Await.watchers(zookeeperClient.getCuratorClient().getZookeeperClient().getZooKeeper());");

        CtMethod partitionTest = patcher.method(SERVER + "coordinator.TableManagerITCase", "testPartitionedTableManagement");
        Patcher.afterCalls(partitionTest, "waitValue", """
                java.util.Map partitions = (java.util.Map) $_;
                long partitionId = ((Long) partitions.values().iterator().next()).longValue();
                Object assignment = zkClient.getPartitionAssignment(partitionId).get();
                long tableId = ((org.apache.fluss.server.zk.data.PartitionAssignment) assignment).getTableId();
                FLUSS_CLUSTER_EXTENSION.waitUntilTablePartitionReady(tableId, partitionId);""");
    }

    /**
     * This class checks for missing partitions every second, with a clock that lags by a random time. The check can
     * add yesterday's partition while a test drops its database, which recreates the database's znode. The tests
     * only need the partitions that a new table gets at once.
     */
    private static void disablePartitionTimer() throws Exception {
        CtMethod configure = patcher.method(SERVER + "coordinator.TableManagerITCase", "initConf");
        Patcher.replaceCalls(configure, "ofSeconds", "$_ = java.time.Duration.ofDays(1L);");
    }

    /** These tests write to the leader that the znode names, which may not know of its role yet. */
    private static void waitForLeader() throws Exception {
        CtMethod[] tests = {
            patcher.method(SERVER + "replica.AdjustIsrITCase", "testIsrShrinkAndExpand"),
            patcher.method(SERVER + "replica.AdjustIsrITCase", "testIsrSetSizeLessThanMinInSynReplicasNumber"),
            patcher.method(SERVER + "replica.RemoveOfflineReplicaFromIsrITCase", "testRemoveOfflineReplicaFromIsr"),
        };
        for (CtMethod test : tests) {
            Patcher.beforeCalls(test, "waitAndGetLeader", "$0.waitUntilAllReplicaReady($1);");
        }
    }

    /** The test adds an ACL with one authorizer and drops it with another, which only drops what it has cached. */
    private static void waitForCachedAcl() throws Exception {
        String authorizer = SERVER + "authorizer.DefaultAuthorizer";
        patcher.addField(authorizer, "volatile org.apache.fluss.security.acl.Resource awaited;");
        Patcher.beforeCalls(patcher.method(authorizer, "dropAcls"), "keySet", """
                if ($0 == aclCache && awaited != null) {
                    while (!aclCache.containsKey(awaited) && !getAclsFromZk(awaited).acls.isEmpty()) {
                        lock.wait(20L);
                    }
                }""");

        CtMethod test = patcher.method(authorizer + "Test", "testHighConcurrencyDeletionOfResourceAcls");
        Patcher.afterCalls(test, "database", "authorizer2.awaited = $_;");
        Patcher.afterCalls(test, "runInConcurrent", "authorizer2.awaited = null;");
    }

    /** A restarted coordinator replays both schemas of the test's table, and serves the old one in between. */
    private static void waitForSchemaReplay() throws Exception {
        String processor = SERVER + "coordinator.CoordinatorEventProcessor";
        patcher.addField(processor, "java.util.concurrent.Semaphore schemaEvents = new java.util.concurrent.Semaphore(0);");
        patcher.method(processor, "processSchemaChange").insertAfter("schemaEvents.release();");

        CtMethod test = patcher.method(SERVER + "coordinator.TableManagerITCase", "testSchemaEvolution");
        Patcher.afterCalls(test, "startCoordinatorServer",
                "$0.getCoordinatorServer().getCoordinatorEventProcessor().schemaEvents.acquire(2);");
    }

    /** The test counts the segments of stopped followers, but they resume fetching when it restarts the leader. */
    private static void keepFollowersStopped() throws Exception {
        String manager = SERVER + "replica.ReplicaManager";
        patcher.addField(manager, "public volatile boolean fetchersDisabled;");
        patcher.method(manager, "addFetcherForReplicas").insertBefore("if (fetchersDisabled) return;");

        CtMethod test = patcher.method(
                SERVER + "log.remote.CommitRemoteLogManifestITCase", "testDeleteOutOfSyncReplicaLogAfterCommit");
        Patcher.afterCalls(test, "stopReplica", "$0.getTabletServerById($1).getReplicaManager().fetchersDisabled = true;");
    }

    /**
     * The test starts a rebalance on its own thread, which can overwrite the result of the coordinator's thread.
     * It then inspects the new leader's remote log, which may not be loaded yet.
     */
    private static void orderRebalance() throws Exception {
        CtMethod test = patcher.method(SERVER + "coordinator.rebalance.RebalanceManagerITCase", "testRebalanceWithRemoteLog");
        Patcher.replaceCalls(test, "registerRebalance",
                "interop.Await.registerRebalance(FLUSS_CLUSTER_EXTENSION.getCoordinatorServer(), $1, $2, $3);");
        Patcher.beforeCalls(test, "remoteLogTablet", "interop.Await.remoteLog($0, $1);");
    }
}
