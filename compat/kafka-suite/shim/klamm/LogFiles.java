package klamm;

import java.io.*;
import java.nio.ByteBuffer;
import java.nio.file.Files;
import java.util.*;
import java.util.function.Consumer;
import org.apache.kafka.common.record.internal.*;
import org.apache.kafka.storage.internals.log.EpochEntry;

/** Reads the files of a partition directory. */
final class LogFiles {
    static List<File> list(File directory, String suffix) {
        File[] files = directory.listFiles((parent, name) -> name.endsWith(suffix));
        return files == null ? List.of() : Arrays.stream(files).sorted().toList();
    }

    static long baseOffset(File file) {
        return Long.parseLong(file.getName().substring(0, 20));
    }

    /**
     * Passes each complete batch from {@code position} on to {@code each}, and returns the position after the last one.
     */
    static long batches(File file, long position, Consumer<RecordBatch> each) throws IOException {
        ByteBuffer bytes;
        try (FileInputStream in = new FileInputStream(file)) {
            in.skip(position);
            bytes = ByteBuffer.wrap(in.readAllBytes());
        } catch (FileNotFoundException deleted) {
            return position;
        }
        int at = 0;
        while (bytes.limit() - at >= 12) {
            int size = 12 + bytes.getInt(at + 8);
            if (size < 26 || size > bytes.limit() - at) break;
            RecordBatch batch = MemoryRecords.readableRecords(bytes.slice(at, size))
                    .batches()
                    .iterator()
                    .next();
            if (!batch.isValid()) break;
            each.accept(batch);
            at += size;
        }
        return position + at;
    }

    /** Returns the first epoch as a restart would load it. The file keeps deleted offsets until the next flush. */
    static Optional<EpochEntry> firstEpoch(File directory, long logStartOffset) throws IOException {
        File checkpoint = new File(directory, "leader-epoch-checkpoint");
        if (!checkpoint.exists()) return Optional.empty();
        // The first two lines hold the version and the number of entries.
        return Files.readAllLines(checkpoint.toPath()).stream()
                .skip(2)
                .map(line -> line.split(" "))
                .map(fields -> new EpochEntry(Integer.parseInt(fields[0]), Long.parseLong(fields[1])))
                .reduce((first, next) -> next.startOffset() <= logStartOffset ? next : first)
                .map(first -> new EpochEntry(first.epoch(), Math.max(first.startOffset(), logStartOffset)));
    }

    static long endOffset(File directory) throws IOException {
        List<File> segments = list(directory, ".log");
        if (segments.isEmpty()) return 0;
        File last = segments.get(segments.size() - 1);
        long[] end = {baseOffset(last)};
        batches(last, 0, batch -> end[0] = batch.nextOffset());
        return end[0];
    }
}
