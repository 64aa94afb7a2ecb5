package standin;

import static org.junit.platform.engine.discovery.DiscoverySelectors.selectClass;
import static org.junit.platform.engine.discovery.DiscoverySelectors.selectUniqueId;
import static org.junit.platform.launcher.core.LauncherDiscoveryRequestBuilder.request;

import java.io.PrintStream;
import java.util.Arrays;
import java.util.Scanner;
import kafka.server.QuorumTestHarness;
import org.junit.platform.engine.TestExecutionResult;
import org.junit.platform.engine.support.descriptor.MethodSource;
import org.junit.platform.launcher.Launcher;
import org.junit.platform.launcher.TestExecutionListener;
import org.junit.platform.launcher.TestIdentifier;
import org.junit.platform.launcher.TestPlan;
import org.junit.platform.launcher.core.LauncherFactory;

/**
 * With class names as arguments, prints the name and JUnit's id of each of their tests that needs a cluster.
 * Without arguments, runs the test of each id on standard input, and prints its outcome and a message. Tabs separate the fields.
 */
public class Runner implements TestExecutionListener {
    /** A test that connects to a fixed address of a private network, which may be somebody's host. */
    private static final String NEVER_RUN = "testAdminClientHandlingBadIPWithoutTimeout";

    private String failure;
    private String skipped = "has no variant";
    private boolean hasPassed;

    public static void main(String[] classes) throws Exception {
        PrintStream answers = System.out;
        System.setOut(System.err);
        Launcher launcher = LauncherFactory.create();
        for (String name : classes) {
            list(launcher.discover(request().selectors(selectClass(name)).build()), answers);
        }
        for (Scanner ids = new Scanner(System.in); classes.length == 0 && ids.hasNextLine(); ) {
            Runner runner = new Runner();
            Instance.tried.clear();
            launcher.execute(request().selectors(selectUniqueId(ids.nextLine())).build(), runner);
            Cluster.stop();
            answers.println(runner.outcome());
        }
        Runtime.getRuntime().halt(0); // tests leave threads behind
    }

    private static void list(TestPlan plan, PrintStream answers) {
        for (TestIdentifier test : plan.getDescendants(plan.getRoots().iterator().next())) {
            if (test.getSource().orElse(null) instanceof MethodSource source && needsCluster(source) && !source.getMethodName().equals(NEVER_RUN)) {
                answers.println(source.getJavaClass().getSimpleName() + "." + source.getMethodName() + "\t" + test.getUniqueId());
            }
        }
    }

    private static boolean needsCluster(MethodSource source) {
        var annotations = Arrays.stream(source.getJavaMethod().getAnnotations());
        boolean isClusterTest = annotations.anyMatch(one -> one.annotationType().getSimpleName().startsWith("ClusterTe"));
        return isClusterTest || QuorumTestHarness.class.isAssignableFrom(source.getJavaClass());
    }

    /** A test passes if a variant of it has passed, and none has failed. */
    private String outcome() {
        if (failure != null) {
            return "failed\t" + failure.replaceAll("\\s+", " ");
        }
        return hasPassed ? "passed\t" : "skipped\t" + skipped.replaceAll("\\s+", " ");
    }

    public void executionSkipped(TestIdentifier test, String reason) {
        skipped = reason;
    }

    public void executionFinished(TestIdentifier test, TestExecutionResult result) {
        result.getThrowable().ifPresent(Throwable::printStackTrace);
        switch (result.getStatus()) {
            case SUCCESSFUL -> hasPassed |= test.isTest();
            case ABORTED -> skipped = describe(result.getThrowable().orElseThrow());
            case FAILED -> failure = failure != null ? failure : describe(result.getThrowable().orElseThrow());
        }
    }

    private static String describe(Throwable error) {
        var frames = Arrays.stream(error.getStackTrace()).filter(frame -> frame.getClassName().matches(".*kafka.*Test"));
        var places = frames.limit(3).map(frame -> frame.getFileName() + ":" + frame.getLineNumber()).toList();
        return places + " " + error + (error.getCause() == null ? "" : ", caused by " + error.getCause());
    }
}
