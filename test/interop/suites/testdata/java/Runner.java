import static org.junit.platform.engine.discovery.DiscoverySelectors.selectClass;

import java.io.PrintStream;
import java.util.Arrays;
import java.util.List;
import org.junit.platform.engine.FilterResult;
import org.junit.platform.engine.TestExecutionResult;
import org.junit.platform.engine.UniqueId;
import org.junit.platform.launcher.PostDiscoveryFilter;
import org.junit.platform.launcher.TestExecutionListener;
import org.junit.platform.launcher.TestIdentifier;
import org.junit.platform.launcher.core.LauncherDiscoveryRequestBuilder;
import org.junit.platform.launcher.core.LauncherFactory;

/**
 * Runs one JUnit class. The arguments are the report file, the class, and optionally the tests to
 * run. The report has one line per test, with its status, name and failure separated by tabs.
 */
public final class Runner implements TestExecutionListener {
    private final PrintStream report;

    private Runner(PrintStream report) {
        this.report = report;
    }

    public static void main(String[] args) throws Exception {
        List<String> only = Arrays.asList(args).subList(2, args.length);
        PostDiscoveryFilter filter = test -> {
            String name = name(test.getUniqueId());
            return FilterResult.includedIf(
                    only.isEmpty() || only.stream().anyMatch(o -> o.equals(name) || o.startsWith(name + "#")));
        };
        int status = 0;
        try (PrintStream report = new PrintStream(args[0], "UTF-8")) {
            LauncherFactory.create().execute(
                    LauncherDiscoveryRequestBuilder.request().selectors(selectClass(args[1])).filters(filter).build(),
                    new Runner(report));
        } catch (Throwable e) {
            e.printStackTrace();
            status = 1;
        }
        // Many tests leave threads running.
        Runtime.getRuntime().halt(status);
    }

    /** Returns a name that is the same in every run, unlike the display name of a parameterized test. */
    private static String name(UniqueId id) {
        StringBuilder name = new StringBuilder();
        for (UniqueId.Segment segment : id.getSegments()) {
            switch (segment.getType()) {
                case "engine", "class" -> { }
                case "nested-class" -> name.append(segment.getValue()).append('.');
                default -> name.append(segment.getValue().replace("()", "").replaceAll("[\\w.]+\\.", ""));
            }
        }
        return name.isEmpty() ? "(class)" : name.toString();
    }

    @Override
    public void executionStarted(TestIdentifier test) {
        System.err.println("=== " + name(test.getUniqueIdObject()));
    }

    @Override
    public void executionSkipped(TestIdentifier test, String reason) {
        record("skip", test, reason);
    }

    @Override
    public void executionFinished(TestIdentifier test, TestExecutionResult result) {
        result.getThrowable().ifPresent(Throwable::printStackTrace);
        String status = switch (result.getStatus()) {
            case SUCCESSFUL -> "pass";
            case ABORTED -> "skip";
            case FAILED -> "fail";
        };
        if (test.isTest() || !status.equals("pass")) {
            record(status, test, result.getThrowable().map(Throwable::toString).orElse(""));
        }
    }

    private void record(String status, TestIdentifier test, String detail) {
        report.println(status + "\t" + name(test.getUniqueIdObject()) + "\t" + detail.replaceAll("\\s+", " "));
    }
}
