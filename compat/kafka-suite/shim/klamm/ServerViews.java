package klamm;

import static klamm.JvmInternals.fake;
import static scala.jdk.javaapi.CollectionConverters.asScala;

import java.io.File;
import java.nio.file.Files;
import java.util.*;
import java.util.concurrent.*;
import kafka.cluster.Partition;
import kafka.network.SocketServer;
import kafka.raft.KafkaRaftManager;
import kafka.server.*;
import org.apache.kafka.common.*;
import org.apache.kafka.common.acl.*;
import org.apache.kafka.common.internals.Plugin;
import org.apache.kafka.common.message.*;
import org.apache.kafka.common.network.ListenerName;
import org.apache.kafka.common.protocol.Errors;
import org.apache.kafka.common.requests.*;
import org.apache.kafka.common.security.scram.internals.ScramMechanism;
import org.apache.kafka.common.security.token.delegation.internals.DelegationTokenCache;
import org.apache.kafka.controller.*;
import org.apache.kafka.coordinator.group.GroupCoordinator;
import org.apache.kafka.image.loader.MetadataLoader;
import org.apache.kafka.metadata.*;
import org.apache.kafka.raft.*;
import org.apache.kafka.security.CredentialProvider;
import org.apache.kafka.server.*;
import org.apache.kafka.server.authorizer.*;
import org.apache.kafka.server.common.ApiMessageAndVersion;
import org.apache.kafka.server.log.remote.storage.RemoteLogManager;
import org.apache.kafka.storage.internals.epoch.LeaderEpochFileCache;
import org.apache.kafka.storage.internals.log.LogConfig;
import org.apache.kafka.storage.internals.log.LogSegment;
import org.apache.kafka.storage.internals.log.ProducerStateEntry;
import org.apache.kafka.storage.internals.log.ProducerStateManager;
import org.apache.kafka.storage.internals.log.UnifiedLog;
import scala.Option;

/**
 * The broker internals that tests inspect, mostly to wait for a condition. All values come from Klamm's files or its
 * listeners.
 */
public final class ServerViews {
    public final QuotaView quotas;
    private final KlammNode node;
    private final KafkaConfig config;
    private TieredStorageView tieredStorage;

    ServerViews(KlammNode node) {
        this.node = node;
        config = node.config;
        quotas = new QuotaView(node);
    }

    public int port(ListenerName listener) {
        Integer port = node.ports.byListener.get(listener.value());
        if (port == null) throw new KafkaException("no listener " + listener);
        return port;
    }

    /** Returns the port for the shim's own requests: the inter-node listener, whose principal has every permission. */
    private int ownPort() {
        ListenerName name = config.processRoles().contains(ProcessRole.BrokerRole)
                ? config.interBrokerListenerName()
                : new ListenerName(config.controllerListenerNames().get(0));
        if (!config.effectiveListenerSecurityProtocolMap().get(name).name.equals("PLAINTEXT"))
            throw JvmInternals.of("state behind a secured listener");
        return port(name);
    }

    public SocketServer socketServer() {
        return fake(SocketServer.class, Map.of("boundPort", a -> port((ListenerName) a[0]), "config", a -> config));
    }

    public KRaftMetadataCache metadataCache() {
        return org.mockito.Mockito.mock(
                KRaftMetadataCache.class,
                org.mockito.Mockito.withSettings()
                        .stubOnly()
                        .mockMaker(org.mockito.MockMakers.SUBCLASS)
                        .defaultAnswer(call -> call.getMethod().invoke(node.image.cache(), call.getRawArguments())));
    }

    public MetadataLoader loader() {
        return node.runs()
                ? fake(MetadataLoader.class, Map.of("lastAppliedOffset", a -> node.image.endOffset() - 1))
                : null;
    }

    private LeaderAndEpoch quorumState() throws Exception {
        var state = new com.fasterxml.jackson.databind.ObjectMapper()
                .readTree(Files.readString(new File(node.metadataDirectory(), "quorum-state").toPath()));
        int leader = state.get("leaderId").asInt();
        return new LeaderAndEpoch(
                leader < 0 ? OptionalInt.empty() : OptionalInt.of(leader),
                state.get("leaderEpoch").asInt());
    }

    public KafkaRaftManager<ApiMessageAndVersion> raftManager() {
        return fake(
                KafkaRaftManager.class,
                Map.of(
                        "raftLog",
                                a -> fake(
                                        RaftLog.class,
                                        Map.of("endOffset", b -> new LogOffsetMetadata(node.image.endOffset()))),
                        "client", a -> fake(KafkaRaftClient.class, Map.of("leaderAndEpoch", b -> quorumState()))));
    }

    @SuppressWarnings("unchecked")
    public Controller controller() {
        return fake(
                Controller.class,
                Map.of(
                        "isActive", a -> node.runs() && quorumState().leaderId().orElse(-1) == config.nodeId(),
                        "waitForReadyBrokers",
                                a -> {
                                    while (node.image.now().cluster().brokers().values().stream()
                                                    .filter(broker -> !broker.fenced())
                                                    .count()
                                            < (int) a[0]) Thread.sleep(20);
                                    return CompletableFuture.completedFuture(null);
                                },
                        "findAllTopicIds",
                                a -> CompletableFuture.completedFuture(
                                        new HashMap<>(node.image.cache().topicNamesToIds())),
                        "findTopicIds",
                                a -> {
                                    Map<String, ResultOrError<Uuid>> found = new HashMap<>();
                                    for (String name : (Collection<String>) a[1])
                                        found.put(
                                                name,
                                                node.image.cache().contains(name)
                                                        ? ResultOrError.of(node.image
                                                                .cache()
                                                                .getTopicId(name))
                                                        : new ResultOrError<>(Errors.UNKNOWN_TOPIC_OR_PARTITION, null));
                                    return CompletableFuture.completedFuture(found);
                                }));
    }

    @SuppressWarnings("unchecked")
    public Option<Plugin<Authorizer>> authorizer() {
        if (config.originals().getOrDefault("authorizer.class.name", "").equals("")) return Option.empty();
        Authorizer authorizer = fake(
                Authorizer.class,
                Map.of(
                        "acls",
                                a -> node.image.now().acls().acls().values().stream()
                                        .map(acl -> acl.toBinding())
                                        .filter(((AclBindingFilter) a[0])::matches)
                                        .toList(),
                        "createAcls",
                                a -> {
                                    CreateAclsResponse response = Requests.send(
                                            ownPort(),
                                            new CreateAclsRequest.Builder(new CreateAclsRequestData()
                                                            .setCreations(((List<AclBinding>) a[1])
                                                                    .stream()
                                                                            .map(CreateAclsRequest::aclCreation)
                                                                            .toList()))
                                                    .build());
                                    return response.results().stream()
                                            .map(result -> CompletableFuture.completedFuture(
                                                    result.errorCode() == 0
                                                            ? AclCreateResult.SUCCESS
                                                            : new AclCreateResult(Errors.forCode(result.errorCode())
                                                                    .exception(result.errorMessage()))))
                                            .toList();
                                },
                        "deleteAcls",
                                a -> {
                                    DeleteAclsResponse response = Requests.send(
                                            ownPort(),
                                            new DeleteAclsRequest.Builder(new DeleteAclsRequestData()
                                                            .setFilters(((List<AclBindingFilter>) a[1])
                                                                    .stream()
                                                                            .map(DeleteAclsRequest::deleteAclsFilter)
                                                                            .toList()))
                                                    .build());
                                    return response.filterResults().stream()
                                            .map(result -> CompletableFuture.completedFuture(
                                                    result.errorCode() != 0
                                                            ? new AclDeleteResult(Errors.forCode(result.errorCode())
                                                                    .exception(result.errorMessage()))
                                                            : new AclDeleteResult(result.matchingAcls().stream()
                                                                    .map(acl ->
                                                                            new AclDeleteResult.AclBindingDeleteResult(
                                                                                    DeleteAclsResponse.aclBinding(acl)))
                                                                    .toList())))
                                            .toList();
                                }));
        return Option.apply(Plugin.wrapInstance(authorizer, null, "authorizer.class.name"));
    }

    public KafkaApis apis(String clusterId) {
        return fake(
                KafkaApis.class,
                Map.of(
                        "authorizerPlugin",
                        a -> authorizer(),
                        "quotas",
                        a -> new ReleaseServer(this).quotaManagers(),
                        "brokerId",
                        a -> config.nodeId(),
                        "clusterId",
                        a -> clusterId,
                        "metadataCache",
                        a -> metadataCache(),
                        "isConsumerGroupProtocolEnabled",
                        a -> config.groupCoordinatorRebalanceProtocols()
                                        .mkString(",")
                                        .toLowerCase(Locale.ROOT)
                                        .contains("consumer")
                                && node.image
                                                .now()
                                                .features()
                                                .finalizedVersions()
                                                .getOrDefault("group.version", (short) 0)
                                        > 0));
    }

    /** Provides the configuration with which tests create the offsets topic. */
    public GroupCoordinator groupCoordinator() {
        Properties topic = new Properties();
        topic.putAll(Map.of(
                "cleanup.policy",
                "compact",
                "compression.type",
                "producer",
                "segment.bytes",
                "" + config.groupCoordinatorConfig().offsetsTopicSegmentBytes()));
        return fake(GroupCoordinator.class, Map.of("groupMetadataTopicConfigs", a -> topic));
    }

    public DelegationTokenCache tokenCache() {
        return fake(
                DelegationTokenCache.class,
                Map.of(
                        "tokens",
                                a -> node.image.now().delegationTokens().tokens().values().stream()
                                        .map(token -> token.tokenInformation())
                                        .toList(),
                        "token",
                                a -> Optional.ofNullable(node.image
                                                .now()
                                                .delegationTokens()
                                                .tokens()
                                                .get(a[0]))
                                        .map(token -> token.tokenInformation())
                                        .orElse(null)));
    }

    /** Returns a cache that is refreshed for five seconds, because tests keep it and wait for a user to appear. */
    public CredentialProvider credentialProvider() {
        CredentialProvider provider = new CredentialProvider(ScramMechanism.mechanismNames(), null);
        new Thread(
                        () -> {
                            try {
                                for (int round = 0; round < 100; round++, Thread.sleep(50))
                                    node.image
                                            .now()
                                            .scram()
                                            .mechanisms()
                                            .forEach((mechanism, users) -> users.forEach((user, data) ->
                                                    provider.updateCredential(mechanism, user, data.toCredential())));
                            } catch (Exception gone) {
                                // The test has finished.
                            }
                        },
                        "credentials")
                .start();
        return provider;
    }

    public BrokerLifecycleManager lifecycleManager() {
        return fake(
                BrokerLifecycleManager.class,
                Map.of(
                        "initialUnfenceFuture",
                        a -> CompletableFuture.completedFuture(null),
                        "brokerEpoch",
                        a -> node.image.now().cluster().broker(config.nodeId()).epoch()));
    }

    public synchronized Option<RemoteLogManager> remoteLogManager() {
        if (!config.remoteLogManagerConfig().isRemoteStorageSystemEnabled()) return Option.empty();
        if (tieredStorage == null) tieredStorage = new TieredStorageView(node);
        return Option.apply(tieredStorage.manager());
    }

    List<File> logDirectories() {
        return config.logDirs().stream()
                .map(name -> new File(name).getAbsoluteFile())
                .toList();
    }

    static Uuid directoryId(String directory) throws Exception {
        return Uuid.fromString(
                org.apache.kafka.common.utils.Utils.loadProps(new File(directory, "meta.properties").getPath())
                        .getProperty("directory.id"));
    }

    public ReplicaManager replicaManager() {
        return fake(
                ReplicaManager.class,
                Map.of(
                        "onlinePartition",
                        a -> partition((TopicPartition) a[0]),
                        "getPartition",
                        a -> partition((TopicPartition) a[0]).isEmpty()
                                ? new HostedPartition.None<>()
                                : new HostedPartition.Online<>(
                                        partition((TopicPartition) a[0]).get()),
                        "localLog",
                        a -> log((TopicPartition) a[0], false),
                        "getLog",
                        a -> log((TopicPartition) a[0], false),
                        "localLogOrException",
                        a -> log((TopicPartition) a[0], false).get(),
                        "metadataCache",
                        a -> metadataCache(),
                        "logManager",
                        a -> ReleaseBroker.logManager(this),
                        "localBrokerId",
                        a -> config.nodeId()));
    }

    private PartitionRegistration registration(TopicPartition partition) throws Exception {
        var topic = node.image.now().topics().getTopic(partition.topic());
        return topic == null ? null : topic.partitions().get(partition.partition());
    }

    private Option<Partition> partition(TopicPartition name) throws Exception {
        if (!node.runsBroker() || registration(name) == null || log(name, false).isEmpty()) return Option.empty();
        return Option.apply(fake(
                Partition.class,
                Map.of(
                        "leaderLogIfLocal",
                                a -> registration(name).leader == config.nodeId() ? log(name, false) : Option.empty(),
                        "leaderIdIfLocal",
                                a -> Option.apply(
                                        registration(name).leader == config.nodeId() ? (Object) config.nodeId() : null),
                        "leaderReplicaIdOpt", a -> Option.apply((Object) registration(name).leader),
                        "getLeaderEpoch", a -> registration(name).leaderEpoch,
                        "inSyncReplicaIds",
                                a -> asScala(Arrays.stream(registration(name).isr)
                                                .boxed()
                                                .toList())
                                        .toSet())));
    }

    private File directory(TopicPartition name, boolean future) {
        for (String parent : config.logDirs()) {
            File plain = new File(parent, name.toString()).getAbsoluteFile();
            if (!future && plain.isDirectory()) return plain;
            if (future)
                for (File file : LogFiles.list(plain.getParentFile(), "-future"))
                    if (file.getName().startsWith(name + ".")) return file;
        }
        return null;
    }

    Option<UnifiedLog> log(TopicPartition name, boolean future) {
        File found = directory(name, future);
        if (found == null) return Option.empty();
        Callable<File> dir = () -> Objects.requireNonNullElse(directory(name, future), found);
        Callable<List<File>> segments = () -> LogFiles.list(dir.call(), ".log");
        Map<String, JvmInternals.Method> methods = new HashMap<>();
        methods.put("dir", a -> dir.call());
        methods.put("parentDir", a -> dir.call().getParent());
        methods.put("logEndOffset", a -> LogFiles.endOffset(dir.call()));
        methods.put(
                "size", a -> segments.call().stream().mapToLong(File::length).sum());
        methods.put("numberOfSegments", a -> segments.call().size());
        methods.put(
                "logSegments",
                a -> segments.call().stream().map(ServerViews::segment).toList());
        methods.put(
                "localLogStartOffset", a -> LogFiles.baseOffset(segments.call().get(0)));
        methods.put("highWatermark", a -> fetch(name, dir.call()).highWatermark());
        methods.put("logStartOffset", a -> fetch(name, dir.call()).logStartOffset());
        methods.put("config", a -> topicConfig(name.topic()));
        JvmInternals.Method firstEpoch =
                a -> LogFiles.firstEpoch(dir.call(), fetch(name, dir.call()).logStartOffset());
        methods.put("leaderEpochCache", a -> fake(LeaderEpochFileCache.class, Map.of("earliestEntry", firstEpoch)));
        methods.put(
                "producerStateManager",
                a -> fake(ProducerStateManager.class, Map.of("activeProducers", b -> activeProducers(name))));
        if (name.topic().equals("__consumer_offsets"))
            methods.put("roll", a -> segment(Compaction.rollOffsetsTopic(ownPort(), name, dir.call())));
        return Option.apply(fake(UnifiedLog.class, methods));
    }

    private Map<Long, ProducerStateEntry> activeProducers(TopicPartition name) throws Exception {
        var request = new DescribeProducersRequest.Builder(new DescribeProducersRequestData());
        request.addTopic(name.topic()).partitionIndexes().add(name.partition());
        DescribeProducersResponse response = Requests.send(ownPort(), request.build());
        var partition = response.data().topics().iterator().next().partitions().get(0);
        Errors.forCode(partition.errorCode()).maybeThrow();
        Map<Long, ProducerStateEntry> producers = new HashMap<>();
        for (var producer : partition.activeProducers()) {
            Map<String, JvmInternals.Method> methods = new HashMap<>();
            methods.put("producerId", a -> producer.producerId());
            methods.put("producerEpoch", a -> (short) producer.producerEpoch());
            producers.put(producer.producerId(), fake(ProducerStateEntry.class, methods));
        }
        return producers;
    }

    private static LogSegment segment(File file) {
        return fake(
                LogSegment.class,
                Map.of("baseOffset", a -> LogFiles.baseOffset(file), "size", a -> (int) file.length()));
    }

    private FetchResponseData.PartitionData fetch(TopicPartition name, File directory) throws Exception {
        var wanted =
                new FetchRequest.PartitionData(Uuid.ZERO_UUID, LogFiles.endOffset(directory), -1, 1, Optional.empty());
        FetchResponse response = Requests.send(
                ownPort(),
                FetchRequest.Builder.forConsumer((short) 12, 0, 0, Map.of(name, wanted))
                        .build((short) 12));
        return response.data().responses().get(0).partitions().get(0);
    }

    private LogConfig topicConfig(String topic) throws Exception {
        DescribeConfigsResponse response = Requests.send(
                ownPort(),
                new DescribeConfigsRequest.Builder(new DescribeConfigsRequestData()
                                .setResources(List.of(new DescribeConfigsRequestData.DescribeConfigsResource()
                                        .setResourceType((byte) 2)
                                        .setResourceName(topic)
                                        .setConfigurationKeys(null))))
                        .build());
        Map<String, String> values = new HashMap<>();
        Set<String> overridden = new HashSet<>();
        response.data().results().get(0).configs().forEach(entry -> {
            if (entry.value() != null) values.put(entry.name(), entry.value());
            if (entry.configSource() == 1) overridden.add(entry.name());
        });
        return new LogConfig(values, overridden);
    }
}
