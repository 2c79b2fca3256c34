import javassist.CtMethod;

/** Removes races from Curator's tests. The argument is the directory for the patched classes. */
final class CuratorPatches {
    private static final String RECIPES = "org.apache.curator.framework.recipes.";
    private static final String PAUSE = "Thread.sleep(500L);";

    private static final Patcher patcher = new Patcher();

    public static void main(String[] args) throws Exception {
        PortPatches.reservePorts(patcher);
        separateConnectionEvent();
        closeBeforeInjectedExpiration();
        keepExpiredHandle();
        letListenersFinish();
        resetBeforeElection();
        letLockHolderClearFlag();
        watchBeforeUpdate();
        holdLockUntilContenderGivesUp();
        waitForNewHandle();
        letWatchersRead();
        letWritersQueue();
        keepConsumerBehindProducer();
        letSharderSeeFullQueue();
        refreshBetweenBatches();
        refreshBeforeBoundedPut();
        patcher.write(args[0]);
    }

    /**
     * Many tests start a client before they listen for its connection event. Others assume that they have
     * handled the event before a response arrives. So pause before a client starts, and after each handshake.
     */
    private static void separateConnectionEvent() throws Exception {
        String sendThread = "org.apache.zookeeper.ClientCnxn$SendThread";
        patcher.method(sendThread, "run").insertBefore("Thread.sleep(200L);");
        patcher.method(sendThread, "onConnected").insertAfter("Thread.sleep(200L);");

        // This call returns before the event is delivered, and a later listener would count that as a change.
        CtMethod test = patcher.method(
                RECIPES + "shared.TestSharedCount", "testDisconnectReconnectEventDoesNotFireValueWatcher");
        Patcher.afterCalls(test, "blockUntilConnected", PAUSE);

        // This test adds a listener while the event is still being delivered.
        CtMethod cacheTest = patcher.method(RECIPES + "cache.TestPathChildrenCache", "testParentContainerMissing");
        Patcher.afterCalls(cacheTest, "awaitLatch", PAUSE);
    }

    /**
     * An injected expiration is announced before the handle is marked as closed. If Curator reacts in between,
     * it closes the session on the server, but TestTreeCache expects the session to time out.
     */
    private static void closeBeforeInjectedExpiration() throws Exception {
        patcher.method("org.apache.zookeeper.ZooKeeperTestable", "injectSessionExpiration")
                .insertBefore("clientCnxn.state = org.apache.zookeeper.ZooKeeper$States.CLOSED;");
    }

    /** The test expires its handle and expects the next call to fail, but Curator may have replaced the handle. */
    private static void keepExpiredHandle() throws Exception {
        String test = "org.apache.curator.TestRetryLoop";
        patcher.addField(test, "private org.apache.zookeeper.ZooKeeper firstHandle;");
        Patcher.replaceCalls(patcher.method(test, "testRetryForeverWithSessionFailed"), "getZooKeeper", """
                if (firstHandle == null) {
                    firstHandle = $proceed();
                }
                $_ = firstHandle;""");
    }

    /** The listeners of these tests release the test before their last call has been counted. */
    private static void letListenersFinish() throws Exception {
        String test = RECIPES + "leader.TestLeaderLatch";
        Patcher.afterCalls(patcher.method(test, "testNoServerAtStart"), "awaitLatch", PAUSE);
        Patcher.afterCalls(patcher.method(test, "testCallbackNotifyLeader"), "await", PAUSE);
    }

    /**
     * The test that sets this debug latch resets a follower on another thread, and expects that thread to start
     * before the follower is elected.
     */
    private static void resetBeforeElection() throws Exception {
        patcher.method(RECIPES + "leader.LeaderLatch", "checkLeadership").insertBefore("""
                if (debugResetWaitBeforeNodeDeleteLatch != null) {
                    Thread.sleep(500L);
                }""");
    }

    /** The workers of testReentrantSingleLock release the lock before they clear their flag. Swap those steps. */
    private static void letLockHolderClearFlag() throws Exception {
        CtMethod worker = patcher.method(RECIPES + "locks.TestInterProcessMutexBase$6", "call");
        Patcher.replaceCalls(worker, "set", "");
        Patcher.beforeCalls(worker, "release", """
                if ($0.equals(val$mutex)) {
                    val$hasLock.set(false);
                }""");
    }

    /**
     * The test queues a watch and an update while the server is down, but Curator retries them in any order.
     * Set the watch in the foreground, and stop the server afterward.
     */
    private static void watchBeforeUpdate() throws Exception {
        CtMethod test = patcher.method(RECIPES + "nodes.TestPersistentEphemeralNode", "testSetDataWhenDisconnected");
        Patcher.replaceCalls(test, "stop", "");
        Patcher.replaceCalls(test, "inBackground", "$_ = $0;");
        Patcher.beforeCalls(test, "setData", "server.stop();");
    }

    /**
     * In testReentrant2Threads, one thread holds a lock for at most 10 s, and another waits 10 s for it. The test
     * expects the second timer to expire first.
     */
    private static void holdLockUntilContenderGivesUp() throws Exception {
        CtMethod holder = patcher.method(RECIPES + "locks.TestInterProcessMutexBase", "bar");
        Patcher.replaceCalls(holder, "await", "$_ = $proceed(1L, java.util.concurrent.TimeUnit.MINUTES);");
    }

    /** These tests expire their session, and give Curator one retry after 1 ms to replace the handle. */
    private static void waitForNewHandle() throws Exception {
        CtMethod[] tests = {
            patcher.method("org.apache.curator.framework.imps.TestFrameworkEdges", "testSessionKilled"),
            patcher.method(RECIPES + "locks.TestInterProcessMutex", "testPersistentLock"),
        };
        for (CtMethod test : tests) {
            Patcher.afterCalls(test, "injectSessionExpiration", PAUSE);
        }
    }

    /** These tests expect the read that a watch event triggers to precede their own next call. */
    private static void letWatchersRead() throws Exception {
        CtMethod cacheTest = patcher.method(RECIPES + "cache.TestCuratorCache", "testUpdateWhenNotCachingData");
        Patcher.beforeCalls(cacheTest, "setData", PAUSE);

        CtMethod countTest = patcher.method(
                RECIPES + "shared.TestSharedCount", "testDisconnectReconnectEventDoesNotFireValueWatcher");
        Patcher.afterCalls(countTest, "trySetCount", PAUSE);
    }

    /** The test counts the writers that wait for a lock, but they release the test before they request the lock. */
    private static void letWritersQueue() throws Exception {
        CtMethod test = patcher.method(RECIPES + "locks.TestInterProcessReadWriteLock", "testGetParticipantNodes");
        Patcher.afterCalls(test, "await", PAUSE);
    }

    /**
     * A queue only sorts the items that it has seen, so these tests fail if the consumer overtakes the producer.
     * The consumer now starts when it sees firstBatch items, and continues when it also sees awaitedItem.
     */
    private static void keepConsumerBehindProducer() throws Exception {
        String queue = RECIPES + "queue.DistributedQueue";
        patcher.addField(queue, "static volatile int firstBatch;");
        patcher.method(queue, "runLoop").insertBefore("""
                while (childrenCache.getData().children.size() < firstBatch) {
                    Thread.sleep(10L);
                }
                firstBatch = 0;""");

        patcher.addField(queue, "static volatile String awaitedItem;");
        Patcher.afterCalls(patcher.method(queue, "processChildren"), "execute", """
                while (awaitedItem != null && !String.valueOf(childrenCache.getData().children).contains(awaitedItem)) {
                    Thread.sleep(10L);
                }
                awaitedItem = null;""");

        String delayTests = RECIPES + "queue.TestDistributedDelayQueue";
        patcher.method(delayTests, "testSimple").insertBefore(queue + ".firstBatch = 10;");

        String priorityTests = RECIPES + "queue.TestDistributedPriorityQueue";
        patcher.method(priorityTests, "testAdditions").insertBefore(queue + ".firstBatch = 2;");
        CtMethod refreshTest = patcher.method(priorityTests, "testMinItemsBeforeRefresh");
        refreshTest.insertBefore(queue + ".firstBatch = 10;");
        refreshTest.insertBefore(queue + ".awaitedItem = \"queue-100000001\";"); // priority 1
    }

    /** These tests expect a new shard, so the consumer must not empty the queue before the sharder measures it. */
    private static void letSharderSeeFullQueue() throws Exception {
        String tests = RECIPES + "queue.TestQueueSharder";
        Patcher.beforeCalls(patcher.method(tests, "testSimpleDistributedQueue"), "countDown", PAUSE);

        patcher.addField(tests, "private java.util.concurrent.CountDownLatch mayConsume;");
        CtMethod syncTest = patcher.method(tests, "testSharderWatchSync");
        Patcher.beforeCalls(syncTest, "makeConsumer", """
                mayConsume = new java.util.concurrent.CountDownLatch(1);
                $1 = mayConsume;""");
        Patcher.afterCalls(syncTest, "sleepABit", "mayConsume.countDown();");
    }

    /**
     * The test expects one attempt per item, but the queue takes each batch from a cache that can still list items of
     * the previous batch. The wait ignores the cache's contents, so a list that stays stale still fails the test.
     */
    private static void refreshBetweenBatches() throws Exception {
        String queue = RECIPES + "queue.DistributedQueue";
        patcher.addField(queue, "volatile boolean awaitsRefresh;");
        patcher.method(queue, "processChildren").insertAfter("""
                if (awaitsRefresh) {
                    interop.Await.refresh(client.getZookeeperClient().getZooKeeper());
                }""");

        CtMethod test = patcher.method(RECIPES + "queue.TestDistributedQueue", "testCustomExecutor");
        Patcher.beforeCalls(test, "put", "$0.awaitsRefresh = true;");
    }

    /** A bounded queue takes its size from a cache. The producers of testMulti exceed its limit if they outrun the cache. */
    private static void refreshBeforeBoundedPut() throws Exception {
        patcher.method(RECIPES + "queue.DistributedQueue", "blockIfMaxed").insertBefore("""
                boolean isBounded = maxItems != Integer.MAX_VALUE;
                if (isBounded) {
                    interop.Await.refresh(client.getZookeeperClient().getZooKeeper());
                }""");
    }
}
