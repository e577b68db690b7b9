//! Metrics, client telemetry, quota windows, the console and the schema registry.

use crate::definition::{keys, low};
use crate::validator::Validator;
use crate::value::Password;

keys! {
    /// Classes that report metrics.
    METRIC_REPORTERS: Vec<String> =
        low("metric.reporters", "org.apache.kafka.common.metrics.JmxReporter").set_of(&[]).cluster_wide();
    /// Number of samples kept per metric.
    METRICS_NUM_SAMPLES: i32 = low("metrics.num.samples", "2").at_least(1);
    /// Duration of each metric sample.
    METRICS_SAMPLE_WINDOW_MS: i64 = low("metrics.sample.window.ms", "30000").at_least(1);
    /// Metrics recording level: INFO, DEBUG or TRACE.
    METRICS_RECORDING_LEVEL: String = low("metrics.recording.level", "INFO");
    /// Classes that report the broker's Yammer metrics.
    KAFKA_METRICS_REPORTERS: Vec<String> = low("kafka.metrics.reporters", "").set_of(&[]);
    /// Polling interval, in seconds, of the reporters in kafka.metrics.reporters.
    KAFKA_METRICS_POLLING_INTERVAL_SECS: i32 = low("kafka.metrics.polling.interval.secs", "10").at_least(1);
    /// Maximum size of a telemetry push accepted from a client.
    TELEMETRY_MAX_BYTES: i32 = low("telemetry.max.bytes", "1048576").at_least(1);
    /// Whether this broker accepts client telemetry (KIP-714) and exports it with its own metrics.
    KLAMM_CLIENT_TELEMETRY_ENABLE: bool = low("klamm.client.telemetry.enable", "false").internal();
    /// Maximum number of client telemetry series that this broker keeps; further series are dropped.
    KLAMM_CLIENT_TELEMETRY_MAX_SERIES: i32 = low("klamm.client.telemetry.max.series", "50000").at_least(0).internal();
    /// Time after which a request is logged as slow, without the time for which it only waits for records or other members.
    KLAMM_SLOW_REQUEST_MS: i32 = low("klamm.slow.request.ms", "1000").at_least(1).internal();
    /// Class that determines the quota of a client.
    CLIENT_QUOTA_CALLBACK_CLASS: Option<String> = low("client.quota.callback.class", "").class();
    /// Number of samples kept for client quotas.
    QUOTA_WINDOW_NUM: i32 = low("quota.window.num", "11").at_least(1);
    /// Duration, in seconds, of each sample for client quotas.
    QUOTA_WINDOW_SIZE_SECONDS: i32 = low("quota.window.size.seconds", "1").at_least(1);
    /// Number of samples kept for replication quotas.
    REPLICATION_QUOTA_WINDOW_NUM: i32 = low("replication.quota.window.num", "11").at_least(1);
    /// Duration, in seconds, of each sample for replication quotas.
    REPLICATION_QUOTA_WINDOW_SIZE_SECONDS: i32 = low("replication.quota.window.size.seconds", "1").at_least(1);
    /// Number of samples kept for the quota on replica moves between log directories.
    ALTER_LOG_DIRS_REPLICATION_QUOTA_WINDOW_NUM: i32 =
        low("alter.log.dirs.replication.quota.window.num", "11").at_least(1);
    /// Duration, in seconds, of each sample for the quota on replica moves between log directories.
    ALTER_LOG_DIRS_REPLICATION_QUOTA_WINDOW_SIZE_SECONDS: i32 =
        low("alter.log.dirs.replication.quota.window.size.seconds", "1").at_least(1);
    /// Number of samples kept for controller mutation quotas.
    CONTROLLER_QUOTA_WINDOW_NUM: i32 = low("controller.quota.window.num", "11").at_least(1);
    /// Duration, in seconds, of each sample for controller mutation quotas.
    CONTROLLER_QUOTA_WINDOW_SIZE_SECONDS: i32 = low("controller.quota.window.size.seconds", "1").at_least(1);
    /// HTTP addresses for metrics and health checks, as host:port; an empty host binds only the loopback interface.
    KLAMM_METRICS_LISTENERS: Vec<String> = low("klamm.metrics.listeners", "").set_of(&[]).internal();
    /// Properties file of Strimzi's Kafka agent; if set, the node serves the agent's endpoints.
    KLAMM_STRIMZI_AGENT_CONFIG: Option<String> = low("klamm.strimzi.agent.config", "").internal();
    /// Address of the agent's endpoints for the pod's readiness probe, as host:port.
    KLAMM_STRIMZI_AGENT_PROBE_LISTENER: String = low("klamm.strimzi.agent.probe.listener", "127.0.0.1:8080").internal();
    /// Address of the agent's endpoints for Strimzi's operator, as host:port.
    KLAMM_STRIMZI_AGENT_OPERATOR_LISTENER: String = low("klamm.strimzi.agent.operator.listener", "0.0.0.0:8443").internal();
    /// Addresses of the broker's web console, as host:port or https://host:port; an empty host binds only the loopback
    /// interface.
    KLAMM_CONSOLE_LISTENERS: Vec<String> = low("klamm.console.listeners", "").set_of(&[]).internal();
    /// Users who may log in to the console with their SCRAM passwords. They act with all the permissions of the broker.
    KLAMM_CONSOLE_USERS: Vec<String> = low("klamm.console.users", "").set_of(&[]).internal();
    /// Users who may log in to the console with their SCRAM passwords and view everything, but change nothing.
    KLAMM_CONSOLE_READ_ONLY_USERS: Vec<String> = low("klamm.console.read.only.users", "").set_of(&[]).internal();
    /// Users who may log in to the console with their SCRAM passwords and are limited by their own ACLs; * stands for every
    /// other SCRAM user.
    KLAMM_CONSOLE_ACL_USERS: Vec<String> = low("klamm.console.acl.users", "").set_of(&[]).internal();
    /// Name of the cluster on every page of the console; the cluster ID is shown when unset.
    KLAMM_CONSOLE_CLUSTER_NAME: Option<String> = low("klamm.console.cluster.name", "").internal();
    /// URL at which browsers reach the console, including any path of a reverse proxy. Single sign-on requires it.
    KLAMM_CONSOLE_URL: Option<String> = low("klamm.console.url", "").internal();
    /// URLs of a Confluent-compatible schema registry, with which the console decodes Avro, Protobuf and JSON Schema
    /// records.
    KLAMM_CONSOLE_REGISTRY_URL: Vec<String> = low("klamm.console.schema.registry.url", "").set_of(&[]).internal();
    /// Credentials for HTTP basic authentication to the schema registry, as user:password.
    KLAMM_CONSOLE_REGISTRY_USER_INFO: Option<Password> =
        low("klamm.console.schema.registry.basic.auth.user.info", "").internal();
    /// Bearer token for the schema registry, instead of basic authentication.
    KLAMM_CONSOLE_REGISTRY_TOKEN: Option<Password> =
        low("klamm.console.schema.registry.bearer.auth.token", "").internal();
    /// Trust store for the schema registry's certificate; the system's trust store is used when unset.
    KLAMM_CONSOLE_REGISTRY_TRUSTSTORE_LOCATION: Option<String> =
        low("klamm.console.schema.registry.ssl.truststore.location", "").internal();
    /// Format of the schema registry's trust store, as in ssl.truststore.type.
    KLAMM_CONSOLE_REGISTRY_TRUSTSTORE_TYPE: Option<String> =
        low("klamm.console.schema.registry.ssl.truststore.type", "").internal();
    /// Password of the schema registry's trust store.
    KLAMM_CONSOLE_REGISTRY_TRUSTSTORE_PASSWORD: Option<Password> =
        low("klamm.console.schema.registry.ssl.truststore.password", "").internal();
    /// Key store with the client certificate for the schema registry.
    KLAMM_CONSOLE_REGISTRY_KEYSTORE_LOCATION: Option<String> =
        low("klamm.console.schema.registry.ssl.keystore.location", "").internal();
    /// Format of the key store for the schema registry, as in ssl.keystore.type.
    KLAMM_CONSOLE_REGISTRY_KEYSTORE_TYPE: Option<String> =
        low("klamm.console.schema.registry.ssl.keystore.type", "").internal();
    /// Password of the key store for the schema registry.
    KLAMM_CONSOLE_REGISTRY_KEYSTORE_PASSWORD: Option<Password> =
        low("klamm.console.schema.registry.ssl.keystore.password", "").internal();
    /// Password of the private key in the key store for the schema registry.
    KLAMM_CONSOLE_REGISTRY_KEY_PASSWORD: Option<Password> =
        low("klamm.console.schema.registry.ssl.key.password", "").internal();
    /// Addresses of the broker's schema registry, as host:port or https://host:port; an empty host binds only the loopback
    /// interface.
    KLAMM_SCHEMA_REGISTRY_LISTENERS: Vec<String> = low("klamm.schema.registry.listeners", "").set_of(&[]).internal();
    /// Topic that stores the schemas, like kafkastore.topic of Confluent Schema Registry.
    KLAMM_SCHEMA_REGISTRY_TOPIC: String = low("klamm.schema.registry.topic", "_schemas").internal();
    /// Group ID of any other schema registry that uses the same topic, like its schema.registry.group.id.
    KLAMM_SCHEMA_REGISTRY_GROUP_ID: String = low("klamm.schema.registry.group.id", "schema-registry").internal();
    /// Declares that no other schema registry will start on the topic, which allows changes while Apache Kafka
    /// leads it.
    KLAMM_SCHEMA_REGISTRY_EXCLUSIVE: bool = low("klamm.schema.registry.exclusive", "false").internal();
    /// Offset before which the records of the schema registry's topic are known to be deleted, and their schemas lost.
    KLAMM_SCHEMA_REGISTRY_ACCEPTED_START_OFFSET: i64 =
        low("klamm.schema.registry.accepted.start.offset", "0").at_least(0).internal();
    /// Whether clients of the schema registry must authenticate; auto requires it if the broker has an authorizer or a
    /// listener that authenticates clients, and optional treats requests without credentials as User:ANONYMOUS.
    KLAMM_SCHEMA_REGISTRY_AUTHENTICATION: String =
        low("klamm.schema.registry.authentication", "auto").one_of(&["auto", "required", "optional"]).internal();
    /// Names of the listeners whose PLAIN passwords and OAuth tokens the schema registry accepts; if empty, the broker's SASL
    /// listeners, except the inter-broker listener if there are others.
    KLAMM_SCHEMA_REGISTRY_SASL_LISTENER_NAMES: Vec<String> =
        low("klamm.schema.registry.sasl.listener.names", "").set_of(&[]).internal();
    /// Compatibility level of the subjects for which the topic stores none, like schema.compatibility.level of Confluent Schema
    /// Registry.
    KLAMM_SCHEMA_REGISTRY_COMPATIBILITY_LEVEL: String = low("klamm.schema.registry.compatibility.level", "BACKWARD")
        .valid(Validator::OneOfIgnoringCase(&[
            "NONE", "BACKWARD", "BACKWARD_TRANSITIVE", "FORWARD", "FORWARD_TRANSITIVE", "FULL", "FULL_TRANSITIVE",
        ]))
        .internal();
    /// Origins of the web applications that may call the schema registry (CORS), as scheme://host:port; * lets every site read.
    KLAMM_SCHEMA_REGISTRY_ACCESS_CONTROL_ALLOW_ORIGIN: Vec<String> =
        low("klamm.schema.registry.access.control.allow.origin", "").set_of(&[]).internal();
    /// Maximum number of connections to each address of the schema registry.
    KLAMM_SCHEMA_REGISTRY_MAX_CONNECTIONS: i32 = low("klamm.schema.registry.max.connections", "10000").at_least(1).internal();
}
