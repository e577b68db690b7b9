import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicInteger;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.TopicPartition;

/**
 * Copies a topic by transactions, as a service does that consumes, transforms and produces: with several instances in one
 * group, some transactions aborted, and an instance that dies in the middle of one. Every record must be copied once, in
 * order.
 */
final class Copy {
    private static final int PARTITIONS = 6;
    private static final int ABORTED_OF = 5;
    private static final int DIES_AFTER = 8;
    private final Clients clients;
    private final String name;
    private final String protocol;
    private final AtomicInteger transactions = new AtomicInteger();
    private volatile boolean isDone;

    private Copy(String bootstrap, String name, String protocol) {
        this.clients = new Clients(bootstrap);
        this.name = name;
        this.protocol = protocol;
    }

    /** BOOTSTRAP NAME PROTOCOL INSTANCES RECORDS-PER-PARTITION REPLICAS, and a word for so many again until there is input. */
    public static void main(String[] arguments) throws Exception {
        Copy copy = new Copy(arguments[0], arguments[1], arguments[2]);
        int instances = Integer.parseInt(arguments[3]);
        int records = Integer.parseInt(arguments[4]);
        copy.clients.create(PARTITIONS, Integer.parseInt(arguments[5]), copy.input(), copy.output());
        List<Thread> threads = new ArrayList<>();
        for (int instance = 0; instance < instances; instance++) {
            int number = instance;
            Thread thread = new Thread(() -> copy.live(number));
            thread.start();
            threads.add(thread);
        }
        boolean repeats = arguments.length > 6;
        if (repeats) {
            System.out.println("begun");
        }
        int written = 0;
        do {
            copy.awaitOffsets(copy.fill(written, written + records));
            written += records;
        } while (repeats && System.in.available() == 0);
        copy.isDone = true;
        for (Thread thread : threads) {
            thread.join();
        }
        copy.check(written);
    }

    private String input() {
        return name + "-input";
    }

    private String output() {
        return name + "-output";
    }

    /** Returns the offset after the last record of each partition. The markers of earlier transactions have offsets too. */
    private Map<TopicPartition, Long> fill(int from, int to) {
        Map<TopicPartition, Long> ends = new ConcurrentHashMap<>();
        try (KafkaProducer<String, String> producer = clients.producer(name + "-input")) {
            producer.initTransactions();
            producer.beginTransaction();
            for (int i = from; i < to; i++) {
                for (int partition = 0; partition < PARTITIONS; partition++) {
                    producer.send(new ProducerRecord<>(input(), partition, null, Integer.toString(i)), (stored, error) ->
                        ends.merge(new TopicPartition(stored.topic(), stored.partition()), stored.offset() + 1, Math::max));
                }
            }
            producer.commitTransaction();
        }
        return ends;
    }

    /** An instance of the service; after an error it starts anew, under its old transactional id. */
    private void live(int instance) {
        boolean mayDie = instance == 0;
        while (!isDone) {
            KafkaProducer<String, String> producer = clients.producer(name + "-" + instance);
            try (KafkaConsumer<String, String> consumer =
                    clients.consumer(name, "group.protocol", protocol, "max.poll.records", "20")) {
                producer.initTransactions();
                consumer.subscribe(List.of(input()));
                for (int copied = 0; !isDone; copied++) {
                    if (mayDie && copied == DIES_AFTER) {
                        mayDie = false;
                        producer.beginTransaction();
                        producer.send(new ProducerRecord<>(output(), 0, null, "of a dead instance"));
                        producer.flush();
                        break;
                    }
                    copy(consumer, producer);
                }
            } catch (KafkaException e) {
                System.err.println(Clients.name(e));
            } finally {
                // Without a word to the coordinator about a transaction that is open.
                producer.close(Duration.ZERO);
            }
        }
    }

    private void copy(KafkaConsumer<String, String> consumer, KafkaProducer<String, String> producer) {
        ConsumerRecords<String, String> records = consumer.poll(Clients.POLL);
        if (records.isEmpty()) {
            return;
        }
        producer.beginTransaction();
        Map<TopicPartition, OffsetAndMetadata> offsets = new HashMap<>();
        for (ConsumerRecord<String, String> record : records) {
            producer.send(new ProducerRecord<>(output(), record.partition(), null, record.value()));
            offsets.put(new TopicPartition(record.topic(), record.partition()), new OffsetAndMetadata(record.offset() + 1));
        }
        producer.sendOffsetsToTransaction(offsets, consumer.groupMetadata());
        if (transactions.incrementAndGet() % ABORTED_OF != 0) {
            producer.commitTransaction();
            return;
        }
        producer.abortTransaction();
        consumer.committed(consumer.assignment()).forEach((partition, offset) ->
            consumer.seek(partition, offset == null ? 0 : offset.offset()));
    }

    private void awaitOffsets(Map<TopicPartition, Long> ends) throws Exception {
        try (Admin admin = clients.admin()) {
            while (!ends.isEmpty()) {
                Thread.sleep(50);
                admin.listConsumerGroupOffsets(name).partitionsToOffsetAndMetadata().get()
                    .forEach((partition, committed) -> ends.remove(partition, committed.offset()));
            }
        }
    }

    private void check(int records) throws InterruptedException {
        Map<Integer, Integer> next = new TreeMap<>();
        for (ConsumerRecord<String, String> record : clients.readCommitted(output(), records * PARTITIONS)) {
            int expected = next.merge(record.partition(), 1, Integer::sum) - 1;
            if (!record.value().equals(Integer.toString(expected))) {
                throw new IllegalStateException("partition " + record.partition() + " has " + record.value()
                    + " at offset " + record.offset() + ", not " + expected);
            }
        }
        System.out.println("copied, once and in order: " + next);
        int written = clients.read(output(), "read_uncommitted").size();
        System.out.println("more were written and aborted: " + (written > records * PARTITIONS));
    }
}
