//! Defines every configuration key in one place: name, type, default, validator, update mode and documentation.
//!
//! Input arrives as [`Properties`] and is parsed into [`ConfigValues`] using the tables in [`keys`]. It is exposed as typed
//! values (`config.get(keys::NUM_NETWORK_THREADS)`) and as DescribeConfigs entries. This crate reads neither files nor
//! the environment: callers pass the data in. Error messages match Kafka's, because users search for them.

mod bitnami_variables;
mod classes;
mod client_metrics;
pub mod config_providers;
mod console_url;
mod console_users;
mod cruise_control;
mod definition;
mod describe;
mod duration;
mod dynamic;
mod dynamic_listeners;
mod environment;
mod error;
mod file_location;
mod group;
mod http_listeners;
mod ignored_keys;
mod jaas_file;
mod jvm_options;
pub mod kafka_3;
pub mod keys;
mod kubernetes_providers;
mod listeners;
mod log_text;
mod no_effect_keys;
mod node;
mod node_rules;
mod overridden_settings;
mod properties;
mod quorum_voters;
mod reference;
mod registry_listeners;
mod schema_validation;
mod secrets;
mod security_warnings;
mod self_healing;
mod state_topics;
pub mod strimzi;
mod text_encoding;
mod thread_counts;
mod topic;
mod topic_policy;
mod validator;
mod value;
mod values;

pub use classes::{
    AIVEN_STORAGE_MANAGER, IN_MEMORY_TOPOLOGY_DESCRIPTIONS, LOCAL_TIERED_STORAGE, UNSECURED_LOGIN_HANDLER,
    UNSECURED_VALIDATOR_HANDLER,
};
pub use client_metrics::{client_metrics_values, match_patterns, validate_client_metrics};
pub use config_providers::ProviderSource;
pub use console_url::BaseUrl;
pub use console_users::{ConsoleRole, ConsoleUsers, LoginMethod};
pub use cruise_control::CruiseControlConfig;
pub use definition::{DefaultValue, Definition, Importance, Key, UpdateMode};
pub use describe::{
    ConfigEntry, ConfigSource, ConfigSynonym, describe_broker, describe_client_metrics, describe_default_broker,
    describe_group, describe_topic, is_hidden,
};
pub use duration::duration_millis;
pub use dynamic::{BrokerConfigs, is_secret_key, validate_broker};
pub use dynamic_listeners::{fixed_security_settings, is_security_key};
pub use environment::{Environment, property_key};
pub use error::{ConfigError, ConfigErrors};
pub use file_location::location_path;
pub use group::{GroupConfig, group_broker_synonym, validate_group};
pub use http_listeners::{CONSOLE_LISTENER, HttpEndpoint, is_loopback, unencrypted_login_errors};
pub use ignored_keys::{MSK_IAM_HANDLERS, check_client_properties, is_node_key};
pub use jaas_file::JaasFile;
pub use jvm_options::UnsupportedJvmOptions;
pub use keys::Scope;
pub use kubernetes_providers::{KubernetesKind, KubernetesObject};
pub use listeners::{Endpoint, Listeners, SecurityProtocol};
pub use log_text::{loggable_value, non_default_settings};
pub use no_effect_keys::NO_EFFECT_KEYS;
pub use node::NodeConfig;
pub use overridden_settings::overridden_file_settings;
pub use properties::{Properties, PropertiesError, Property};
pub use quorum_voters::{HostPort, parse_bootstrap_servers, parse_voters};
pub use reference::configuration_reference;
pub use registry_listeners::{
    REGISTRY_CLUSTER_ID_HEADER, REGISTRY_LISTENER, RegistryAuthentication, registry_sasl_listeners,
};
pub use schema_validation::{SchemaValidation, SubjectStrategy};
pub use secrets::{has_printable_key, hide_secrets, unprintable_keys_warning};
pub use self_healing::SelfHealingConfig;
pub use state_topics::StateTopic;
pub use text_encoding::{decode_text, decode_valid_text};
pub use thread_counts::ThreadCounts;
pub use topic::{Overrides, TopicConfig, broker_synonyms, validate_topic};
pub use topic_policy::{PolicyViolation, TopicPolicy};
pub use validator::Validator;
pub use value::{ConfigType, ConfigValue, HIDDEN, Password, Value, java_double};
pub use values::ConfigValues;
