import java.time.Duration;
import java.time.Instant;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.common.serialization.StringSerializer;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.kstream.Grouped;
import org.apache.kafka.streams.kstream.Materialized;
import org.apache.kafka.streams.state.Stores;

/** The services of a migration in waves. Each prints "running" once it works, and stops at a line of input. */
final class Waves {
    private static final String GROUP = "shop";
    /** The limit on unread records, which keeps retention from overtaking the consumer. */
    private static final int BACKLOG = 50;
    private static final Duration STALL_TIMEOUT = Duration.ofMinutes(2);

    private Waves() {}

    /** Runs `SERVICE BOOTSTRAP "PRODUCED CONSUMED" STATE_DIRECTORY`. */
    public static void main(String[] arguments) throws Exception {
        Clients clients = new Clients(arguments[1]);
        switch (arguments[0]) {
            case "unrelated" -> runTransactions(clients);
            case "orders" -> exchange(clients, "shop-orders", "shop-orders", arguments[2]);
            case "clicks" -> {
                try (KafkaStreams streams = buildCounter(clients, arguments[3])) {
                    streams.start();
                    exchange(clients, "shop-clicks", "shop-counts", arguments[2]);
                }
            }
            default -> throw new IllegalArgumentException(arguments[0]);
        }
    }

    /** Writes consecutive numbers, requires to read each exactly once, and stops with a backlog. Prints both counts. */
    private static void exchange(Clients clients, String input, String output, String position) throws Exception {
        int produced = Integer.parseInt(position.split(" ")[0]);
        int consumed = Integer.parseInt(position.split(" ")[1]);
        int runningAt = produced + BACKLOG;
        Instant progressAt = Instant.now();
        try (KafkaProducer<String, String> producer = plainProducer(clients);
                KafkaConsumer<String, String> consumer = clients.consumer(GROUP, "enable.auto.commit", "true",
                    "auto.commit.interval.ms", "100", "heartbeat.interval.ms", "500")) {
            consumer.subscribe(List.of(output));
            while (System.in.available() == 0) {
                for (ConsumerRecord<String, String> record : consumer.poll(Clients.POLL)) {
                    if (!record.value().equals(encode(consumed))) {
                        throw new IllegalStateException("expected " + consumed + ", but read " + record);
                    }
                    progressAt = Instant.now();
                    if (++consumed == runningAt) {
                        System.out.println("running");
                    }
                }
                if (Instant.now().isAfter(progressAt.plus(STALL_TIMEOUT))) {
                    throw new IllegalStateException("record " + consumed + " does not arrive in " + output);
                }
                while (produced < consumed + BACKLOG) {
                    producer.send(new ProducerRecord<>(input, encode(produced++))).get();
                }
            }
        }
        System.out.println(produced + " " + consumed);
    }

    /** Builds an application that passes a number on only if its state has the preceding one. */
    private static KafkaStreams buildCounter(Clients clients, String directory) {
        StreamsBuilder builder = new StreamsBuilder();
        builder.<String, String>stream("shop-clicks")
            .groupBy((key, value) -> "all", Grouped.as("all"))
            .aggregate(() -> encode(-1), (key, value, last) -> decode(value) == decode(last) + 1 ? value : encode(-2),
                Materialized.as(Stores.inMemoryKeyValueStore("last")))
            .toStream()
            .to("shop-counts");
        String text = Serdes.StringSerde.class.getName();
        return new KafkaStreams(builder.build(), clients.properties(
            "application.id", "shop-counter",
            "processing.guarantee", "exactly_once_v2",
            "state.dir", directory,
            "session.timeout.ms", "10000",
            "repartition.purge.interval.ms", "500",
            "statestore.cache.max.bytes", "0",
            "default.key.serde", text,
            "default.value.serde", text));
    }

    /** Stores the schema as a registry does, and then almost always has a pending offset commit in the services' group. */
    private static void runTransactions(Clients clients) throws Exception {
        try (KafkaProducer<String, String> producer = plainProducer(clients)) {
            String version = "{\"subject\":\"shop-orders-value\",\"version\":1,";
            producer.send(new ProducerRecord<>("_schemas", version + "\"keytype\":\"SCHEMA\",\"magic\":1}",
                version + "\"id\":1,\"schema\":\"\\\"string\\\"\",\"deleted\":false}")).get();
        }
        try (KafkaProducer<String, String> producer = clients.producer("unrelated");
                KafkaConsumer<String, String> consumer = clients.consumer(GROUP)) {
            producer.initTransactions();
            System.out.println("running");
            for (long offset = 0; System.in.available() == 0; offset++) {
                producer.beginTransaction();
                producer.sendOffsetsToTransaction(
                    Map.of(new TopicPartition("unrelated", 0), new OffsetAndMetadata(offset)), consumer.groupMetadata());
                Thread.sleep(1000);
                producer.commitTransaction();
            }
        }
    }

    private static KafkaProducer<String, String> plainProducer(Clients clients) {
        return new KafkaProducer<>(clients.properties("linger.ms", "20"), new StringSerializer(), new StringSerializer());
    }

    /** Encodes a number as an Avro string with the schema ID 1, in the registry's wire format. */
    private static String encode(int number) {
        String digits = Integer.toString(number);
        return "\0\0\0\0\1" + (char) (2 * digits.length()) + digits;
    }

    private static int decode(String value) {
        return Integer.parseInt(value.substring(6));
    }
}
