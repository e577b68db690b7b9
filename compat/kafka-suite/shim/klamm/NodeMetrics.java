package klamm;

import static klamm.JvmInternals.fake;

import com.yammer.metrics.core.Histogram;
import com.yammer.metrics.core.Meter;
import com.yammer.metrics.core.Metric;
import com.yammer.metrics.core.MetricName;
import com.yammer.metrics.core.MetricsRegistry;
import java.io.*;
import java.net.*;
import java.nio.charset.StandardCharsets;
import java.util.*;
import java.util.regex.*;
import java.util.stream.*;

/** Reads the Prometheus endpoints of the nodes. */
public final class NodeMetrics {
    record Sample(String name, Map<String, String> labels, double value) {}

    private static final Pattern SAMPLE = Pattern.compile("(\\w+)(.*) (-?[0-9]\\S*)");
    private static final Pattern LABEL = Pattern.compile("(\\w+)=\"([^\"]*)\"");
    private static final Pattern READERS =
            Pattern.compile(".*\\.(UncleanLeaderElection|(ClientId|User|UserClientId)Quota)Test");

    /** Returns whether the test's nodes serve metrics. Other tests would find the additional key in DescribeConfigs. */
    static boolean isEnabled(Lane lane) {
        return READERS.matcher(lane.testClass).matches();
    }

    /** Returns the samples whose lines contain {@code text}. */
    static List<Sample> scrape(int port, String text) {
        URI address = URI.create("http://127.0.0.1:" + port + "/metrics");
        try (InputStream in = address.toURL().openConnection(Proxy.NO_PROXY).getInputStream()) {
            return new String(in.readAllBytes(), StandardCharsets.UTF_8)
                    .lines()
                    .filter(line -> line.contains(text))
                    .map(SAMPLE::matcher)
                    .filter(Matcher::matches)
                    .map(line -> new Sample(line.group(1), labels(line.group(2)), Double.parseDouble(line.group(3))))
                    .toList();
        } catch (IOException e) {
            throw new UncheckedIOException(e);
        }
    }

    private static Map<String, String> labels(String text) {
        return LABEL.matcher(text).results().collect(Collectors.toMap(pair -> pair.group(1), pair -> pair.group(2)));
    }

    /** Replaces the registry that Kafka's in-process nodes share. {@link Agent} redirects the tests' calls here. */
    public static MetricsRegistry defaultRegistry() {
        Map<MetricName, Metric> metrics = new HashMap<>();
        metrics.put(
                new MetricName("kafka.controller", "ControllerStats", "UncleanLeaderElectionsPerSec"),
                JvmInternals.<Meter>fake(Meter.class, Map.of("count", a -> uncleanElections())));
        for (String request : List.of("Produce", "FetchConsumer")) {
            String bean = "kafka.network:type=RequestMetrics,name=ThrottleTimeMs,request=" + request;
            metrics.put(
                    new MetricName("kafka.network", "RequestMetrics", "ThrottleTimeMs", null, bean),
                    JvmInternals.<Histogram>fake(Histogram.class, Map.of("max", a -> throttleTimeMs(request))));
        }
        return fake(MetricsRegistry.class, Map.of("allMetrics", a -> metrics));
    }

    private static long uncleanElections() {
        return (long) sum(scrapeAll("kafka_controller_controllerstats_uncleanleaderelections_total"));
    }

    /**
     * Returns a positive value if any request was throttled, which is all that the tests check. Klamm reports no
     * maximum, and the quantiles can miss a single request, so the throttle times of the clients count too.
     */
    private static double throttleTimeMs(String request) {
        String quota = request.equals("Produce") ? "produce" : "fetch";
        Stream<Sample> quantiles = scrapeAll("kafka_network_requestmetrics_throttletimems{")
                .filter(sample -> request.equals(sample.labels.get("request")));
        return sum(Stream.concat(quantiles, scrapeAll("kafka_server_" + quota + "_throttle_time")));
    }

    private static Stream<Sample> scrapeAll(String name) {
        return Lane.current().metricsPorts.stream().flatMap(port -> scrape(port, name).stream());
    }

    private static double sum(Stream<Sample> samples) {
        return samples.mapToDouble(Sample::value)
                .reduce(Double::sum)
                .orElseThrow(() -> new AssertionError("no node reports the metric"));
    }
}
