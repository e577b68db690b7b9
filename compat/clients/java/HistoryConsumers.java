import java.time.Duration;
import java.util.ArrayList;
import java.util.BitSet;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.Set;
import java.util.concurrent.ExecutionException;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.serialization.StringDeserializer;

/** The consumers of a {@link History}: a group for each group protocol, a share group, and the final scan. */
final class HistoryConsumers {
    /** The consumer groups, each named after its protocol. */
    private static final List<String> GROUPS = List.of("classic", "consumer");
    private static final String SHARE_GROUP = "share";
    private static final int MEMBERS = 2;
    private static final long POLL_INTERVAL_MS = 200;
    private static final Duration CALL_TIMEOUT = Duration.ofSeconds(10);
    /** The client may have retried a commit that took longer than this on another connection. */
    private static final Duration SINGLE_ATTEMPT_MAX = Duration.ofMillis(500);
    /** The number of polls after which a member leaves and a new one joins. */
    private static final int POLLS_PER_SESSION = 300;

    private final History history;
    private final List<Thread> threads = new ArrayList<>();
    private final Map<String, BitSet> valuesByGroup = new HashMap<>();
    private volatile boolean isRunning = true;

    HistoryConsumers(History history) {
        this.history = history;
    }

    void start() throws ExecutionException, InterruptedException {
        try (Admin admin = history.clients.admin()) {
            admin.incrementalAlterConfigs(Map.of(new ConfigResource(ConfigResource.Type.GROUP, SHARE_GROUP), List.of(
                new AlterConfigOp(new ConfigEntry("share.auto.offset.reset", "earliest"), AlterConfigOp.OpType.SET),
                new AlterConfigOp(new ConfigEntry("share.isolation.level", "read_committed"), AlterConfigOp.OpType.SET))))
                .all().get();
        }
        for (int member = 1; member <= MEMBERS; member++) {
            for (String group : GROUPS) {
                threads.add(history.supervise(group + "-" + member, () -> isRunning, () -> consume(group)));
            }
            threads.add(history.supervise(SHARE_GROUP + "-" + member, () -> isRunning, this::consumeShared));
        }
    }

    synchronized boolean haveAllRead() {
        return valuesByGroup.size() == GROUPS.size() + 1;
    }

    /** Scans the log and lets the groups catch up. The checker reports the values that they still lack. */
    void finish() throws InterruptedException {
        BitSet stored = scan();
        History.await(() -> haveAllReceived(stored));
        isRunning = false;
        History.join(threads);
        GROUPS.forEach(this::recordFinalOffsets);
    }

    void recordFinalOffsets(String group) {
        try (KafkaConsumer<String, String> consumer = history.clients.consumer(group, History.settings())) {
            long start = history.lineCount();
            Set<TopicPartition> partitions = Set.copyOf(Clients.partitions(history.topic, History.PARTITIONS));
            Map<TopicPartition, OffsetAndMetadata> fetched = consumer.committed(partitions, History.TIMEOUT);
            partitions.forEach(partition -> recordFetch(group, partition, fetched.get(partition), start));
        }
    }

    private void consume(String group) throws InterruptedException {
        String[] settings = group.equals("classic")
            ? History.settings("group.protocol", group, "session.timeout.ms", "10000", "max.poll.interval.ms", "30000")
            : History.settings("group.protocol", group, "max.poll.interval.ms", "30000");
        try (KafkaConsumer<String, String> consumer = history.clients.consumer(group, settings)) {
            consumer.subscribe(List.of(history.topic));
            for (int polls = 0; isRunning && polls < POLLS_PER_SESSION; polls++) {
                ConsumerRecords<String, String> records = consumer.poll(Clients.POLL);
                records.forEach(record -> recordRead(group, record));
                if (!records.isEmpty()) {
                    commit(consumer, group, records.nextOffsets());
                }
                Thread.sleep(POLL_INTERVAL_MS);
            }
        }
    }

    /**
     * Fetches the committed offsets and then overwrites them. The fetch counts only if the commit succeeds, because a
     * member that has been replaced may read from a coordinator that has been replaced too.
     */
    private void commit(KafkaConsumer<String, String> consumer, String group, Map<TopicPartition, OffsetAndMetadata> offsets) {
        boolean mayBeDelayed = false;
        try {
            long start = history.lineCount();
            Map<TopicPartition, OffsetAndMetadata> fetched = consumer.committed(offsets.keySet(), CALL_TIMEOUT);
            long startNanos = System.nanoTime();
            mayBeDelayed = true;
            consumer.commitSync(offsets, CALL_TIMEOUT);
            mayBeDelayed = System.nanoTime() - startNanos > SINGLE_ATTEMPT_MAX.toNanos();
            offsets.forEach((partition, offset) -> {
                recordFetch(group, partition, fetched.get(partition), start);
                history.record("offset-committed", group, partition.partition(), offset.offset());
            });
        } catch (KafkaException e) {
            history.recordError(e);
        }
        if (mayBeDelayed) {
            offsets.forEach((partition, offset) -> history.record("offset-delayed", group, partition.partition(), offset.offset()));
        }
    }

    private void consumeShared() throws InterruptedException {
        Properties properties = history.clients.properties(History.settings(
            "group.id", SHARE_GROUP, "share.acknowledgement.mode", "explicit"));
        try (var consumer = new KafkaShareConsumer<>(properties, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of(history.topic));
            while (isRunning) {
                ConsumerRecords<String, String> records = consumer.poll(Clients.POLL);
                for (ConsumerRecord<String, String> record : records) {
                    recordRead(SHARE_GROUP, record);
                    consumer.acknowledge(record);
                }
                consumer.commitSync(CALL_TIMEOUT).forEach((partition, error) -> error.ifPresentOrElse(
                    history::recordError,
                    () -> records.records(partition.topicPartition()).forEach(record -> history.record("accepted", record.key()))));
                Thread.sleep(POLL_INTERVAL_MS);
            }
        }
    }

    /** Records all committed values up to the high watermarks, which waits for the open transactions to finish. */
    private BitSet scan() {
        BitSet stored = new BitSet();
        Map<TopicPartition, Long> ends = history.clients.endOffsets(history.topic, History.PARTITIONS, "read_uncommitted");
        try (KafkaConsumer<String, String> consumer = history.clients.consumer("scan", History.settings())) {
            consumer.assign(ends.keySet());
            consumer.seekToBeginning(ends.keySet());
            long progressNanos = System.nanoTime();
            while (ends.entrySet().stream().anyMatch(end -> consumer.position(end.getKey()) < end.getValue())) {
                for (ConsumerRecord<String, String> record : consumer.poll(Clients.POLL)) {
                    history.record("final", record.key(), record.partition(), record.offset());
                    stored.set(Integer.parseInt(record.key()));
                    progressNanos = System.nanoTime();
                }
                if (System.nanoTime() - progressNanos > History.TIMEOUT.toNanos()) {
                    throw new IllegalStateException("cannot read up to " + ends + "; a transaction may be hanging");
                }
            }
        }
        return stored;
    }

    private synchronized boolean haveAllReceived(BitSet stored) {
        return valuesByGroup.values().stream().allMatch(values -> stored.stream().allMatch(values::get));
    }

    private synchronized void recordRead(String group, ConsumerRecord<String, String> record) {
        history.record("read", group, record.key(), record.partition(), record.offset());
        valuesByGroup.computeIfAbsent(group, name -> new BitSet()).set(Integer.parseInt(record.key()));
    }

    private void recordFetch(String group, TopicPartition partition, OffsetAndMetadata offset, long start) {
        history.record("offset-fetched", group, partition.partition(), offset == null ? -1 : offset.offset(), start);
    }
}
