package shop;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNotEquals;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.io.InputStream;
import java.net.URI;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import klamm.junit.KlammCluster;
import klamm.junit.KlammException;
import klamm.junit.KlammTest;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Nested;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.function.Executable;

/** Tests the extension without Spring. */
@Timeout(120)
@KlammTest(settings = "broker.rack=\"größe\" \\")
class ClusterTest {
    private static KlammCluster shared;

    @BeforeAll
    static void storeCluster(KlammCluster kafka) {
        shared = kafka;
    }

    @Test
    void settingsApplyAndTheRegistryResponds(KlammCluster kafka) throws IOException {
        assertTrue(kafka.log().contains("broker.rack=\"größe\" \\"), kafka.log());
        assertEquals("[]", listSubjects(kafka.schemaRegistryUrl()));
    }

    @Nested
    class Inner {
        @Test
        void sharesTheClusterOfTheEnclosingClass(KlammCluster kafka) {
            assertSame(shared, kafka);
        }
    }

    @Test
    @KlammTest(nodes = 3, topics = "orders")
    void recordsSurviveTheLossOfEachNode(KlammCluster kafka) throws Exception {
        assertNotEquals(shared, kafka);
        Map<String, Object> config = Map.of(
                "bootstrap.servers", kafka.bootstrapServers(), "group.id", "shop", "auto.offset.reset", "earliest");
        try (var producer = new KafkaProducer<>(config, new StringSerializer(), new StringSerializer())) {
            for (int node = 1; node <= 3; node++) {
                if (node == 2) {
                    kafka.stop(node);
                } else {
                    kafka.kill(node);
                }
                String registry = kafka.schemaRegistryUrl().split(",")[node - 1];
                assertThrows(IOException.class, () -> listSubjects(registry));
                producer.send(new ProducerRecord<>("orders", "without " + node)).get();
                kafka.restart(node);
            }
        }
        List<String> values = new ArrayList<>();
        try (var consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of("orders"));
            while (values.size() < 3) {
                consumer.poll(Duration.ofSeconds(1)).forEach(record -> values.add(record.value()));
            }
        }
        assertEquals(List.of("without 1", "without 2", "without 3"), values);
    }

    @Test
    void aFailureNamesItsCause(KlammCluster kafka) {
        assertFails("node 2 does not exist", () -> kafka.kill(2));
        assertFails("Invalid value many", () -> KlammCluster.start(1, List.of(), List.of("num.partitions=many")));
        KlammCluster closed = KlammCluster.start(1, List.of(), List.of("klamm.schema.registry.listeners="));
        closed.close();
        assertFails("the schema registry is off", closed::schemaRegistryUrl);
        assertFails("the cluster is closed", () -> closed.kill(1));
    }

    @Test
    void anInterruptLeavesTheClusterUsable(KlammCluster kafka) {
        Thread.currentThread().interrupt();
        assertFails("interrupted", () -> kafka.kill(2));
        assertTrue(Thread.interrupted());
        assertTrue(kafka.log().contains("Starting Klamm"));
    }

    @Test
    void aMissingBinaryLeadsToAdvice() {
        String architecture = System.getProperty("os.arch");
        Executable start = () -> KlammCluster.start(1, List.of(), List.of());
        try {
            System.setProperty("os.arch", "riscv64");
            assertFails("no binary for Linux on riscv64. Run Klamm's container image", start);
            System.setProperty("os.arch", architecture.equals("amd64") ? "aarch64" : "amd64");
            assertFails("Add the test dependency klamm:klamm-linux-", start);
        } finally {
            System.setProperty("os.arch", architecture);
        }
    }

    private static void assertFails(String expected, Executable action) {
        String message = assertThrows(KlammException.class, action).getMessage();
        assertTrue(message.contains(expected), message);
    }

    private static String listSubjects(String registry) throws IOException {
        try (InputStream body = URI.create(registry + "/subjects").toURL().openStream()) {
            return new String(body.readAllBytes());
        }
    }
}
