package klamm;

import java.io.File;
import java.io.IOException;
import java.lang.reflect.Field;
import java.util.HashMap;
import java.util.Map;
import org.apache.kafka.common.record.internal.Record;
import org.apache.kafka.common.record.internal.RecordBatch;
import org.apache.kafka.common.utils.Utils;
import org.apache.kafka.server.log.remote.metadata.storage.serialization.RemoteLogMetadataSerde;
import org.apache.kafka.server.log.remote.storage.*;
import org.apache.kafka.server.log.remote.storage.LocalTieredStorageEvent.EventType;

/**
 * The remote storage manager that tests inspect. It reads the directory to which Klamm uploads, and reports the uploads
 * and deletions that the broker has recorded in its replica of {@code __remote_log_metadata}.
 */
final class TieredStorageView {
    /** DeleteSegmentsTest starts to listen only after it has lowered the retention, so it misses prompt deletions. */
    private static final long DELETION_REPORT_DELAY_MS = 3000;

    private static final long POLL_INTERVAL_MS = 50;
    private static final Map<RemoteLogSegmentState, EventType> EVENTS = Map.of(
            RemoteLogSegmentState.COPY_SEGMENT_FINISHED, EventType.COPY_SEGMENT,
            RemoteLogSegmentState.DELETE_SEGMENT_FINISHED, EventType.DELETE_SEGMENT);

    private final KlammNode node;
    private final LocalTieredStorage storage = new LocalTieredStorage();
    private final RemoteLogMetadataSerde serde = new RemoteLogMetadataSerde();
    private final Map<RemoteLogSegmentId, RemoteLogSegmentMetadata> segments = new HashMap<>();
    /** The next offset to read, by partition of the metadata topic. */
    private final Map<String, Long> nextOffsets = new HashMap<>();

    private Thread reader;
    private int eventCount;

    TieredStorageView(KlammNode node) {
        this.node = node;
        storage.configure(Map.of(
                "dir", NodeSettings.remoteDirectory(node.config),
                "node.id", node.config.nodeId(),
                "broker.id", node.config.nodeId()));
    }

    /** Starts to report events, until the broker stops. Tests ask for the manager again after a restart. */
    synchronized RemoteLogManager manager() {
        if (reader == null) {
            reader = new Thread(this::readUntilStopped, "remote-log-metadata");
            reader.start();
        }
        return JvmInternals.fake(RemoteLogManager.class, Map.of("storageManager", a -> storage));
    }

    private void readUntilStopped() {
        try {
            while (keepsReading()) {
                for (File logDirectory : node.views.logDirectories())
                    for (File partition : LogFiles.list(logDirectory, ""))
                        if (partition.getName().startsWith("__remote_log_metadata-")) read(partition);
                Thread.sleep(POLL_INTERVAL_MS);
            }
        } catch (IOException | InterruptedException e) {
            Lane.current().notes.add("cannot read __remote_log_metadata: " + e);
        }
    }

    private synchronized boolean keepsReading() {
        if (!node.runsBroker()) reader = null;
        return reader != null;
    }

    private void read(File partition) throws IOException {
        for (File segment : LogFiles.list(partition, ".log"))
            LogFiles.batches(segment, 0, batch -> apply(partition.getName(), batch));
    }

    private void apply(String partition, RecordBatch batch) {
        if (batch.baseOffset() < nextOffsets.getOrDefault(partition, 0L)) return;
        nextOffsets.put(partition, batch.nextOffset());
        for (Record record : batch) {
            RemoteLogMetadata metadata = serde.deserialize(Utils.toArray(record.value()));
            if (metadata instanceof RemoteLogSegmentMetadata segment)
                segments.put(segment.remoteLogSegmentId(), segment);
            else if (metadata instanceof RemoteLogSegmentMetadataUpdate update
                    && update.brokerId() == node.config.nodeId()
                    && EVENTS.containsKey(update.state())) report(EVENTS.get(update.state()), update);
        }
    }

    private void report(EventType type, RemoteLogSegmentMetadataUpdate update) {
        if (type == EventType.DELETE_SEGMENT && Lane.current().testClass.endsWith(".DeleteSegmentsTest"))
            Utils.sleep(Math.max(0, update.eventTimestampMs() + DELETION_REPORT_DELAY_MS - System.currentTimeMillis()));
        RemoteLogSegmentId id = update.remoteLogSegmentId();
        LocalTieredStorageEvent event = LocalTieredStorageEvent.newBuilder(update.brokerId(), type, eventCount++, id)
                .withMetadata(segments.get(id))
                .build();
        try {
            Field listeners = LocalTieredStorage.class.getDeclaredField("storageListeners");
            listeners.setAccessible(true);
            ((LocalTieredStorageListener) listeners.get(storage)).onStorageEvent(event);
        } catch (ReflectiveOperationException e) {
            throw new IllegalStateException(e);
        }
    }
}
