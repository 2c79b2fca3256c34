import java.io.IOException;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicLong;
import java.util.function.BooleanSupplier;
import java.util.function.ToIntFunction;
import org.apache.kafka.common.message.*;

/**
 * The Kafka side of "bench failover": three KRaft controllers on loopback, and six simulated brokers. A topic stands
 * for a Stave partition, and a Kafka partition for a bucket. The events are those of bench/failover/events.go.
 *
 * <p>Arguments: a directory, the number of topics, and their number of partitions. Each line of the output has an
 * event, the name of a measurement, and its seconds.
 */
public class Kraft {
  static final int BROKERS = 6;
  static final int VICTIM = 0;
  static final int IN_USE = 256;
  static final long WRITE_INTERVAL_MS = 50;
  static final long TIMEOUT_MS = 600_000;

  final int topics;
  final int width;
  final Controllers controllers;
  final List<Broker> brokers = new ArrayList<>();
  final AtomicLong longestWriteMs = new AtomicLong();
  boolean isWarm;

  Kraft(Path dir, int topics, int width) throws Exception {
    this.topics = topics;
    this.width = width;
    controllers = new Controllers(dir, topics * width);
  }

  public static void main(String[] args) throws Exception {
    Thread.setDefaultUncaughtExceptionHandler((thread, e) -> {
      e.printStackTrace();
      System.exit(2);
    });

    var kraft = new Kraft(Path.of(args[0]), Integer.parseInt(args[1]), Integer.parseInt(args[2]));
    kraft.create();
    for (int round = 0; round < 2; round++) {
      kraft.isWarm = round > 0; // the first round is for the JIT compilers
      kraft.crash();
      kraft.comeBack();
      kraft.balance();
    }
    kraft.drain();
    System.exit(0);
  }

  void create() throws Exception {
    for (int id = 0; id < BROKERS; id++) {
      brokers.add(new Broker(controllers, id, topics, width));
    }
    for (Broker b : brokers) {
      b.start();
    }
    await(() -> brokers.stream().noneMatch(b -> b.isFenced));
    spawn(this::write);

    int step = 8000 / (width + 1); // a request may write 10,000 records
    try (var conn = new Connection(controllers)) {
      for (int from = 0; from < topics; from += step) {
        var request = new CreateTopicsRequestData().setTimeoutMs(120_000);
        for (int t = from; t < Math.min(from + step, topics); t++) {
          request.topics().add(new CreateTopicsRequestData.CreatableTopic()
              .setName("t" + t).setNumPartitions(width).setReplicationFactor((short) 3));
        }
        conn.call(request, (CreateTopicsResponseData r) -> r.topics().iterator().next().errorCode());
      }
    }
    await(() -> sum(b -> b.hosted) == 3 * topics * width);
    controllers.awaitQuiet();
  }

  /** Measures from the controller's decision to fence the broker. */
  void crash() throws Exception {
    var marks = departureMarks();
    var fencing = controllers.nextFencing(VICTIM);
    victim().stop();
    fencing.get(TIMEOUT_MS, TimeUnit.MILLISECONDS);
    measure("crash", marks, () -> {});
  }

  void drain() throws Exception {
    measure("drain", departureMarks(), victim()::requestShutdown);
  }

  Map<String, BooleanSupplier> departureMarks() {
    var marks = new LinkedHashMap<String, BooleanSupplier>();
    int total = topics * width;
    int middle = topics / 2 * width;
    marks.put("in_use", hasNewLeaders(middle, Math.min(middle + IN_USE, total)));
    marks.put("newest", hasNewLeaders(total - total / 100, total));
    marks.put("leaders", hasNewLeaders(0, total));
    marks.put("isrs", () -> sum(b -> b.id == VICTIM ? 0 : b.withVictim) == 0);
    return marks;
  }

  /** Returns a condition that holds once other brokers know that they lead the victim's partitions in a range. */
  BooleanSupplier hasNewLeaders(int from, int to) {
    var next = new AtomicInteger(from);
    return () -> {
      while (next.get() < to && brokers.stream().anyMatch(b -> b.id != VICTIM && b.leads(next.get()))) {
        next.incrementAndGet();
      }
      return next.get() == to;
    };
  }

  void comeBack() throws Exception {
    BooleanSupplier isInSync = () -> !victim().isFenced && sum(b -> b.partial) == 0;
    measure("return", Map.of("isrs", isInSync), () -> {
      victim().start();
      await(() -> !victim().isFenced);
      for (Broker b : brokers) {
        spawn(() -> b.expandIsrs(brokers));
      }
    });
  }

  /** Elects the preferred leaders at once, which Kafka otherwise does every five minutes. */
  void balance() throws Exception {
    var requests = new ArrayList<ElectLeadersRequestData>();
    int count = 0;
    for (int i = 0; i < topics * width; i++) {
      if (!victim().isDisplaced(i)) {
        continue;
      }
      if (count++ % Broker.MAX_CHANGES == 0) {
        requests.add(new ElectLeadersRequestData().setElectionType((byte) 0).setTimeoutMs(120_000));
      }
      var named = requests.getLast().topicPartitions();
      String name = "t" + i / width;
      if (named.find(name) == null) {
        named.add(new ElectLeadersRequestData.TopicPartitions().setTopic(name));
      }
      named.find(name).partitions().add(i % width);
    }

    measure("balance", Map.of("leaders", () -> victim().displaced == 0), () -> {
      try (var conn = new Connection(controllers)) {
        for (var request : requests) {
          conn.call(request, ElectLeadersResponseData::errorCode);
        }
      }
    });
  }

  void measure(String event, Map<String, BooleanSupplier> marks, Task start) throws Exception {
    longestWriteMs.set(0);
    double cpuAtStart = controllers.cpuSeconds();
    long startTime = System.nanoTime();
    var times = new LinkedHashMap<String, CompletableFuture<Double>>();
    marks.forEach((name, isReached) -> {
      var time = new CompletableFuture<Double>();
      times.put(name, time);
      spawn(() -> {
        await(isReached);
        time.complete((System.nanoTime() - startTime) / 1e9);
      });
    });
    start.run();

    var results = new LinkedHashMap<String, Double>();
    times.forEach((name, time) -> results.put(name, time.join()));
    double cpuAtEnd = controllers.cpuSeconds();
    results.put("longest_write", longestWriteMs.get() / 1e3);
    results.put("cpu", cpuAtEnd - cpuAtStart);
    controllers.awaitQuiet();
    results.put("cpu_afterward", controllers.cpuSeconds() - cpuAtEnd);
    if (isWarm) {
      results.forEach((name, seconds) -> System.out.println(event + " " + name + " " + seconds));
    }
  }

  /** Makes small, unrelated writes. */
  void write() throws Exception {
    Broker writer = brokers.getLast();
    var request = new AllocateProducerIdsRequestData().setBrokerId(writer.id).setBrokerEpoch(writer.epoch);
    try (var conn = new Connection(controllers)) {
      while (true) {
        Thread.sleep(WRITE_INTERVAL_MS);
        long start = System.currentTimeMillis();
        conn.call(request, AllocateProducerIdsResponseData::errorCode);
        longestWriteMs.accumulateAndGet(System.currentTimeMillis() - start, Math::max);
      }
    }
  }

  Broker victim() {
    return brokers.get(VICTIM);
  }

  int sum(ToIntFunction<Broker> count) {
    return brokers.stream().mapToInt(count).sum();
  }

  static void await(BooleanSupplier isReached) throws Exception {
    long deadline = System.currentTimeMillis() + TIMEOUT_MS;
    while (!isReached.getAsBoolean()) {
      if (System.currentTimeMillis() > deadline) {
        throw new IOException("the event has stalled");
      }
      Thread.sleep(2);
    }
  }

  interface Task {
    void run() throws Exception;
  }

  /** Runs a task in the background. Its failure stops the process. */
  static Thread spawn(Task task) {
    return Thread.ofPlatform().daemon().start(() -> {
      try {
        task.run();
      } catch (Exception e) {
        throw new IllegalStateException(e);
      }
    });
  }
}
