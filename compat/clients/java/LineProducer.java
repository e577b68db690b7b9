import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.util.Properties;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * Sends one record for each input line, and prints its result. Arguments: BOOTSTRAP [SETTING=VALUE]...
 *
 * <p>{@code src/replication/experiments/hiccups/producers.rs} describes the lines.
 */
public final class LineProducer {
    private LineProducer() {}

    public static void main(String[] arguments) throws IOException {
        Properties properties = new Properties();
        properties.put("bootstrap.servers", arguments[0]);
        for (int i = 1; i < arguments.length; i++) {
            String[] setting = arguments[i].split("=", 2);
            properties.put(setting[0], setting[1]);
        }
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        // The producer is never closed, because the end of the input means that no result is needed any more.
        KafkaProducer<String, String> producer =
            new KafkaProducer<>(properties, new StringSerializer(), new StringSerializer());
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            String[] fields = line.split(" ");
            String key = fields[2];
            String value = "x".repeat(Integer.parseInt(fields[3]));
            producer.send(
                new ProducerRecord<>(fields[0], Integer.valueOf(fields[1]), key, value),
                (metadata, error) -> System.out.println(
                    key + (error == null ? " acknowledged" : " failed " + error.getClass().getSimpleName())));
        }
    }
}
