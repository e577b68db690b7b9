package klamm;

import java.io.File;
import java.nio.file.Files;
import java.util.*;
import java.util.concurrent.Callable;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.storage.internals.log.LogCleaner;

/** Lets the coordinator failover tests compact an offsets topic with one partition, using Klamm's own cleaner. */
final class Compaction {
    private static final long ROLL_TIMEOUT_MS = 15_000;

    /** Lowers {@code segment.ms} and commits offsets for another group until the log rolls. Returns the new segment. */
    static File rollOffsetsTopic(int port, TopicPartition partition, File directory) throws Exception {
        long end = LogFiles.endOffset(directory);
        try (Admin admin = Admin.create(Map.of("bootstrap.servers", "localhost:" + port))) {
            alterSegmentMs(admin, partition, AlterConfigOp.OpType.SET);
            boolean hasRolled = await(ROLL_TIMEOUT_MS, () -> {
                admin.alterConsumerGroupOffsets("shim", Map.of(partition, new OffsetAndMetadata(0)))
                        .all()
                        .get();
                return LogFiles.baseOffset(activeSegment(directory)) >= end;
            });
            if (!hasRolled) throw new AssertionError(partition + " did not roll");
            alterSegmentMs(admin, partition, AlterConfigOp.OpType.DELETE);
        }
        return activeSegment(directory);
    }

    static LogCleaner cleaner(List<File> logDirectories) {
        JvmInternals.Method awaitCleaned =
                a -> await((long) a[2], () -> cleanedOffset(logDirectories, (TopicPartition) a[0]) >= (long) a[1]);
        return JvmInternals.fake(LogCleaner.class, Map.of("awaitCleaned", awaitCleaned));
    }

    private static void alterSegmentMs(Admin admin, TopicPartition partition, AlterConfigOp.OpType type)
            throws Exception {
        var topic = new ConfigResource(ConfigResource.Type.TOPIC, partition.topic());
        var change = new AlterConfigOp(new ConfigEntry("segment.ms", "1"), type);
        admin.incrementalAlterConfigs(Map.of(topic, List.of(change))).all().get();
    }

    private static File activeSegment(File directory) {
        return Collections.max(LogFiles.list(directory, ".log"));
    }

    private static long cleanedOffset(List<File> logDirectories, TopicPartition partition) throws Exception {
        String prefix = partition.topic() + " " + partition.partition() + " ";
        for (File directory : logDirectories)
            for (File checkpoint : LogFiles.list(directory, "cleaner-offset-checkpoint"))
                for (String line : Files.readAllLines(checkpoint.toPath()))
                    if (line.startsWith(prefix)) return Long.parseLong(line.substring(prefix.length()));
        return -1;
    }

    private static boolean await(long timeoutMs, Callable<Boolean> condition) throws Exception {
        long deadline = System.nanoTime() + timeoutMs * 1_000_000;
        while (!condition.call()) {
            if (System.nanoTime() > deadline) return false;
            Thread.sleep(100);
        }
        return true;
    }
}
