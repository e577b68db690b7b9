//! The console's access to a schema registry: the one at `klamm.console.schema.registry.url`, or else this node's own.
//!
//! The node's own registry is called in-process with the visitor's permissions. An external registry receives the configured
//! credentials, so pages also check the visitor's permission for every subject.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Bytes;
use axum::http::StatusCode;
use futures_util::future::BoxFuture;
use klamm_config::{NodeConfig, Properties, keys};
use klamm_io::metrics::{Collect, Metric, Sample};
use klamm_io::{Io, time};
use klamm_registry::{HttpRequest, Request, Response, Unrestricted};
use klamm_registry_client::{
    Endpoints, ErrorKind, HttpOptions, HttpTransport, Method, PayloadDecoder, RegistryClient, RegistryError,
    SchemaCache, Transport, URL_KEY,
};
use klamm_registry_runtime::Registry;
use klamm_schema::SchemaId;
use klamm_server::{Audit, ConsoleUserAccess};

use crate::console::ConsoleParts;
use crate::failure::Failure;
use crate::visitor::{Permission, Visitor};

pub(crate) struct SchemaRegistry {
    io: Io,
    backend: Backend,
    pub(super) audit: Audit,
    /// The schemas for decoding, which all visitors share.
    cache: SchemaCache,
}

enum Backend {
    Local(Registry),
    External(Box<RegistryClient>),
}

/// Calls the node's own registry.
struct LocalTransport {
    registry: Registry,
    acls: Option<ConsoleUserAccess>,
}

/// Fails every request, because the configured URL is unusable.
struct InvalidUrl;

impl SchemaRegistry {
    /// Returns the configured registry, or `None` if there is none.
    pub(super) fn configured(parts: &ConsoleParts) -> Option<Arc<Self>> {
        let io = &parts.io;
        let config = parts.configs.node();
        let (backend, lookups) = if config.get(keys::KLAMM_CONSOLE_REGISTRY_URL).is_empty() {
            let registry = parts.registry.clone()?;
            (
                Backend::Local(registry.clone()),
                RegistryClient::new(io, LocalTransport { registry, acls: None }),
            )
        } else {
            // Decoding has its own client, so that a slow list of subjects does not start an outage backoff for it.
            (
                Backend::External(Box::new(external_client(io, &config, PAGE_REQUEST_TIMEOUT))),
                external_client(io, &config, LOOKUP_TIMEOUT),
            )
        };
        let registry = Arc::new(Self {
            io: io.clone(),
            backend,
            audit: parts.audit.clone(),
            cache: SchemaCache::new(lookups),
        });
        io.metrics.register(&registry);
        Some(registry)
    }

    pub(super) fn is_external(&self) -> bool {
        matches!(self.backend, Backend::External(_))
    }

    pub(super) fn client_for(&self, visitor: &Visitor) -> RegistryClient {
        match &self.backend {
            Backend::External(client) => RegistryClient::clone(client),
            Backend::Local(registry) => RegistryClient::new(
                &self.io,
                LocalTransport {
                    registry: registry.clone(),
                    acls: visitor.acls.clone(),
                },
            ),
        }
    }

    /// Returns the decoder for a record of `subject`, or a sentence with the reason why there is none.
    pub(crate) async fn decoder(
        &self,
        visitor: &Visitor,
        id: SchemaId,
        subject: &str,
    ) -> Result<PayloadDecoder, String> {
        let explain = |error| to_failure(visitor, &format!("use {id}"), &error).reason;
        // A record can contain any ID, so the permission to read it must not reveal the schemas of other subjects.
        if visitor.is_limited_by_acls() && matches!(self.backend, Backend::Local(_)) {
            self.client_for(visitor).schema(id, subject).await.map_err(explain)?;
        }
        self.cache.decoder(id, subject).await.map_err(explain)
    }
}

impl Collect for SchemaRegistry {
    fn collect(&self, samples: &mut Vec<Sample>) {
        let counts = [
            (&SCHEMAS, self.cache.entries_count()),
            (&SCHEMAS_LIMIT, SchemaCache::ENTRIES_MAX),
            (&SCHEMA_BYTES, self.cache.size_bytes()),
            (&SCHEMA_BYTES_LIMIT, SchemaCache::BYTES_MAX),
        ];
        samples.extend(counts.map(|(metric, count)| Sample::count(metric, Vec::new(), count)));
    }
}

impl LocalTransport {
    async fn execute(&self, request: Request) -> Response {
        let Some(acls) = &self.acls else {
            return self.registry.execute(request, Arc::new(Unrestricted)).await;
        };
        let access = Arc::new(acls.subjects(request.operation()));
        let response = self.registry.execute(request, access.clone()).await;
        if response.status == StatusCode::FORBIDDEN {
            access.record_denial();
        }
        response
    }
}

impl Transport for LocalTransport {
    fn send<'a>(&'a self, method: Method, path: &'a str, body: Bytes) -> BoxFuture<'a, Result<Bytes, RegistryError>> {
        let request = Request::parse(&HttpRequest {
            method: method.as_str(),
            path_and_query: path,
            content_type: None,
            accept: None,
            body: &body,
        });
        Box::pin(async move {
            let response = match request {
                Ok(request) => self.execute(request).await,
                Err(response) => response,
            };
            let status = StatusCode::from_u16(response.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
            if status.is_success() {
                Ok(response.body.into())
            } else {
                Err(RegistryError::from_response(status, &response.body))
            }
        })
    }
}

impl Transport for InvalidUrl {
    fn send<'a>(&'a self, _: Method, _: &'a str, _: Bytes) -> BoxFuture<'a, Result<Bytes, RegistryError>> {
        Box::pin(async {
            Err(RegistryError::new(
                ErrorKind::Unavailable,
                format!("{KEY_PREFIX}url has an invalid host or port"),
            ))
        })
    }
}

/// Runs the registry requests of a page within a time limit. `action` completes the sentence "Cannot …".
pub(crate) async fn query<T>(
    visitor: &Visitor,
    action: &str,
    requests: impl Future<Output = Result<T, RegistryError>>,
) -> Result<T, Failure> {
    let result = time::timeout(QUERY_TIMEOUT, requests).await;
    let result = result.map_err(|_| Failure::unavailable("The schema registry did not respond in time."))?;
    result.map_err(|error| to_failure(visitor, action, &error))
}

fn to_failure(visitor: &Visitor, action: &str, error: &RegistryError) -> Failure {
    let status = match error.kind() {
        ErrorKind::Unavailable => {
            // The reason names the registry's URLs, which are part of the broker's configuration.
            let details = visitor
                .may(Permission::DescribeClusterConfigs)
                .then(|| format!(": {error}"));
            return Failure::unavailable(format!(
                "The schema registry is unavailable{}.",
                details.unwrap_or_default()
            ));
        }
        ErrorKind::Denied => StatusCode::FORBIDDEN,
        ErrorKind::NotFound => StatusCode::NOT_FOUND,
        ErrorKind::Rejected | ErrorKind::InvalidData => StatusCode::BAD_REQUEST,
    };
    Failure::new(status, format!("Cannot {action}: {error}."))
}

fn external_client(io: &Io, config: &NodeConfig, timeout: Duration) -> RegistryClient {
    let mut properties = Properties::new();
    properties.set(URL_KEY, config.get(keys::KLAMM_CONSOLE_REGISTRY_URL).join(","));
    for property in config.properties().iter() {
        if let Some(key) = property.key.strip_prefix(KEY_PREFIX)
            && (key.starts_with("ssl.") || matches!(key, "basic.auth.user.info" | "bearer.auth.token"))
        {
            properties.set(format!("schema.registry.{key}"), property.value.as_str());
        }
    }
    let options = HttpOptions {
        timeout,
        retries: 0,
        retry_backoff: Duration::ZERO,
        outage_backoff: OUTAGE_BACKOFF,
        response_bytes_max: RESPONSE_BYTES_MAX,
        key_prefix: KEY_PREFIX,
    };
    match Endpoints::from_properties(io, &properties) {
        Ok(endpoints) => RegistryClient::new(io, HttpTransport::new(io, endpoints, options)),
        // The node has validated the credentials, but only the characters of the URLs.
        Err(_) => RegistryClient::new(io, InvalidUrl),
    }
}

static SCHEMAS: Metric = Metric {
    name: "klamm_console_schemas",
    mbean: None,
    help: "Number of schemas and failed schema lookups in the console's cache",
};
static SCHEMAS_LIMIT: Metric = Metric {
    name: "klamm_console_schemas_max",
    mbean: None,
    help: "Maximum number of entries in the console's schema cache",
};
static SCHEMA_BYTES: Metric = Metric {
    name: "klamm_console_schema_bytes",
    mbean: None,
    help: "Estimated memory of the schemas in the console's cache",
};
static SCHEMA_BYTES_LIMIT: Metric = Metric {
    name: "klamm_console_schema_bytes_max",
    mbean: None,
    help: "Maximum estimated memory of the schemas in the console's cache",
};

const KEY_PREFIX: &str = "klamm.console.schema.registry.";
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
const PAGE_REQUEST_TIMEOUT: Duration = Duration::from_secs(4);
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);
const _: () = assert!(PAGE_REQUEST_TIMEOUT.as_millis() < QUERY_TIMEOUT.as_millis());
// One HTTP request can query a schema and then produce a record.
const _: () = assert!(
    QUERY_TIMEOUT.as_millis() + super::CHANGE_TIMEOUT.as_millis() < klamm_http::FIRST_REQUEST_TIMEOUT.as_millis()
);
const OUTAGE_BACKOFF: Duration = Duration::from_secs(5);
/// Enough for a list of 100,000 subjects with names of 160 bytes.
const RESPONSE_BYTES_MAX: usize = 16 << 20;
