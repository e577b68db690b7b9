import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.Queue;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeUnit;
import org.apache.kafka.clients.consumer.ConsumerRebalanceListener;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.kstream.Consumed;

/** Runs group members with default settings. src/coordination/rebalances/members.rs describes the input and the output. */
final class Members implements ConsumerRebalanceListener {
    private static final int PRODUCE_INTERVAL_MS = 20;
    private final Queue<String> commands = new ConcurrentLinkedQueue<>();
    private final String topic;
    private final String number;
    private final Properties properties;
    private boolean hasConsumed;

    private Members(String topic, String number, Properties properties) {
        this.topic = topic;
        this.number = number;
        this.properties = properties;
    }

    /** The arguments are `consumer|share|streams TOPIC BOOTSTRAP [STATE_DIRECTORY]`. */
    public static void main(String[] arguments) throws IOException {
        Clients clients = new Clients(arguments[2]);
        if (!arguments[0].equals("consumer")) {
            startProducer(clients, arguments[1]);
        }
        Map<String, Members> members = new HashMap<>();
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            String[] words = line.split(" ");
            if (!words[0].equals("join")) {
                members.get(words[1]).commands.add(words[0]);
                continue;
            }
            Properties properties = words.length > 2 ? clients.properties("request.timeout.ms", words[2]) : clients.properties();
            Members member = new Members(arguments[1], words[1], properties);
            members.put(words[1], member);
            switch (arguments[0]) {
                case "consumer" -> new Thread(member::runConsumer).start();
                case "share" -> member.runShareConsumer();
                case "streams" -> member.startStreams(arguments[3]);
                default -> throw new IllegalArgumentException(arguments[0]);
            }
        }
        System.exit(0);
    }

    private static void startProducer(Clients clients, String topic) {
        var producer = new KafkaProducer<>(clients.properties(), new StringSerializer(), new StringSerializer());
        Runnable produce = () -> producer.partitionsFor(topic)
            .forEach(partition -> producer.send(new ProducerRecord<>(topic, partition.partition(), "key", "value")));
        Executors.newSingleThreadScheduledExecutor().scheduleWithFixedDelay(produce, 0, PRODUCE_INTERVAL_MS, TimeUnit.MILLISECONDS);
    }

    private void runConsumer() {
        properties.putAll(Map.of("group.id", topic, "group.protocol", "consumer"));
        try (var consumer = new KafkaConsumer<>(properties, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of(topic), this);
            for (String command = null; !"leave".equals(command); command = commands.poll()) {
                if ("commit".equals(command)) {
                    consumer.commitSync();
                    System.out.println("committed " + number);
                }
                consumer.poll(Clients.POLL);
            }
        }
        System.out.println("closed " + number);
    }

    private void runShareConsumer() {
        properties.put("group.id", topic + number);
        try (var consumer = new KafkaShareConsumer<>(properties, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of(topic));
            while (!hasConsumed) {
                consumer.poll(Clients.POLL).forEach(record -> reportFirstRecord());
            }
        }
    }

    private void startStreams(String directory) {
        properties.putAll(Map.of("application.id", topic, "group.protocol", "streams", "state.dir", directory + number));
        StreamsBuilder builder = new StreamsBuilder();
        builder.stream(topic, Consumed.with(Serdes.String(), Serdes.String())).foreach((key, value) -> reportFirstRecord());
        new KafkaStreams(builder.build(), properties).start();
    }

    private void reportFirstRecord() {
        if (!hasConsumed) {
            hasConsumed = true;
            System.out.println("consumed " + number);
        }
    }

    @Override
    public void onPartitionsAssigned(Collection<TopicPartition> partitions) {
        report("assigned", partitions);
    }

    @Override
    public void onPartitionsRevoked(Collection<TopicPartition> partitions) {
        report("revoked", partitions);
    }

    @Override
    public void onPartitionsLost(Collection<TopicPartition> partitions) {
        report("lost", partitions);
    }

    private void report(String event, Collection<TopicPartition> partitions) {
        partitions.forEach(partition -> System.out.println(event + " " + number + " " + partition.partition()));
    }
}
