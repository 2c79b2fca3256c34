import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import org.apache.fluss.client.Connection;
import org.apache.fluss.client.ConnectionFactory;
import org.apache.fluss.client.FlussConnection;
import org.apache.fluss.client.admin.Admin;
import org.apache.fluss.client.table.Table;
import org.apache.fluss.client.table.scanner.log.LogScanner;
import org.apache.fluss.cluster.ServerType;
import org.apache.fluss.config.Configuration;
import org.apache.fluss.metadata.DatabaseDescriptor;
import org.apache.fluss.metadata.Schema;
import org.apache.fluss.metadata.TableDescriptor;
import org.apache.fluss.metadata.TablePath;
import org.apache.fluss.types.DataTypes;
import org.apache.fluss.utils.IOUtils;

/** Executes one call of Fluss's Admin API per input line. The argument is bootstrap.servers. */
public final class AdminClient {
    private static final TableDescriptor TABLE =
            TableDescriptor.builder()
                    .schema(Schema.newBuilder().column("id", DataTypes.BIGINT()).build())
                    .distributedBy(1)
                    .build();

    private static final Responses responses = new Responses();

    public static void main(String[] args) throws Exception {
        BufferedReader in = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        Connection connection = null;
        for (String line; (line = in.readLine()) != null; ) {
            try {
                if (connection == null) {
                    connection = connect(args[0]);
                }
                execute(connection, line.split(" "));
                responses.ok();
            } catch (Exception e) {
                responses.error(e);
                // A connection does not refresh its server list for Admin calls, so it is replaced.
                closeInBackground(connection);
                connection = null;
            }
        }
        System.exit(0);
    }

    private static void execute(Connection connection, String[] words) throws Exception {
        Admin admin = connection.getAdmin();
        switch (words[0]) {
            case "createDatabase" -> await(admin.createDatabase(words[1], DatabaseDescriptor.EMPTY, false));
            case "dropDatabase" -> await(admin.dropDatabase(words[1], false, false));
            case "createTable" -> await(admin.createTable(TablePath.of(words[1], words[2]), TABLE, false));
            case "dropTable" -> await(admin.dropTable(TablePath.of(words[1], words[2]), false));
            case "listDatabases" -> await(admin.listDatabases()).forEach(responses::row);
            case "listTables" -> await(admin.listTables(words[1])).forEach(responses::row);
            case "tailTable" -> tail(connection.getTable(TablePath.of(words[1], words[2])));
            case "checkServers" -> checkServers(words[1], Integer.parseInt(words[2]));
            default -> throw new IllegalArgumentException("unknown request " + words[0]);
        }
    }

    /** Responds with an empty row for each record, as soon as it is committed. It never returns. */
    private static void tail(Table table) {
        LogScanner scanner = table.newScan().createLogScanner();
        for (int bucket = 0; bucket < table.getTableInfo().getNumBuckets(); bucket++) {
            scanner.subscribeFromBeginning(bucket);
        }
        while (true) {
            scanner.poll(Duration.ofSeconds(1)).forEach(record -> responses.row());
        }
    }

    /**
     * Checks that the coordinator and a tablet server both know all tablet servers. A coordinator
     * accepts requests before it has loaded that list, and cannot create tables until then.
     */
    private static void checkServers(String coordinator, int want) throws Exception {
        FlussConnection connection = (FlussConnection) connect(coordinator);
        try {
            int atCoordinator = connection.getMetadataUpdater().getCluster().getAliveTabletServerList().size();
            long atTabletServer =
                    await(connection.getAdmin().getServerNodes()).stream()
                            .filter(node -> node != null && node.serverType() == ServerType.TABLET_SERVER)
                            .count();
            if (atCoordinator != want || atTabletServer != want) {
                throw new IllegalStateException(
                        "the coordinator lists %d tablet servers and a tablet server lists %d, want %d"
                                .formatted(atCoordinator, atTabletServer, want));
            }
        } finally {
            closeInBackground(connection);
        }
    }

    private static Connection connect(String bootstrapServers) {
        Configuration config = new Configuration();
        config.setString("bootstrap.servers", bootstrapServers);
        return ConnectionFactory.createConnection(config);
    }

    /** Closing a connection is slow, and must not count toward the latency of a call. */
    private static void closeInBackground(Connection connection) {
        new Thread(() -> IOUtils.closeQuietly(connection)).start();
    }

    private static <T> T await(CompletableFuture<T> future) throws Exception {
        return future.get(1, TimeUnit.MINUTES);
    }
}
