package kafka.server;

import java.time.Duration;
import kafka.network.SocketServer;
import kafka.raft.KafkaRaftManager;
import klamm.*;
import org.apache.kafka.common.internals.Plugin;
import org.apache.kafka.common.metrics.Metrics;
import org.apache.kafka.common.network.ListenerName;
import org.apache.kafka.common.security.token.delegation.internals.DelegationTokenCache;
import org.apache.kafka.coordinator.group.GroupCoordinator;
import org.apache.kafka.metadata.*;
import org.apache.kafka.security.CredentialProvider;
import org.apache.kafka.server.BrokerLifecycleManager;
import org.apache.kafka.server.authorizer.Authorizer;
import org.apache.kafka.server.common.*;
import org.apache.kafka.server.log.remote.storage.RemoteLogManager;
import org.apache.kafka.server.metrics.*;
import org.apache.kafka.server.util.Scheduler;
import org.apache.kafka.storage.internals.log.LogDirFailureChannel;
import org.apache.kafka.storage.log.metrics.BrokerTopicStats;
import scala.Option;

/** Replaces Kafka's class of the same name with a Klamm process. */
public class BrokerServer extends ReleaseBroker {
    private final SharedServer shared;
    private final KlammNode node;
    private volatile boolean wasStarted;

    public BrokerServer(SharedServer shared) {
        super(shared.node.views);
        this.shared = shared;
        node = shared.node;
    }

    public void startup() {
        node.startBroker();
        wasStarted = true;
    }

    public void shutdown() {
        node.stopBroker(false);
    }

    public void shutdown(Duration timeout) {
        node.stopBroker(timeout.isZero());
    }

    public void awaitShutdown() {}

    public boolean isShutdown() {
        return !node.runsBroker();
    }

    public BrokerState brokerState() {
        return node.runsBroker()
                ? BrokerState.RUNNING
                : wasStarted ? BrokerState.SHUTTING_DOWN : BrokerState.NOT_RUNNING;
    }

    public SharedServer sharedServer() {
        return shared;
    }

    public KafkaConfig config() {
        return node.config;
    }

    public String clusterId() {
        return shared.clusterId();
    }

    public int boundPort(ListenerName listener) {
        return node.views.port(listener);
    }

    public SocketServer socketServer() {
        return node.views.socketServer();
    }

    public KRaftMetadataCache metadataCache() {
        return node.views.metadataCache();
    }

    public KafkaRaftManager<ApiMessageAndVersion> raftManager() {
        return shared.raftManager();
    }

    public Option<Plugin<Authorizer>> authorizerPlugin() {
        return node.views.authorizer();
    }

    public KafkaApis dataPlaneRequestProcessor() {
        return node.views.apis(clusterId());
    }

    public ReplicaManager replicaManager() {
        return node.views.replicaManager();
    }

    public GroupCoordinator groupCoordinator() {
        return node.views.groupCoordinator();
    }

    public CredentialProvider credentialProvider() {
        return node.views.credentialProvider();
    }

    public DelegationTokenCache tokenCache() {
        return node.views.tokenCache();
    }

    public BrokerLifecycleManager lifecycleManager() {
        return node.views.lifecycleManager();
    }

    public Option<RemoteLogManager> remoteLogManagerOpt() {
        return node.views.remoteLogManager();
    }

    public Metrics metrics() {
        return node.views.quotas.metrics();
    }

    public KafkaRequestHandlerPool dataPlaneRequestHandlerPool() {
        throw JvmInternals.of("dataPlaneRequestHandlerPool");
    }

    public Scheduler kafkaScheduler() {
        throw JvmInternals.of("kafkaScheduler");
    }

    public KafkaYammerMetrics kafkaYammerMetrics() {
        throw JvmInternals.of("kafkaYammerMetrics");
    }

    public LogDirFailureChannel logDirFailureChannel() {
        throw JvmInternals.of("logDirFailureChannel");
    }

    public BrokerTopicStats brokerTopicStats() {
        throw JvmInternals.of("brokerTopicStats");
    }

    public NodeToControllerChannelManager clientToControllerChannelManager() {
        throw JvmInternals.of("clientToControllerChannelManager");
    }

    // Members that the Scala traits require.
    public int NumFetchSessionCacheShards() {
        return 8;
    }

    public String logIdent() {
        return "";
    }

    public void logIdent_$eq(String text) {}

    public KafkaMetricsGroup kafka$server$KafkaBroker$$metricsGroup() {
        return null;
    }

    public LinuxIoMetricsCollector kafka$server$KafkaBroker$$linuxIoMetricsCollector() {
        return null;
    }

    public void kafka$server$KafkaBroker$_setter_$NumFetchSessionCacheShards_$eq(int shards) {}

    public void kafka$server$KafkaBroker$_setter_$kafka$server$KafkaBroker$$metricsGroup_$eq(KafkaMetricsGroup group) {}

    public void kafka$server$KafkaBroker$_setter_$kafka$server$KafkaBroker$$linuxIoMetricsCollector_$eq(
            LinuxIoMetricsCollector collector) {}
}
