//! The Kafka protocol server: listeners, connections, dispatch, and one handler file per API.
//!
//! A request passes through the following layers, and its response returns as a value. Each layer uses only the ones below it.
//!
//! | modules | responsibility |
//! |---|---|
//! | `network`, `console_client` | listeners and connections; the requests and quotas of a console user |
//! | `authentication` | TLS and SASL, before a connection's first request |
//! | `dispatch`, `handlers` | the table of APIs, and a handler for each; ApiVersions and Envelope consult the table |
//! | `controller` | a controller's shared state, and authorized access to its state machine |
//! | `broker`, `session` | a broker's shared state, and authorized access to its partitions, coordinators and metadata |
//! | `quota`, `config` | client and connection quotas; dynamic configs and the listeners' security settings |
//! | `telemetry` | the subscriptions and pushed metrics of clients (KIP-714) |
//! | `request`, `fetch_session` | a request's client, header and responses; incremental fetch sessions |
//! | `authorization` | principals and their permissions |
//! | `audit` | audit events and their destinations |
//! | `error_code`, `internal_topics`, `metrics` | tables that all layers share |

// Modules are `pub(crate)` because compile-fail tests include this crate as a module.
pub(crate) mod audit;
pub(crate) mod authentication;
pub(crate) mod authorization;
pub(crate) mod broker;
pub(crate) mod config;
pub(crate) mod console_client;
pub(crate) mod controller;
#[macro_use]
pub(crate) mod dispatch;
pub(crate) mod error_code;
pub(crate) mod fetch_session;
pub(crate) mod handlers;
pub(crate) mod internal_topics;
pub(crate) mod metrics;
pub(crate) mod network;
pub(crate) mod quota;
pub(crate) mod request;
pub(crate) mod session;
pub(crate) mod telemetry;
pub(crate) mod usage;

pub use audit::{AUDIT_CLIENT, Audit, AuditFileError, AuditTopicChannels, AuditedConsoleChange, AuditedRegistryChange};
pub use authentication::{PasswordVerifier, StoredPassword};
pub use authorization::{Authorization, ConsoleUserAccess, Operation, Resource, SubjectAccess, topic_of_subject};
pub use broker::{Broker, BrokerParts, CONSOLE_CLIENT, LAG_CLIENT, TRAFFIC_PERIOD};
pub use config::{DynamicConfigs, LogLevels, NodeSecurity, ROOT_LOGGER, SecurityError};
pub use console_client::ConsoleClient;
pub use controller::{ControllerNode, ControllerParts};
pub use dispatch::Apis;
pub use internal_topics::{AUDIT_TOPIC, INTERNAL_TOPICS};
pub use network::{BindError, BoundListener, OpenListener, SocketServer};
pub use quota::ConnectionQuotas;
