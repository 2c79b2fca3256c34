import java.io.PrintStream;

/**
 * A replacement for standard error that stops a Fluss writer that would otherwise hang forever.
 *
 * <p>A Fluss 0.9.1 connection loads a table's metadata only once. It ignores a failure of that request,
 * which can go to a tablet server that is restarting. It also discards the metadata if no tablet
 * server is reachable. In either case, it can no longer look up the table's partitions. This usually
 * fails the job. If a row is already queued, however, the sender thread repeats the lookup forever,
 * and the job waits for that thread. The same happens on ZooKeeper.
 *
 * <p>The sender reports the exception only to the log, and it ignores interrupts.
 */
final class StuckWriterDetector extends PrintStream {
    private final Runnable cancelJob;

    StuckWriterDetector(Runnable cancelJob) {
        super(System.err, true);
        this.cancelJob = cancelJob;
    }

    /** Receives each logged exception from printStackTrace, on the thread that logs it. */
    @Override
    public void println(Object line) {
        super.println(line);
        boolean isSender = Thread.currentThread().getName().startsWith("fluss-write-sender");
        if (isSender && line instanceof Throwable error && isUnknownTable(error.getCause())) {
            super.println("Canceling the job, because its writer cannot recover from " + error.getCause());
            cancelJob.run();
            // The sender is in a catch block, so this ends its loop.
            throw new IllegalStateException(error);
        }
    }

    private static boolean isUnknownTable(Throwable cause) {
        return cause instanceof IllegalArgumentException
                && String.valueOf(cause.getMessage()).startsWith("table path not found");
    }
}
