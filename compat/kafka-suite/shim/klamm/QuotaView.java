package klamm;

import static klamm.JvmInternals.fake;

import java.util.*;
import java.util.concurrent.locks.LockSupport;
import org.apache.kafka.common.MetricName;
import org.apache.kafka.common.metrics.*;
import org.apache.kafka.common.quota.ClientQuotaEntity;
import org.apache.kafka.common.security.auth.KafkaPrincipal;

/** A node's client quotas. The limits come from its metadata log, and the throttle times from its metrics. */
public final class QuotaView {
    /** The quota key of each of Kafka's quota managers. */
    private static final Map<String, String> KEYS = Map.of(
            "produce", "producer_byte_rate",
            "fetch", "consumer_byte_rate",
            "request", "request_percentage",
            "controllerMutation", "controller_mutation_rate");
    /** Kafka's metric group for each of Klamm's metrics. */
    private static final Map<String, String> GROUPS = Map.of(
            "kafka_server_produce_throttle_time", "Produce",
            "kafka_server_fetch_throttle_time", "Fetch",
            "kafka_server_request_throttle_time", "Request");
    /** Tests read a metric after every record. A scrape each time would keep the producer below its quota. */
    private static final long SCRAPE_INTERVAL_NS = 100_000_000;
    /** Tests read the metric in a loop until a record is sent. Spinning would take the CPU from the producer. */
    private static final long READ_DELAY_NS = 200_000;

    private final KlammNode node;
    private final Map<MetricName, Double> throttleTimes = new HashMap<>();
    private long scrapedAt;

    QuotaView(KlammNode node) {
        this.node = node;
    }

    /** Returns Kafka's {@code QuotaManagers}, whose package depends on the release. */
    <T> T managers(Class<T> type) {
        Map<String, JvmInternals.Method> methods = new HashMap<>();
        KEYS.forEach((name, key) ->
                methods.put(name, a -> manager(type.getMethod(name).getReturnType(), key)));
        return fake(type, methods);
    }

    private <T> T manager(Class<T> type, String key) {
        return fake(type, Map.of("quota", a -> {
            String user = a[0] instanceof KafkaPrincipal principal ? principal.getName() : (String) a[0];
            return Quota.upperBound(limit(key, user, (String) a[1]));
        }));
    }

    /** Searches in Kafka's order of precedence: the name, the default ({@code null}), and then no entry (empty). */
    private double limit(String key, String user, String clientId) throws Exception {
        var entities = node.image.now().clientQuotas().entities();
        for (String userEntry : Arrays.asList(user, null, ""))
            for (String clientEntry : Arrays.asList(clientId, null, "")) {
                Map<String, String> entries = new HashMap<>();
                entries.put(ClientQuotaEntity.USER, userEntry);
                entries.put(ClientQuotaEntity.CLIENT_ID, clientEntry);
                entries.values().removeIf(""::equals);
                var found = entities.get(new ClientQuotaEntity(entries));
                if (found != null && found.quotas().containsKey(key))
                    return found.quotas().get(key);
            }
        return Long.MAX_VALUE;
    }

    /** Returns the throttle time metrics of the clients that Klamm reports, and of those that a quota names. */
    public synchronized Metrics metrics() {
        if (!NodeMetrics.isEnabled(Lane.current())) throw JvmInternals.of("metrics");
        scrape();
        Set<MetricName> names = new HashSet<>(throttleTimes.keySet());
        try {
            // Tests look the metric up before their first request. Without it, they spin until all records are sent.
            for (var entity : node.image.now().clientQuotas().entities().keySet()) {
                String user = entity.entries().getOrDefault(ClientQuotaEntity.USER, "");
                String clientId = entity.entries().getOrDefault(ClientQuotaEntity.CLIENT_ID, "");
                if (user != null && clientId != null) names.add(name("Produce", user, clientId));
            }
        } catch (Exception e) {
            throw new IllegalStateException(e);
        }
        Metrics metrics = new Metrics();
        for (MetricName name : names) metrics.addMetric(name, (Measurable) (config, now) -> throttleTime(name));
        return metrics;
    }

    /** Returns NaN for a client that was not throttled, as Kafka does. Klamm reports 0. */
    private synchronized double throttleTime(MetricName name) {
        LockSupport.parkNanos(READ_DELAY_NS);
        if (System.nanoTime() - scrapedAt > SCRAPE_INTERVAL_NS) scrape();
        double value = throttleTimes.getOrDefault(name, 0.0);
        return value == 0 ? Double.NaN : value;
    }

    private void scrape() {
        throttleTimes.clear();
        for (NodeMetrics.Sample sample : NodeMetrics.scrape(node.metricsPort(), "_throttle_time")) {
            String group = GROUPS.get(sample.name());
            String user = sample.labels().getOrDefault("user", "");
            String clientId = sample.labels().getOrDefault("client_id", "");
            if (group != null) throttleTimes.put(name(group, user, clientId), sample.value());
        }
        scrapedAt = System.nanoTime();
    }

    /** Encodes the user as Kafka's {@code Sanitizer} does. Klamm's label has the plain name. */
    private static MetricName name(String group, String user, String clientId) {
        String encoded = java.net.URLEncoder.encode(user, java.nio.charset.StandardCharsets.UTF_8)
                .replace("*", "%2A")
                .replace("+", "%20");
        return new MetricName("throttle-time", group, "", Map.of("user", encoded, "client-id", clientId));
    }
}
