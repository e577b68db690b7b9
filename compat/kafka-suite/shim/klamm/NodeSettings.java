package klamm;

import java.io.File;
import java.net.*;
import java.util.*;
import java.util.function.Supplier;
import java.util.stream.Collectors;
import javax.security.auth.login.*;
import kafka.server.KafkaConfig;
import org.apache.kafka.common.Endpoint;
import org.apache.kafka.common.config.types.Password;
import org.apache.kafka.common.security.auth.*;
import org.apache.kafka.server.log.remote.storage.LocalTieredStorage;

/**
 * A test's server properties for Klamm. Only ports, in-memory JAAS configurations, principal builder classes and remote
 * storage managers are adapted.
 */
final class NodeSettings {
    record Proxied(int port, int nodePort, Supplier<String> user) {}

    private static final String STORAGE_MANAGER = "remote.log.storage.manager.class.name";
    private static final String METADATA_MANAGER = "remote.log.metadata.manager.class.name";

    final Properties properties = new Properties();
    final List<Proxied> proxied = new ArrayList<>();
    private final KafkaConfig config;
    private final Map<String, String> protocols = new TreeMap<>();

    NodeSettings(KafkaConfig config, NodePorts ports, Map<Integer, InetSocketAddress> voters, boolean onlyController)
            throws Exception {
        this.config = config;
        config.originals().forEach((key, value) -> {
            if (value != null) properties.put(key, text(value));
        });
        config.effectiveListenerSecurityProtocolMap()
                .forEach((name, protocol) -> protocols.put(name.value(), protocol.name));
        for (var entry : protocols.entrySet()) if (entry.getValue().startsWith("SASL")) convertJaas(entry.getKey());

        List<String> bound = new ArrayList<>(), advertised = new ArrayList<>();
        Map<String, String> given = new HashMap<>();
        for (String entry : properties.getProperty("advertised.listeners", "").split(","))
            if (!entry.isBlank()) given.put(entry.trim().split("://")[0].toUpperCase(Locale.ROOT), entry.trim());
        for (Endpoint listener : scala.jdk.javaapi.CollectionConverters.asJava(config.listeners())) {
            String name = listener.listener();
            if (onlyController && !config.controllerListenerNames().contains(name)) continue;
            if (listener.port() != 0) ports.byListener.put(name, listener.port());
            int port = ports.of(name);
            bound.add(name + "://localhost:" + nodePort(name, port));
            if (given.containsKey(name)) advertised.add(given.get(name).replaceFirst(":0$", ":" + port));
            else if (given.isEmpty() || config.controllerListenerNames().contains(name))
                advertised.add(name + "://localhost:" + port);
        }
        properties.put("listeners", String.join(",", bound));
        if (!given.isEmpty() || !proxied.isEmpty())
            properties.put("advertised.listeners", String.join(",", advertised));
        if (!proxied.isEmpty())
            properties.keySet().removeIf(key -> key.toString().endsWith("principal.builder.class"));
        // That test's authorizer class allows this principal everything.
        if (config.originals()
                .getOrDefault("principal.builder.class", "")
                .toString()
                .endsWith("ReturningAuthorized"))
            properties.remove("authorizer.class.name", "kafka.server.AlterCredentialsTest$TestStandardAuthorizer");
        if (!properties.containsKey("log.dir")) properties.putIfAbsent("log.dirs", config.metadataLogDir());
        if (onlyController) properties.put("process.roles", "controller");
        if (properties.containsKey(STORAGE_MANAGER)) convertRemoteStorage();

        // The harness configures port 0 and supplies the real ports later.
        if (properties.getProperty("controller.quorum.voters", "").endsWith(":0"))
            properties.put(
                    "controller.quorum.voters",
                    voters.isEmpty()
                            ? config.nodeId() + "@localhost:"
                                    + ports.of(config.controllerListenerNames().get(0))
                            : voters.entrySet().stream()
                                    .map(voter -> voter.getKey() + "@localhost:"
                                            + voter.getValue().getPort())
                                    .collect(Collectors.joining(",")));
    }

    /** Returns the directory of the node's remote storage. Without the setting, each node has a temporary one, as in Kafka. */
    static String remoteDirectory(KafkaConfig config) {
        Object directory =
                config.remoteLogManagerConfig().remoteStorageManagerProps().get("dir");
        return directory != null ? directory.toString() : new File(config.metadataLogDir()) + "-remote";
    }

    /** Replaces the managers that do nothing with those that Klamm implements. */
    private void convertRemoteStorage() {
        properties.put(config.remoteLogManagerConfig().remoteStorageManagerPrefix() + "dir", remoteDirectory(config));
        if (properties.getProperty(STORAGE_MANAGER).endsWith(".NoOpRemoteStorageManager"))
            properties.put(STORAGE_MANAGER, LocalTieredStorage.class.getName());
        if (properties.getProperty(METADATA_MANAGER, "").endsWith(".NoOpRemoteLogMetadataManager")) {
            properties.remove(METADATA_MANAGER);
            String prefix = config.remoteLogManagerConfig().remoteLogMetadataManagerPrefix();
            properties.put(prefix + "remote.log.metadata.topic.num.partitions", "1");
            properties.put(prefix + "remote.log.metadata.topic.replication.factor", "1");
            properties.put(prefix + "remote.log.metadata.topic.min.isr", "1");
        }
    }

    private static String text(Object value) {
        if (value instanceof Password password) return password.value();
        if (value instanceof Class<?> type) return type.getName();
        if (value instanceof Collection<?> list)
            return list.stream().map(NodeSettings::text).collect(Collectors.joining(","));
        return value.toString();
    }

    private static String prefix(String listener) {
        return "listener.name." + listener.toLowerCase(Locale.ROOT) + ".";
    }

    private String of(String listener, String key, String otherwise) {
        return properties.getProperty(prefix(listener) + key, properties.getProperty(key, otherwise));
    }

    /**
     * Converts a JAAS configuration that exists only in the JVM's memory into properties. Klamm reads a JAAS file
     * itself.
     */
    private void convertJaas(String listener) {
        if (System.getProperty("java.security.auth.login.config") != null) return;
        AppConfigurationEntry[] modules;
        try {
            modules = Configuration.getConfiguration()
                    .getAppConfigurationEntry(listener.toLowerCase(Locale.ROOT) + ".KafkaServer");
            if (modules == null) modules = Configuration.getConfiguration().getAppConfigurationEntry("KafkaServer");
        } catch (SecurityException noFile) {
            return;
        }
        if (modules == null) return;
        for (String mechanism : of(listener, "sasl.enabled.mechanisms", "GSSAPI")
                .toLowerCase(Locale.ROOT)
                .split("\\s*,\\s*"))
            for (AppConfigurationEntry module : modules)
                if (module.getLoginModuleName()
                        .toLowerCase(Locale.ROOT)
                        .contains(
                                mechanism.equals("gssapi") ? "krb5" : mechanism.split("-")[0]))
                    properties.putIfAbsent(
                            prefix(listener) + mechanism + ".sasl.jaas.config",
                            module.getLoginModuleName() + " required"
                                    + module.getOptions().entrySet().stream()
                                            .map(o -> " " + o.getKey() + "=\"" + o.getValue() + "\"")
                                            .collect(Collectors.joining())
                                    + ";");
    }

    /**
     * Returns the port that Klamm binds, which differs from the advertised one if the listener needs a {@link
     * AuthenticatingProxy}.
     */
    private int nodePort(String listener, int port) throws Exception {
        String className = of(listener, "principal.builder.class", null);
        if (className == null || !protocols.get(listener).equals("PLAINTEXT")) return port;
        KafkaPrincipalBuilder builder = (KafkaPrincipalBuilder)
                Class.forName(className).getConstructor().newInstance();
        Supplier<KafkaPrincipal> principal =
                () -> builder.build(new PlaintextAuthenticationContext(InetAddress.getLoopbackAddress(), listener));
        if (!principal.get().getPrincipalType().equals("User"))
            throw JvmInternals.of("a principal type other than User");
        // Klamm rejects authentication as ANONYMOUS.
        Supplier<String> user = () -> principal.get().getName().replace("ANONYMOUS", "nobody");
        properties.computeIfPresent(
                "super.users", (key, users) -> users.toString().replace("User:ANONYMOUS", "User:nobody"));
        protocols.put(listener, "SASL_PLAINTEXT");
        properties.put(
                "listener.security.protocol.map",
                protocols.entrySet().stream()
                        .map(e -> e.getKey() + ":" + e.getValue())
                        .collect(Collectors.joining(",")));
        properties.put(prefix(listener) + "sasl.enabled.mechanisms", "OAUTHBEARER");
        properties.put(
                prefix(listener) + "oauthbearer.sasl.jaas.config",
                "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required"
                        + " unsecuredLoginStringClaim_sub=\""
                        + user.get() + "\";");
        if (config.controllerListenerNames().contains(listener))
            properties.put("sasl.mechanism.controller.protocol", "OAUTHBEARER");
        else if (config.interBrokerListenerName().value().equals(listener)) {
            properties.remove("security.inter.broker.protocol");
            properties.put("inter.broker.listener.name", listener);
            properties.put("sasl.mechanism.inter.broker.protocol", "OAUTHBEARER");
        }
        int nodePort = NodePorts.free();
        proxied.add(new Proxied(port, nodePort, user));
        return nodePort;
    }
}
