package klamm.junit;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.BufferedReader;
import java.io.IOException;
import java.io.PrintStream;
import java.io.StringReader;
import java.io.UncheckedIOException;
import java.util.ArrayList;
import java.util.List;
import java.util.Properties;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/**
 * A Kafka-compatible cluster of nodes with the broker IDs 1, 2, and so on. Its addresses stay the same when a node restarts.
 * It is removed by {@link #close()}, or when the JVM ends.
 */
public final class KlammCluster implements AutoCloseable {
    private static final Pattern STRING_FIELD = Pattern.compile("\"(\\w+)\":\"((?:[^\"\\\\]++|\\\\.)*+)\"");

    private final Process process;
    private final PrintStream requests;
    private final BufferedReader responses;
    private final Properties addresses;
    /** The latest read. It continues after an interrupt, so that the next request skips its response. */
    private CompletableFuture<String> read = CompletableFuture.completedFuture("");

    private KlammCluster(Process process) {
        this.process = process;
        requests = new PrintStream(process.getOutputStream(), true, UTF_8);
        responses = process.inputReader(UTF_8);
        try {
            addresses = receive();
        } catch (KlammException error) {
            close();
            throw error;
        }
    }

    /**
     * Returns a new cluster that is ready for clients. The parameters are those of {@link KlammTest}.
     *
     * @throws KlammException if the cluster cannot start
     */
    public static KlammCluster start(int nodes, List<String> topics, List<String> settings) {
        List<String> command = new ArrayList<>(List.of(Binary.find(), "dev", "--fixture", "--nodes=" + nodes));
        topics.forEach(topic -> command.add("--topic=" + topic));
        settings.forEach(setting -> command.add("--override=" + setting));
        try {
            return new KlammCluster(new ProcessBuilder(command).start());
        } catch (IOException error) {
            String advice = "Check KLAMM_BIN if it is set. The packaged binary needs glibc. Without it: ";
            throw new KlammException(error.getMessage() + ". " + advice + Binary.ALTERNATIVES, error);
        }
    }

    static KlammCluster start(KlammTest annotation) {
        return start(annotation.nodes(), List.of(annotation.topics()), List.of(annotation.settings()));
    }

    /** Returns the value of {@code bootstrap.servers}: the address of each node, separated by commas. */
    public String bootstrapServers() {
        return addresses.getProperty("bootstrapServers");
    }

    /** Returns the value of {@code schema.registry.url}: the URL on each node, separated by commas. */
    public String schemaRegistryUrl() {
        if (!hasSchemaRegistry()) {
            throw new KlammException("the schema registry is off; do not set klamm.schema.registry.listeners");
        }
        return addresses.getProperty("schemaRegistryUrl");
    }

    /** Ends a node as a crash would. */
    public void kill(int node) {
        control("kill", node);
    }

    /** Shuts a node down cleanly. */
    public void stop(int node) {
        control("stop", node);
    }

    /** Starts a killed or stopped node, and waits until its replicas are in sync. */
    public void restart(int node) {
        control("start", node);
    }

    /** Returns the output of all nodes. */
    public String log() {
        return send("{\"command\":\"log\"}").getProperty("log");
    }

    /** Removes the cluster and its data. */
    @Override
    public void close() {
        // Unlike Process.destroy, this leaves the streams open.
        process.toHandle().destroy();
        process.onExit().join();
    }

    boolean hasSchemaRegistry() {
        return addresses.containsKey("schemaRegistryUrl");
    }

    private void control(String command, int node) {
        send("{\"command\":\"" + command + "\",\"node\":" + node + "}");
    }

    private synchronized Properties send(String request) {
        // PrintStream ignores a failed write. It means that the process has exited, which receive reports with the cause.
        requests.println(request);
        return receive();
    }

    private Properties receive() {
        try {
            // Another thread reads, because a read of a pipe ignores the interrupt of JUnit's @Timeout.
            read = read.thenApplyAsync(_ -> readLine(), Thread.ofPlatform().daemon()::start);
            String line = read.get();
            if (line == null) {
                String cause = process.errorReader(UTF_8).readAllAsString().strip();
                throw new KlammException("klamm has exited: " + (cause.isEmpty() ? "the cluster is closed" : cause));
            }
            Properties response = readStringFields(line);
            if (response.containsKey("error")) {
                throw new KlammException("klamm: " + response.getProperty("error"));
            }
            return response;
        } catch (IOException | ExecutionException error) {
            throw new KlammException("cannot read the output of klamm", error);
        } catch (InterruptedException error) {
            Thread.currentThread().interrupt();
            throw new KlammException("the wait for klamm was interrupted", error);
        }
    }

    private String readLine() {
        try {
            return responses.readLine();
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
    }

    /** Parses a flat JSON object without a dependency, which could conflict with the application's own. */
    private static Properties readStringFields(String json) throws IOException {
        Properties fields = new Properties();
        for (Matcher field = STRING_FIELD.matcher(json); field.find(); ) {
            // A properties file has the escape sequences of JSON.
            fields.load(new StringReader(field.group(1) + "=" + field.group(2)));
        }
        return fields;
    }
}
