package klamm;

import java.util.Map;
import kafka.log.LogManager;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.metadata.bootstrap.*;
import scala.jdk.javaapi.CollectionConverters;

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
                        a -> views.log((TopicPartition) a[0], (boolean) a[1]),
                        "getLog$default$2",
                        a -> false,
                        "liveLogDirs",
                        a -> CollectionConverters.asScala(views.logDirectories())
                                .toList(),
                        "directoryId",
                        a -> scala.Option.apply(ServerViews.directoryId((String) a[0]))));
    }

    /**
     * Writes the bootstrap records to disk, because this release's test kit passes them to the controller in memory.
     */
    static void writeBootstrap(String directory, BootstrapMetadata bootstrap) throws Exception {
        if (bootstrap != null) new BootstrapDirectory(directory).writeBinaryFile(bootstrap);
    }
}
