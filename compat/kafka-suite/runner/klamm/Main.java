package klamm;

import java.io.*;
import java.nio.charset.StandardCharsets;
import java.nio.file.*;
import java.util.*;
import java.util.concurrent.*;
import org.junit.platform.engine.*;
import org.junit.platform.engine.discovery.DiscoverySelectors;
import org.junit.platform.engine.support.descriptor.MethodSource;
import org.junit.platform.launcher.*;
import org.junit.platform.launcher.core.*;

/**
 * Runs the tests that the file plan.txt lists. Each line of the plan has a class, {@code method} or {@code class} as
 * the unit that a lane runs, and optional method names: {@code +NAME} selects one and {@code -NAME} excludes one. When
 * a class has finished, ../CLASS.tsv receives its line of the plan, followed by one line per run.
 */
public final class Main {
    private static final PrintStream SCREEN = System.out;
    private static final Map<String, StringBuffer> RESULTS = new ConcurrentHashMap<>();

    /** Tests that one lane runs one after another. */
    private record Unit(String className, List<TestIdentifier> methods) {}

    public static void main(String[] args) throws Exception {
        Thread.currentThread().setUncaughtExceptionHandler((thread, e) -> {
            e.printStackTrace(SCREEN);
            Runtime.getRuntime().halt(2);
        });
        Lane.install();
        ExecutorService lanes = Executors.newFixedThreadPool(Integer.getInteger("lanes"));
        List<CompletableFuture<Void>> classes = new ArrayList<>();
        for (String line : Files.readAllLines(Path.of("plan.txt"))) {
            List<String> words = List.of(line.split(" "));
            String name = words.get(0);
            RESULTS.put(name, new StringBuffer(line + "\n"));
            boolean selectsAll = words.stream().noneMatch(word -> word.startsWith("+"));
            List<TestIdentifier> methods = discover(name).stream()
                    .filter(id -> !words.contains("-" + method(id)) && (selectsAll || words.contains("+" + method(id))))
                    .toList();
            List<Unit> units = new ArrayList<>();
            if (methods.isEmpty())
                new Report(name, new Lane())
                        .line("(class)", TestExecutionResult.failed(new IllegalStateException("no test was found")));
            else if (words.get(1).equals("class")) units.add(new Unit(name, methods));
            else methods.forEach(id -> units.add(new Unit(name, List.of(id))));
            CompletableFuture<?>[] running = units.stream()
                    .map(unit -> CompletableFuture.runAsync(() -> run(unit), lanes))
                    .toArray(CompletableFuture<?>[]::new);
            classes.add(CompletableFuture.allOf(running).thenRun(() -> store(name)));
        }
        CompletableFuture.allOf(classes.toArray(CompletableFuture<?>[]::new)).join();
        Runtime.getRuntime().halt(0);
    }

    /** Stores the results atomically, because a resumed run takes the file as proof that the class has finished. */
    private static void store(String className) {
        Path file = Path.of(className + ".tsv");
        try {
            Files.write(file, RESULTS.get(className).toString().getBytes(StandardCharsets.UTF_8));
            Files.move(file, Path.of("..").resolve(file), StandardCopyOption.ATOMIC_MOVE);
        } catch (IOException e) {
            throw new UncheckedIOException(e);
        }
    }

    /** Returns the test's frames of the stack trace, which identify an assertion that has no message. */
    private static String location(Throwable failure) {
        return Arrays.stream(failure.getStackTrace())
                .filter(frame -> frame.getClassName().matches(".*kafka\\..*Test\\$?"))
                .map(frame -> " at " + frame.getMethodName() + ":" + frame.getLineNumber())
                .reduce("", String::concat);
    }

    private static String method(TestIdentifier id) {
        return id.getSource().orElse(null) instanceof MethodSource source ? source.getMethodName() : null;
    }

    private static LauncherDiscoveryRequest request(List<? extends DiscoverySelector> selectors) {
        return LauncherDiscoveryRequestBuilder.request()
                .selectors(selectors)
                .configurationParameter("junit.jupiter.execution.timeout.default", "240s")
                .build();
    }

    /**
     * Returns the test methods of a class. If some have a cluster annotation, the others need no broker and are
     * omitted.
     */
    private static List<TestIdentifier> discover(String name) {
        TestPlan plan;
        try {
            plan = LauncherFactory.create().discover(request(List.of(DiscoverySelectors.selectClass(name))));
        } catch (RuntimeException | LinkageError e) {
            Throwable cause = e;
            while (cause.getCause() != null) cause = cause.getCause();
            new Report(name, new Lane()).line("(class)", TestExecutionResult.failed(cause));
            return List.of();
        }
        List<TestIdentifier> all = plan.getRoots().stream()
                .flatMap(root -> plan.getDescendants(root).stream())
                .filter(id -> method(id) != null)
                .toList();
        List<TestIdentifier> withCluster = all.stream()
                .filter(id -> Arrays.stream(((MethodSource) id.getSource().get())
                                .getJavaMethod()
                                .getAnnotations())
                        .anyMatch(annotation ->
                                annotation.annotationType().getSimpleName().startsWith("ClusterTe")))
                .toList();
        return withCluster.isEmpty() || name.endsWith(".KRaftClusterTest") ? all : withCluster;
    }

    private static void run(Unit unit) {
        Lane lane = new Lane();
        lane.testClass = unit.className;
        Lane.CURRENT.set(lane);
        Report report = new Report(unit.className, lane);
        try {
            LauncherFactory.create()
                    .execute(
                            request(unit.methods.stream()
                                    .map(TestIdentifier::getUniqueIdObject)
                                    .map(DiscoverySelectors::selectUniqueId)
                                    .toList()),
                            report);
        } catch (Throwable e) {
            report.line("(class)", TestExecutionResult.failed(e));
        }
        Thread.interrupted();
        lane.processes.forEach(Process::destroyForcibly);
        if (!report.anyFailed) lane.files.forEach(file -> file.toFile().delete());
    }

    private static final class Report implements TestExecutionListener {
        private final String className;
        private final Lane lane;
        private long startedAt = System.nanoTime();
        private int firstFile;
        private boolean anyFailed;

        Report(String className, Lane lane) {
            this.className = className;
            this.lane = lane;
        }

        @Override
        public void executionStarted(TestIdentifier id) {
            startedAt = System.nanoTime();
            if (method(id) != null) lane.testMethod = method(id);
        }

        @Override
        public void executionSkipped(TestIdentifier id, String reason) {
            executionStarted(id);
            executionFinished(id, TestExecutionResult.aborted(null));
        }

        @Override
        public void executionFinished(TestIdentifier id, TestExecutionResult result) {
            // A cluster that a class shares reports its crashes when it stops, which is after the last test.
            boolean isClean = result.getStatus() == TestExecutionResult.Status.SUCCESSFUL && lane.crashes.isEmpty();
            if (!id.isTest() && isClean) return;
            StringBuilder name = new StringBuilder(method(id) == null ? "(class)" : method(id));
            for (UniqueId.Segment segment : id.getUniqueIdObject().getSegments())
                if (segment.getValue().startsWith("#"))
                    name.append('[').append(segment.getValue().substring(1)).append(']');
            line(name.toString(), result);
        }

        void line(String test, TestExecutionResult result) {
            String verdict = !lane.crashes.isEmpty()
                    ? "failed"
                    : switch (result.getStatus()) {
                        case SUCCESSFUL -> lane.processes.isEmpty() && System.getProperty("klamm") != null
                                ? "no-node"
                                : "passed";
                        case ABORTED -> "skipped";
                        case FAILED -> "failed";
                    };
            String cause = "";
            if (verdict.equals("failed")) {
                anyFailed = true;
                List<String> parts = new ArrayList<>(lane.crashes);
                parts.addAll(lane.notes);
                result.getThrowable().ifPresent(e -> parts.add(e.toString()));
                cause = String.join("; ", parts).replaceAll("\\s+", " ");
                cause = cause.substring(0, Math.min(cause.length(), 2000))
                        + result.getThrowable().map(Main::location).orElse("");
                try (PrintStream trace = new PrintStream(
                        Path.of("failed", className + "." + test + ".txt").toFile())) {
                    trace.println(lane.files.subList(lane.files.size() > firstFile ? firstFile : 0, lane.files.size()));
                    result.getThrowable().ifPresent(e -> e.printStackTrace(trace));
                } catch (IOException e) {
                    throw new UncheckedIOException(e);
                }
            }
            String seconds = String.format(Locale.ROOT, "%.1f", (System.nanoTime() - startedAt) / 1e9);
            String line = String.join("\t", className, test, verdict, cause, seconds);
            SCREEN.println(line);
            RESULTS.get(className).append(line + "\n");
            lane.notes.clear();
            lane.crashes.clear();
            firstFile = lane.files.size();
        }
    }
}
