import java.io.IOException;
import java.io.PrintWriter;
import java.time.Duration;
import java.time.Instant;
import java.util.List;
import java.util.Map;
import java.util.StringJoiner;
import java.util.TreeMap;
import java.util.function.BooleanSupplier;
import org.apache.kafka.common.KafkaException;

/**
 * Runs producers and consumers until stdin has a line or closes, and records their operations without judging them.
 * The file format is defined in {@code src/replication/experiments/history/events.rs}.
 */
final class History {
    static final int PARTITIONS = 3;
    static final Duration TIMEOUT = Duration.ofSeconds(120);
    /** Timeouts that are shorter than most faults, so that clients retry on other brokers during a fault. */
    private static final List<String> SHORT_TIMEOUTS = List.of(
        "request.timeout.ms", "4000", "metadata.max.age.ms", "5000",
        "socket.connection.setup.timeout.ms", "2000", "socket.connection.setup.timeout.max.ms", "4000");

    final Clients clients;
    final String topic;
    private final PrintWriter file;
    private final Map<String, Long> eventCounts = new TreeMap<>();
    private long lineCount;

    /** The body of a client thread. */
    interface Session {
        void run() throws InterruptedException;
    }

    private History(String bootstrap, String topic, String path) throws IOException {
        this.clients = new Clients(bootstrap);
        this.topic = topic;
        this.file = new PrintWriter(path);
    }

    /** The arguments are BOOTSTRAP TOPIC FILE ACKS SEED. */
    public static void main(String[] arguments) throws Exception {
        History history = new History(arguments[0], arguments[1], arguments[2]);
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            history.file.flush();
            Runtime.getRuntime().halt(1);
        });
        HistoryConsumers consumers = new HistoryConsumers(history);
        HistoryProducers producers = new HistoryProducers(history);
        consumers.start();
        producers.start(arguments[3], Long.parseUnsignedLong(arguments[4]));
        if (!await(() -> consumers.haveAllRead() && history.hasEvents("acked", "committed", "accepted", "offset-fetched"))) {
            throw new IllegalStateException("some operations never succeeded before the first fault");
        }
        System.out.println("running");
        if (System.in.read() < 0) {
            throw new IllegalStateException("the test has exited");
        }
        producers.stop();
        consumers.finish();
        for (String group : HistoryProducers.TRANSACTIONAL_IDS) {
            consumers.recordFinalOffsets(group);
        }
        history.exit();
    }

    synchronized void record(String event, Object... fields) {
        StringJoiner line = new StringJoiner(" ").add(event);
        for (Object field : fields) {
            line.add(field.toString());
        }
        file.println(line);
        lineCount++;
        eventCounts.merge(event, 1L, Long::sum);
    }

    void recordError(Exception error) {
        String text = (error + ", caused by " + error.getCause()).replace('\n', ' ');
        record("note", Instant.now(), Thread.currentThread().getName(), text);
    }

    synchronized long lineCount() {
        return lineCount;
    }

    /** Starts a thread that repeats a session, as a supervisor restarts an application after a client error. */
    Thread supervise(String name, BooleanSupplier isRunning, Session session) {
        Thread thread = new Thread(() -> {
            while (isRunning.getAsBoolean()) {
                try {
                    Thread.sleep(100);
                    session.run();
                } catch (KafkaException | IllegalStateException e) {
                    recordError(e);
                } catch (InterruptedException e) {
                    throw new AssertionError(e);
                }
            }
        }, name);
        thread.start();
        return thread;
    }

    /** Returns the keys and values of the common client settings, followed by {@code more}. */
    static String[] settings(String... more) {
        String[] all = SHORT_TIMEOUTS.toArray(new String[SHORT_TIMEOUTS.size() + more.length]);
        System.arraycopy(more, 0, all, SHORT_TIMEOUTS.size(), more.length);
        return all;
    }

    /** Returns whether the condition holds within {@link #TIMEOUT}. */
    static boolean await(BooleanSupplier condition) throws InterruptedException {
        long start = System.nanoTime();
        while (!condition.getAsBoolean()) {
            if (System.nanoTime() - start > TIMEOUT.toNanos()) {
                return false;
            }
            Thread.sleep(100);
        }
        return true;
    }

    static void join(List<Thread> threads) throws InterruptedException {
        for (Thread thread : threads) {
            thread.join(TIMEOUT.toMillis());
            if (thread.isAlive()) {
                throw new IllegalStateException(thread.getName() + " is still blocked after the last fault");
            }
        }
    }

    private synchronized boolean hasEvents(String... events) {
        return eventCounts.keySet().containsAll(List.of(events));
    }

    private synchronized void exit() {
        System.out.println("  events: " + eventCounts);
        record("end");
        Runtime.getRuntime().halt(file.checkError() ? 1 : 0);
    }
}
