package klamm;

import java.util.*;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.metadata.bootstrap.BootstrapMetadata;
import org.apache.kafka.storage.internals.log.LogManager;
import scala.jdk.javaapi.OptionConverters;

/** The parts of the broker interface that differ between Kafka releases. */
public abstract class ReleaseBroker extends ReleaseServer implements kafka.server.KafkaBroker {
    protected ReleaseBroker(ServerViews views) {
        super(views);
    }

    public LogManager logManager() {
        return logManager(views);
    }

    static LogManager logManager(ServerViews views) {
        return JvmInternals.fake(
                LogManager.class,
                Map.of(
                        "getLog",
                        a -> OptionConverters.toJava(views.log((TopicPartition) a[0], a.length > 1 && (boolean) a[1])),
                        "cleaner",
                        a -> Compaction.cleaner(views.logDirectories()),
                        "liveLogDirs",
                        a -> views.logDirectories(),
                        "directoryId",
                        a -> Optional.of(ServerViews.directoryId((String) a[0]))));
    }

    /** Does nothing, because this release's test kit formats the bootstrap records into the metadata directory. */
    static void writeBootstrap(String directory, BootstrapMetadata bootstrap) {}
}
