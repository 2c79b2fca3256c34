import java.io.IOException;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Deque;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.common.message.*;
import org.apache.kafka.common.metadata.PartitionChangeRecord;
import org.apache.kafka.common.metadata.PartitionRecord;
import org.apache.kafka.common.metadata.TopicRecord;
import org.apache.kafka.common.protocol.ApiMessage;
import org.apache.kafka.common.protocol.ByteBufferAccessor;
import org.apache.kafka.common.protocol.Errors;
import org.apache.kafka.common.record.internal.MemoryRecords;
import org.apache.kafka.common.record.internal.RecordBatch;
import org.apache.kafka.metadata.MetadataRecordSerde;

/** A simulated broker. It registers, sends heartbeats, and fetches and decodes the metadata log, but has no data. */
class Broker {
  /** The number of partitions in one request. */
  static final int MAX_CHANGES = 5000;
  static final int FETCH_BYTES = 8 << 20;
  static final int NO_LEADER_CHANGE = -2;

  final int id;
  volatile long epoch;
  volatile boolean isFenced = true;
  /** These count replicas: all, those with an incomplete ISR, and those with the victim in it. */
  volatile int hosted;
  volatile int partial;
  volatile int withVictim;
  /** The number of partitions that this broker should lead, but does not. */
  volatile int displaced;

  private final Controllers controllers;
  private final int width;
  private final Uuid logDir = Uuid.randomUuid();
  private final Map<Uuid, Integer> topicNumbers = new HashMap<>();
  /** Partition p of topic t has the index t * width + p. It is null unless this broker has a replica. */
  private final Partition[] partitions;

  private final Semaphore heartbeatDue = new Semaphore(0);
  private volatile boolean isRunning;
  private volatile boolean wantsShutdown;
  private volatile long applied;
  private int appliedEpoch;
  private List<Thread> threads;

  private record Partition(
      Uuid topic, List<Integer> replicas, List<Integer> isr, int leader, int leaderEpoch, int partitionEpoch) {}

  Broker(Controllers controllers, int id, int topics, int width) {
    this.controllers = controllers;
    this.id = id;
    this.width = width;
    partitions = new Partition[topics * width];
  }

  void start() throws Exception {
    var request = new BrokerRegistrationRequestData().setBrokerId(id).setClusterId(controllers.clusterId)
        .setIncarnationId(Uuid.randomUuid()).setRack(null).setLogDirs(List.of(logDir)).setPreviousBrokerEpoch(-1);
    request.listeners().add(
        new BrokerRegistrationRequestData.Listener().setName("PLAINTEXT").setHost("b" + id + ".invalid").setPort(9092));
    try (var conn = new Connection(controllers)) {
      var hello = new ApiVersionsRequestData().setClientSoftwareName("bench").setClientSoftwareVersion("1");
      for (var f : conn.call(hello, ApiVersionsResponseData::errorCode).supportedFeatures()) {
        request.features().add(new BrokerRegistrationRequestData.Feature()
            .setName(f.name()).setMinSupportedVersion(f.minVersion()).setMaxSupportedVersion(f.maxVersion()));
      }
      epoch = conn.call(request, BrokerRegistrationResponseData::errorCode).brokerEpoch();
    }

    isRunning = true;
    threads = List.of(Kraft.spawn(this::sendHeartbeats), Kraft.spawn(this::fetch));
  }

  void stop() throws InterruptedException {
    isRunning = false;
    heartbeatDue.release();
    for (Thread t : threads) {
      t.join();
    }
    isFenced = true;
  }

  void requestShutdown() {
    wantsShutdown = true;
    heartbeatDue.release();
  }

  private void sendHeartbeats() throws Exception {
    try (var conn = new Connection(controllers)) {
      while (isRunning) {
        var request = new BrokerHeartbeatRequestData().setBrokerId(id).setBrokerEpoch(epoch)
            .setCurrentMetadataOffset(applied - 1).setWantShutDown(wantsShutdown);
        var response = conn.call(request, BrokerHeartbeatResponseData::errorCode);
        isFenced = response.isFenced();
        if (response.shouldShutDown()) {
          return;
        }
        heartbeatDue.tryAcquire(isFenced || wantsShutdown ? 20 : 2000, TimeUnit.MILLISECONDS);
      }
    }
  }

  private void fetch() throws Exception {
    Deque<RecordBatch> uncommitted = new ArrayDeque<>();
    long committed = -1;
    try (var conn = new Connection(controllers)) {
      while (isRunning) {
        var request = fetchRequest(uncommitted.peekLast(), committed);
        var r = conn.call(request, FetchResponseData::errorCode).responses().getFirst().partitions().getFirst();
        var leader = r.currentLeader();
        if (leader.leaderEpoch() >= controllers.epoch) {
          controllers.epoch = leader.leaderEpoch();
          if (leader.leaderId() >= Controllers.FIRST_ID) {
            controllers.active = leader.leaderId() - Controllers.FIRST_ID;
          }
        }
        if (r.errorCode() != 0 || r.divergingEpoch().epoch() >= 0) {
          uncommitted.clear();
          Thread.sleep(20);
          continue;
        }
        if (r.snapshotId().endOffset() > 0) {
          throw new IOException("broker " + id + " would have to load snapshot " + r.snapshotId());
        }

        if (r.records() instanceof MemoryRecords records) {
          records.batches().forEach(uncommitted::add);
        }
        committed = r.highWatermark();
        while (!uncommitted.isEmpty() && uncommitted.peek().lastOffset() < committed) {
          applyBatch(uncommitted.poll());
        }
      }
    }
  }

  private FetchRequestData fetchRequest(RecordBatch last, long committed) {
    var partition = new FetchRequestData.FetchPartition().setCurrentLeaderEpoch(controllers.epoch)
        .setPartitionMaxBytes(FETCH_BYTES).setHighWatermark(committed).setReplicaDirectoryId(logDir)
        .setFetchOffset(last == null ? applied : last.nextOffset())
        .setLastFetchedEpoch(last == null ? appliedEpoch : last.partitionLeaderEpoch());
    var topic = new FetchRequestData.FetchTopic().setTopicId(Uuid.METADATA_TOPIC_ID).setPartitions(List.of(partition));
    return new FetchRequestData().setClusterId(controllers.clusterId).setMaxWaitMs(500).setMaxBytes(FETCH_BYTES)
        .setReplicaState(new FetchRequestData.ReplicaState().setReplicaId(id)).setTopics(List.of(topic));
  }

  private synchronized void applyBatch(RecordBatch batch) {
    if (!batch.isControlBatch()) {
      for (var record : batch) {
        apply(MetadataRecordSerde.INSTANCE.read(new ByteBufferAccessor(record.value()), record.valueSize()).message());
      }
    }
    appliedEpoch = batch.partitionLeaderEpoch();
    applied = batch.nextOffset();
  }

  private void apply(ApiMessage record) {
    switch (record) {
      case TopicRecord t -> topicNumbers.put(t.topicId(), Integer.parseInt(t.name().substring(1)));
      case PartitionRecord p when p.replicas().contains(id) -> set(
          indexOf(p.topicId(), p.partitionId()), new Partition(p.topicId(), p.replicas(), p.isr(), p.leader(), 0, 0));
      case PartitionChangeRecord c -> change(indexOf(c.topicId(), c.partitionId()), c);
      default -> {}
    }
  }

  private int indexOf(Uuid topic, int partition) {
    return topicNumbers.get(topic) * width + partition;
  }

  private void change(int index, PartitionChangeRecord c) {
    Partition old = partitions[index];
    if (old == null) {
      return;
    }
    boolean isElection = c.leader() != NO_LEADER_CHANGE;
    set(index, new Partition(old.topic, old.replicas, c.isr() == null ? old.isr : c.isr(),
        isElection ? c.leader() : old.leader, old.leaderEpoch + (isElection ? 1 : 0), old.partitionEpoch + 1));
  }

  /** Adds before it subtracts, so that no count passes through zero. */
  private void set(int index, Partition p) {
    Partition old = partitions[index];
    partitions[index] = p;
    count(p, 1);
    if (old != null) {
      count(old, -1);
    }
  }

  private void count(Partition p, int sign) {
    hosted += sign;
    partial += p.isr.size() < p.replicas.size() ? sign : 0;
    withVictim += p.isr.contains(Kraft.VICTIM) ? sign : 0;
    displaced += isDisplaced(p) ? sign : 0;
  }

  private boolean isDisplaced(Partition p) {
    return p != null && p.replicas.getFirst() == id && p.leader != id;
  }

  synchronized boolean isDisplaced(int index) {
    return isDisplaced(partitions[index]);
  }

  synchronized boolean leads(int index) {
    return partitions[index] != null && partitions[index].leader == id;
  }

  /** Adds the missing replicas to the ISRs of the partitions that this broker leads, with one request in flight. */
  void expandIsrs(List<Broker> brokers) throws Exception {
    try (var conn = new Connection(controllers)) {
      for (var request : planExpansions(brokers)) {
        var response = conn.call(request, AlterPartitionResponseData::errorCode);
        Errors.forCode(response.topics().getFirst().partitions().getFirst().errorCode()).maybeThrow();
      }
    }
  }

  private synchronized List<AlterPartitionRequestData> planExpansions(List<Broker> brokers) {
    var requests = new ArrayList<AlterPartitionRequestData>();
    int count = 0;
    for (int i = 0; i < partitions.length; i++) {
      Partition p = partitions[i];
      if (!leads(i) || p.isr.size() == p.replicas.size()) {
        continue;
      }
      if (count++ % MAX_CHANGES == 0) {
        requests.add(new AlterPartitionRequestData().setBrokerId(id).setBrokerEpoch(epoch));
      }
      var topics = requests.getLast().topics();
      if (topics.isEmpty() || !topics.getLast().topicId().equals(p.topic)) {
        topics.add(new AlterPartitionRequestData.TopicData().setTopicId(p.topic));
      }

      var change = new AlterPartitionRequestData.PartitionData()
          .setPartitionIndex(i % width).setLeaderEpoch(p.leaderEpoch).setPartitionEpoch(p.partitionEpoch);
      for (int replica : p.replicas) {
        change.newIsrWithEpochs().add(new AlterPartitionRequestData.BrokerState()
            .setBrokerId(replica).setBrokerEpoch(brokers.get(replica).epoch));
      }
      topics.getLast().partitions().add(change);
    }
    return requests;
  }
}
