package kafka.server;

import java.util.concurrent.CompletableFuture;
import kafka.network.SocketServer;
import kafka.raft.KafkaRaftManager;
import org.apache.kafka.common.internals.Plugin;
import org.apache.kafka.controller.Controller;
import org.apache.kafka.metadata.KafkaConfigSchema;
import org.apache.kafka.metadata.bootstrap.BootstrapMetadata;
import org.apache.kafka.server.authorizer.Authorizer;
import org.apache.kafka.server.common.ApiMessageAndVersion;
import scala.Option;

/** Replaces Kafka's class of the same name. A test that calls a missing method fails with NoSuchMethodError. */
public class ControllerServer extends klamm.ReleaseServer {
    private final SharedServer shared;
    private final CompletableFuture<Integer> firstPort = new CompletableFuture<>();

    public ControllerServer(SharedServer shared, KafkaConfigSchema schema, BootstrapMetadata bootstrap) {
        super(shared.node.views);
        this.shared = shared;
        shared.node.bootstrap = bootstrap;
    }

    public void startup() {
        shared.node.startController();
        firstPort.complete(
                shared.node.ports.of(config().controllerListenerNames().get(0)));
    }

    public void shutdown() {
        shared.node.stopController();
    }

    public void awaitShutdown() {}

    public CompletableFuture<Integer> socketServerFirstBoundPortFuture() {
        return firstPort;
    }

    public SharedServer sharedServer() {
        return shared;
    }

    public KafkaConfig config() {
        return shared.node.config;
    }

    public String clusterId() {
        return shared.clusterId();
    }

    public SocketServer socketServer() {
        return shared.node.views.socketServer();
    }

    public Controller controller() {
        return shared.node.views.controller();
    }

    public KafkaRaftManager<ApiMessageAndVersion> raftManager() {
        return shared.raftManager();
    }

    public Option<Plugin<Authorizer>> authorizerPlugin() {
        return shared.node.views.authorizer();
    }
}
