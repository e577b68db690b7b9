import java.time.Duration;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Deque;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.Random;
import java.util.concurrent.Future;
import java.util.concurrent.atomic.AtomicLong;
import org.apache.kafka.clients.consumer.ConsumerGroupMetadata;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringSerializer;

/** The idempotent and the transactional producers of a {@link History}. They all write to the same partitions. */
final class HistoryProducers {
    /** Each transactional ID is also the name of the group for which its transactions commit an offset. */
    static final List<String> TRANSACTIONAL_IDS = List.of("transactional-1", "transactional-2");
    private static final int PLAIN_PRODUCERS = 2;
    private static final long NO_TRANSACTION = 0;
    /**
     * A broker recognizes the retries of only a producer's last five batches. The Java producer can send more to a new leader
     * while one is in flight to the old leader, and then retries that batch until it expires.
     */
    private static final int WINDOW = 5;
    /** A record value that needs a full-size packet. */
    private static final String PADDING = "x".repeat(1500);

    private final History history;
    private final List<Thread> threads = new ArrayList<>();
    /** The source of the unique numbers of values, producers and transactions. */
    private final AtomicLong numbers = new AtomicLong();
    private volatile boolean isRunning = true;

    HistoryProducers(History history) {
        this.history = history;
    }

    void start(String acks, long seed) {
        Random seeds = new Random(seed);
        for (int number = 1; number <= PLAIN_PRODUCERS; number++) {
            Random random = new Random(seeds.nextLong());
            threads.add(history.supervise("producer-" + number, () -> isRunning, () -> produce(acks, random)));
        }
        for (String id : TRANSACTIONAL_IDS) {
            Random random = new Random(seeds.nextLong());
            threads.add(history.supervise(id, () -> isRunning, () -> runTransactions(id, random)));
        }
    }

    void stop() throws InterruptedException {
        isRunning = false;
        History.join(threads);
    }

    private void produce(String acks, Random random) throws InterruptedException {
        // Batches never expire, because an expiry bumps the producer epoch, after which a retry can be a duplicate.
        Properties properties = history.clients.properties(History.settings(
            "acks", acks, "enable.idempotence", Boolean.toString(acks.equals("all")),
            "delivery.timeout.ms", Integer.toString(Integer.MAX_VALUE)));
        long producerNumber = numbers.incrementAndGet();
        Map<Integer, Deque<Future<?>>> windows = new HashMap<>();
        try (var producer = new KafkaProducer<>(properties, new StringSerializer(), new StringSerializer())) {
            while (isRunning) {
                int partition = random.nextInt(History.PARTITIONS);
                Deque<Future<?>> window = windows.computeIfAbsent(partition, key -> new ArrayDeque<>());
                while (!window.isEmpty() && window.getFirst().isDone()) {
                    window.removeFirst();
                }
                if (window.size() < WINDOW) {
                    window.addLast(send(producer, producerNumber, NO_TRANSACTION, partition, random));
                }
                Thread.sleep(random.nextInt(80));
            }
        }
    }

    /** Runs transactions until one fails. The next session then fences this producer and resolves that transaction. */
    private void runTransactions(String id, Random random) throws InterruptedException {
        ConsumerGroupMetadata group;
        try (KafkaConsumer<String, String> consumer = history.clients.consumer(id)) {
            group = consumer.groupMetadata();
        }
        long producerNumber = numbers.incrementAndGet();
        KafkaProducer<String, String> producer = history.clients.producer(id, History.settings(
            "transaction.timeout.ms", "10000", "max.block.ms", "10000"));
        try {
            producer.initTransactions();
            while (isRunning) {
                long transaction = numbers.incrementAndGet();
                boolean aborts = random.nextInt(4) == 0;
                producer.beginTransaction();
                for (int remaining = 2 + random.nextInt(4); remaining > 0; remaining--) {
                    send(producer, producerNumber, transaction, random.nextInt(History.PARTITIONS), random);
                    Thread.sleep(random.nextInt(150));
                }
                // If the offset of an aborted transaction takes effect, it appears as a rewound commit.
                OffsetAndMetadata offset = new OffsetAndMetadata(aborts ? 0 : transaction);
                producer.sendOffsetsToTransaction(Map.of(new TopicPartition(history.topic, 0), offset), group);
                if (aborts) {
                    producer.abortTransaction();
                } else {
                    history.record("committing", transaction);
                    producer.commitTransaction();
                    history.record("committed", transaction);
                    history.record("offset-committed", id, 0, transaction);
                }
            }
        } finally {
            producer.close(Duration.ZERO);
        }
    }

    private Future<?> send(
        KafkaProducer<String, String> producer, long producerNumber, long transaction, int partition, Random random) {
        String value = Long.toString(numbers.incrementAndGet());
        String padding = random.nextInt(16) == 0 ? PADDING : "";
        history.record("send", value, producerNumber, transaction);
        return producer.send(new ProducerRecord<>(history.topic, partition, value, padding), (metadata, error) -> {
            if (error == null) {
                history.record("acked", value, partition, metadata.offset());
            } else {
                history.recordError(error);
            }
        });
    }
}
