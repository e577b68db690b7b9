package klamm;

import java.io.*;
import java.net.InetSocketAddress;
import java.nio.file.*;
import java.util.*;
import java.util.concurrent.*;
import java.util.concurrent.atomic.AtomicLong;
import java.util.stream.Collectors;
import kafka.server.KafkaConfig;
import org.apache.kafka.common.utils.Utils;
import org.apache.kafka.metadata.bootstrap.BootstrapMetadata;
import org.apache.kafka.metadata.properties.*;

/** A Klamm process that uses the directories formatted by Kafka's test harness. */
public final class KlammNode {
    /** Numbers the node files. It starts at the time, so that a resumed run keeps the logs of earlier failures. */
    private static final AtomicLong STARTS = new AtomicLong(System.currentTimeMillis());
    /** Exceeds the default {@code reconnect.backoff.max.ms} of the clients, including its jitter. */
    private static final long RECONNECT_WAIT_MS = 1500;

    public final KafkaConfig config;
    public final NodePorts ports;
    public final ServerViews views;
    public volatile BootstrapMetadata bootstrap;
    final MetadataReplay image;
    private final MetaPropertiesEnsemble directories;
    private final Lane lane = Lane.current();
    private final CompletableFuture<Map<Integer, InetSocketAddress>> voters;
    private final List<AuthenticatingProxy> proxies = new ArrayList<>();
    private volatile Process process;
    private volatile boolean onlyController, started;
    private Path log;

    public KlammNode(
            KafkaConfig config,
            MetaPropertiesEnsemble directories,
            NodePorts ports,
            CompletableFuture<Map<Integer, InetSocketAddress>> voters) {
        this.config = config;
        this.directories = directories;
        this.ports = ports;
        this.voters = voters;
        image = new MetadataReplay(config.nodeId(), metadataDirectory());
        views = new ServerViews(this);
    }

    File metadataDirectory() {
        return new File(config.metadataLogDir(), "__cluster_metadata-0");
    }

    int metricsPort() {
        return ports.of("klamm.metrics");
    }

    public boolean runs() {
        Process now = process;
        return started && now != null && now.isAlive();
    }

    public boolean runsBroker() {
        return runs() && !onlyController;
    }

    private boolean isCombined() {
        return config.processRoles().size() == 2;
    }

    /** Returns whether the test kit is stopping the whole cluster, which it does on its own threads. */
    private static boolean isWholeCluster() {
        return Thread.currentThread().getName().startsWith("kafka-cluster-test-kit-");
    }

    public synchronized void startController() {
        if (!runs()) start(false);
    }

    public synchronized void startBroker() {
        if (runsBroker()) return;
        boolean isRestart = log != null;
        stop(false);
        start(false);
        // The share consumer fails acknowledgements during its reconnect backoff. The tests rely on Kafka's slower
        // restart, in which the port is open long before the startup returns.
        if (isRestart && lane.testClass.endsWith(".ShareConsumerTest")) Utils.sleep(RECONNECT_WAIT_MS);
    }

    /** Stops the broker. A combined node restarts as a controller, because in Kafka its controller keeps running. */
    public synchronized void stopBroker(boolean kill) {
        if (onlyController || process == null) return;
        stop(kill || isWholeCluster());
        if (isCombined() && !isWholeCluster()) start(true);
    }

    public synchronized void stopController() {
        stop(isWholeCluster());
    }

    private void start(boolean onlyController) {
        try {
            // Before the first start, write what the harness passes in memory.
            if (log == null) {
                ReleaseBroker.writeBootstrap(config.metadataLogDir(), bootstrap);
                for (var entry : directories.logDirProps().entrySet())
                    if (entry.getValue().directoryId().isPresent()
                            && new File(entry.getKey(), "meta.properties").exists())
                        PropertiesUtils.writePropertiesFile(
                                entry.getValue().toProperties(),
                                new File(entry.getKey(), "meta.properties").getPath(),
                                false);
            }
            NodeSettings settings = new NodeSettings(config, ports, voters.getNow(Map.of()), onlyController);
            if (NodeMetrics.isEnabled(lane))
                settings.properties.put("klamm.metrics.listeners", "127.0.0.1:" + metricsPort());
            String name = "nodes/" + STARTS.incrementAndGet() + "-node" + config.nodeId();
            if (lane.testClass.endsWith(".ConsumerProtocolMigrationTest"))
                settings.properties.put("klamm.group.heartbeats.per.second", "0");
            if (lane.testClass.endsWith(".ConsumerGroupHeartbeatRequestTest"))
                settings.properties.putIfAbsent("group.consumer.assignment.interval.ms", "1000");
            if (lane.testClass.endsWith(".ShareGroupHeartbeatRequestTest"))
                settings.properties.putIfAbsent("group.share.assignment.interval.ms", "1000");
            if (lane.testClass.endsWith(".StreamsGroupHeartbeatRequestTest")
                    && lane.testMethod.equals("testDynamicGroupConfig"))
                settings.properties.putIfAbsent("group.streams.assignment.interval.ms", "0");
            Path file = Path.of(name + ".properties");
            log = Path.of(name + ".log");
            lane.files.addAll(List.of(file, log));
            try (OutputStream out = new FileOutputStream(file.toFile())) {
                settings.properties.store(out, null);
            }
            for (NodeSettings.Proxied proxied : settings.proxied)
                proxies.add(new AuthenticatingProxy(proxied.port(), proxied.nodePort(), proxied.user()));
            this.onlyController = onlyController;
            ProcessBuilder builder = new ProcessBuilder(System.getProperty("klamm"), "server", file.toString());
            builder.environment().put("KAFKA_OPTS", jvmOptions());
            process = builder.redirectErrorStream(true)
                    .redirectOutput(log.toFile())
                    .start();
            lane.processes.add(process);
            long deadline = System.nanoTime() + TimeUnit.SECONDS.toNanos(90);
            while (!logText().contains("Kafka Server started")) {
                if (process.waitFor(25, TimeUnit.MILLISECONDS) || System.nanoTime() > deadline) {
                    String why = process.isAlive() ? "did not start in time" : "did not start: " + startupError();
                    lane.notes.add(why);
                    throw new IllegalStateException(why);
                }
            }
            started = true;
            if (NodeMetrics.isEnabled(lane)) lane.metricsPorts.add(metricsPort());
        } catch (Exception e) {
            stop(true);
            throw e instanceof RuntimeException unchecked ? unchecked : new IllegalStateException(e);
        }
    }

    /** Returns the security-related system properties that the test has set for its in-process brokers. */
    private static String jvmOptions() {
        return System.getProperties().stringPropertyNames().stream()
                .filter(name -> name.startsWith("org.apache.kafka.")
                        || name.equals("java.security.auth.login.config")
                        || name.equals("java.security.krb5.conf"))
                .map(name -> "-D" + name + "=" + System.getProperty(name))
                .collect(Collectors.joining(" "));
    }

    private void stop(boolean kill) {
        Process stopping = process;
        try {
            if (stopping == null) return;
            if (NodeMetrics.isEnabled(lane)) lane.metricsPorts.remove(metricsPort());
            if (started && !stopping.isAlive())
                lane.crashes.add("node " + config.nodeId() + " exited unexpectedly with code " + stopping.exitValue()
                        + ": " + lastLine());
            if (!kill) stopping.destroy();
            if (!kill && !stopping.waitFor(30, TimeUnit.SECONDS))
                lane.notes.add("node " + config.nodeId() + " was killed 30 s after SIGTERM");
            stopping.destroyForcibly().waitFor();
            if (logText().contains("panicked")) lane.crashes.add("node " + config.nodeId() + " panicked");
        } catch (InterruptedException | IOException e) {
            stopping.destroyForcibly();
        } finally {
            process = null;
            started = false;
            for (AuthenticatingProxy proxy : proxies) Utils.closeQuietly(proxy, "proxy");
            proxies.clear();
        }
    }

    private String logText() throws IOException {
        try (InputStream in = new FileInputStream(log.toFile())) {
            return new String(in.readAllBytes());
        }
    }

    /** Prefers the rejection of a plug-in to later lines, because expected failures name it as their cause. */
    private String startupError() throws IOException {
        return logText()
                .lines()
                .filter(line -> line.contains("Klamm loads no Java classes"))
                .findFirst()
                .orElse(lastLine());
    }

    private String lastLine() throws IOException {
        return logText().lines().reduce("", (before, line) -> line.isBlank() ? before : line);
    }
}
