import java.io.IOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.nio.file.Files;
import java.nio.file.NoSuchFileException;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.StringJoiner;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CopyOnWriteArrayList;
import org.apache.kafka.common.Uuid;

/** The processes of the KRaft controllers. */
class Controllers {
  static final int COUNT = 3;
  static final int FIRST_ID = 100;
  static final long QUIET_PERIOD_MS = 700;
  static final double QUIET_CPU_SECONDS = 0.1;

  final String clusterId = Uuid.randomUuid().toString();
  final int[] ports = new int[COUNT];
  /** The index of the controller that probably leads, and its Raft epoch. */
  volatile int active;
  volatile int epoch;

  private final Path dir;
  private final List<Process> processes = new CopyOnWriteArrayList<>();
  private final Map<Integer, CompletableFuture<Void>> fencings = new ConcurrentHashMap<>();

  Controllers(Path dir, int partitions) throws Exception {
    this.dir = dir;
    Runtime.getRuntime().addShutdownHook(new Thread(() -> processes.forEach(p -> p.destroyForcibly().onExit().join())));
    writeConfigs();
    for (int i = 0; i < COUNT; i++) {
      Process format =
          java("-XX:TieredStopAtLevel=1", "kafka.tools.StorageTool", "format", "-t", clusterId, "-c", config(i));
      if (format.waitFor() != 0) {
        throw new IOException("format failed: " + new String(format.getInputStream().readAllBytes()));
      }
    }

    // Kafka ships with 1 GiB and G1 at 20 ms. On two cores, that costs it far more CPU time than these settings do.
    int heapMb = 1024 + partitions / 200;
    for (int i = 0; i < COUNT; i++) {
      Process p = java("-Xms" + heapMb + "m", "-Xmx" + heapMb + "m", "-Xmn" + heapMb / 2 + "m", "-XX:+UseParallelGC",
          "-XX:+UseTransparentHugePages", "-XX:-UseDynamicNumberOfCompilerThreads", "kafka.Kafka", config(i));
      processes.add(p);
      Kraft.spawn(() -> readFencings(p));
    }
  }

  private String config(int i) {
    return dir.resolve(i + ".properties").toString();
  }

  private void writeConfigs() throws IOException {
    var voters = new StringJoiner(",");
    var reserved = new ArrayList<ServerSocket>();
    for (int i = 0; i < COUNT; i++) {
      reserved.add(new ServerSocket(0, 1, InetAddress.ofLiteral("127.0.0.1")));
      ports[i] = reserved.getLast().getLocalPort();
      voters.add(FIRST_ID + i + "@127.0.0.1:" + ports[i]);
    }

    // On a busy machine, the default timeouts cause elections, and each new leader starts the fencing over. The log is
    // retained because the simulated brokers cannot load a snapshot.
    for (int i = 0; i < COUNT; i++) {
      reserved.get(i).close();
      Files.writeString(Path.of(config(i)), """
          process.roles=controller
          node.id=%d
          controller.quorum.voters=%s
          listeners=CONTROLLER://127.0.0.1:%d
          controller.listener.names=CONTROLLER
          log.dirs=%s
          min.insync.replicas=2
          auto.leader.rebalance.enable=false
          controller.quorum.fetch.timeout.ms=30000
          controller.quorum.request.timeout.ms=15000
          metadata.max.retention.bytes=10000000000
          """.formatted(FIRST_ID + i, voters, ports[i], dir.resolve("data" + i)));
    }
  }

  private Process java(String... args) throws IOException {
    var line = new ArrayList<>(List.of(System.getProperty("java.home") + "/bin/java", "-cp"));
    line.add(System.getProperty("java.class.path"));
    line.addAll(List.of(args));
    var log = ProcessBuilder.Redirect.appendTo(dir.resolve("log").toFile());
    return new ProcessBuilder(line).redirectError(log).start();
  }

  /** Returns a future that completes when a controller next decides to fence a broker. */
  CompletableFuture<Void> nextFencing(int broker) {
    return fencings.computeIfAbsent(broker, id -> new CompletableFuture<>());
  }

  /** Reads the lines of StaticLoggerBinder. */
  private void readFencings(Process p) {
    try (var in = p.inputReader()) {
      for (String line = in.readLine(); line != null; line = in.readLine()) {
        if (!line.startsWith("FENCING ")) {
          continue;
        }
        var expected = fencings.remove(Integer.parseInt(line.split(" ")[1]));
        if (expected == null) {
          System.err.println("Kafka has fenced a healthy broker, so its results are too high: " + line);
        } else {
          expected.complete(null);
        }
      }
    } catch (IOException killed) {
      // The benchmark is over.
    }
  }

  /** Returns the CPU time without the JIT compilers, which a controller that has run for days no longer needs. */
  double cpuSeconds() throws IOException {
    double seconds = 0;
    for (Process p : processes) {
      Path process = Path.of("/proc", "" + p.pid());
      seconds += cpuSecondsOf(process);
      try (var threads = Files.newDirectoryStream(process.resolve("task"))) {
        for (Path thread : threads) {
          seconds -= isCompiler(thread) ? cpuSecondsOf(thread) : 0;
        }
      }
    }
    return seconds;
  }

  private static boolean isCompiler(Path thread) throws IOException {
    try {
      return Files.readString(thread.resolve("comm")).contains("CompilerThre");
    } catch (NoSuchFileException exited) {
      return false;
    }
  }

  private static double cpuSecondsOf(Path task) throws IOException {
    String stat = Files.readString(task.resolve("stat"));
    String[] fields = stat.substring(stat.lastIndexOf(')') + 2).split(" ");
    return (Long.parseLong(fields[11]) + Long.parseLong(fields[12])) / 100.0; // utime and stime
  }

  /** Waits until the controllers have finished their background work, such as snapshots. */
  void awaitQuiet() throws Exception {
    for (int i = 0; i < 60_000 / QUIET_PERIOD_MS; i++) {
      double before = cpuSeconds();
      Thread.sleep(QUIET_PERIOD_MS);
      if (cpuSeconds() - before < QUIET_CPU_SECONDS) {
        return;
      }
    }
  }
}
