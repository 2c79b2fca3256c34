import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.core.execution.JobClient;
import org.apache.flink.runtime.minicluster.MiniCluster;
import org.apache.flink.runtime.minicluster.MiniClusterConfiguration;
import org.apache.flink.table.api.TableEnvironment;
import org.apache.flink.table.api.TableResult;
import org.apache.flink.types.Row;
import org.apache.flink.util.CloseableIterator;

/**
 * Executes one Flink SQL statement per input line, on an embedded Flink cluster. An empty line
 * cancels the most recent job and has no response of its own.
 */
public final class SqlClient {
    private static final Responses responses = new Responses();
    /** The job of the most recent statement. It never completes if that statement has no job. */
    private static volatile CompletableFuture<JobClient> job = new CompletableFuture<>();

    public static void main(String[] args) throws Exception {
        System.setErr(new StuckWriterDetector(SqlClient::cancelJob));
        ExecutorService worker = Executors.newSingleThreadExecutor();
        // The planner keeps thread-local state, so the thread that uses it must create it.
        TableEnvironment tables = worker.submit(() -> TableEnvironment.create(startCluster())).get();
        BufferedReader in = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        for (String line; (line = in.readLine()) != null; ) {
            String statement = line;
            if (!statement.isEmpty()) {
                worker.execute(() -> execute(tables, statement));
            } else {
                cancelJob();
            }
        }
        System.exit(0);
    }

    /** Returns at once. A job that is still being submitted is canceled after the submission. */
    private static void cancelJob() {
        job.thenAcceptAsync(JobClient::cancel);
    }

    /** Starts one cluster for all jobs, because Flink would otherwise spend seconds on one per job. */
    private static Configuration startCluster() throws Exception {
        Configuration config = new Configuration();
        config.setString("rest.address", "127.0.0.1");
        config.setString("rest.bind-address", "127.0.0.1");
        config.setString("rest.bind-port", "0");
        config.setString("jobmanager.bind-host", "127.0.0.1");
        config.setString("taskmanager.bind-host", "127.0.0.1");
        config.setString("taskmanager.host", "127.0.0.1");
        config.setString("parallelism.default", "1");
        MiniClusterConfiguration.Builder builder = new MiniClusterConfiguration.Builder();
        MiniCluster cluster = new MiniCluster(builder.setConfiguration(config).setNumSlotsPerTaskManager(4).build());
        cluster.start();
        config.setString("execution.target", "remote");
        config.setString("rest.port", String.valueOf(cluster.getRestAddress().get().getPort()));
        return config;
    }

    private static void execute(TableEnvironment tables, String statement) {
        job = new CompletableFuture<>();
        try {
            TableResult result = tables.executeSql(statement);
            result.getJobClient().ifPresent(job::complete);
            // The only row of an INSERT arrives when its job has finished.
            try (CloseableIterator<Row> rows = result.collect()) {
                while (rows.hasNext()) {
                    Row row = rows.next();
                    String[] fields = new String[row.getArity()];
                    for (int i = 0; i < fields.length; i++) {
                        fields[i] = String.valueOf(row.getField(i));
                    }
                    responses.row(fields);
                }
            }
            responses.ok();
        } catch (Throwable e) {
            responses.error(e);
        }
    }
}
