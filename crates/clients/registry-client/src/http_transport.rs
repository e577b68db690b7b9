//! Sends requests to the first available URL of a registry.
//!
//! Requests go only to the configured URLs: a record or a schema supplies just the ID, subject or version in the path, and
//! redirects are not followed. Credentials that are inherited from a Kafka client go only to an HTTPS URL, or to a registry
//! that has identified itself as a broker of that client's cluster.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::{HeaderMap, Method, StatusCode, Uri};
use klamm_config::Properties;
use klamm_http_client::HttpClient;
use klamm_io::{Io, Monotonic, time};
use parking_lot::Mutex;

use crate::endpoint::{RegistryUrl, TOKEN_KEY, USER_INFO_KEY, setting};
use crate::{Endpoints, RegistryError, Transport};

pub struct HttpTransport {
    io: Io,
    endpoints: Endpoints,
    options: HttpOptions,
    availability: Mutex<Availability>,
}

#[derive(Clone, Copy, Debug)]
pub struct HttpOptions {
    /// The time for connecting to one URL and receiving its response.
    pub timeout: Duration,
    /// The number of times that all URLs are tried again.
    pub retries: u32,
    pub retry_backoff: Duration,
    /// The time for which requests fail immediately after the last retry has failed.
    pub outage_backoff: Duration,
    pub response_bytes_max: usize,
    /// The text before the names of the credential properties in the user's configuration, for error messages.
    pub key_prefix: &'static str,
}

#[derive(Default)]
struct Availability {
    /// The index of the URL to try first.
    preferred_url: usize,
    /// The end of the outage backoff, and the error that started it.
    outage: Option<(Monotonic, RegistryError)>,
}

enum AttemptError {
    /// Another URL or a retry may succeed.
    Transient(String),
    /// Another URL may succeed. A retry would only count as another failed authentication.
    Unauthenticated(String),
    Final(RegistryError),
}

impl HttpTransport {
    pub fn new(io: &Io, endpoints: Endpoints, options: HttpOptions) -> Self {
        Self {
            io: io.clone(),
            endpoints,
            options,
            availability: Mutex::default(),
        }
    }

    async fn send_with_retries(&self, method: Method, path: &str, body: Bytes) -> Result<Bytes, RegistryError> {
        let outage = self.availability.lock().outage.clone();
        if let Some((_, error)) = outage.filter(|(until, _)| self.io.clock.monotonic() < *until) {
            return Err(error);
        }
        let urls = &self.endpoints.urls;
        let mut retries_left = self.options.retries;
        loop {
            let first = self.availability.lock().preferred_url;
            let mut reasons = Vec::new();
            for index in (first..urls.len()).chain(0..first) {
                let attempt = self.send_to(&urls[index], method.clone(), path, body.clone());
                let reason = match time::timeout(self.options.timeout, attempt).await {
                    Ok(Ok(response)) => return Ok(response),
                    Ok(Err(AttemptError::Final(error))) => return Err(error),
                    Ok(Err(AttemptError::Transient(reason))) => reason,
                    Ok(Err(AttemptError::Unauthenticated(reason))) => {
                        retries_left = 0;
                        reason
                    }
                    Err(_) => format!("no response within {} seconds", self.options.timeout.as_secs_f64()),
                };
                reasons.push(format!("{}: {reason}", urls[index].base));
                self.availability.lock().preferred_url = (index + 1) % urls.len();
            }
            if retries_left == 0 {
                let error = RegistryError::unavailable(reasons.join("; "));
                let until = self.io.clock.monotonic().plus(self.options.outage_backoff);
                self.availability.lock().outage = Some((until, error.clone()));
                return Err(error);
            }
            retries_left -= 1;
            time::sleep(self.options.retry_backoff).await;
        }
    }

    async fn send_to(&self, url: &RegistryUrl, method: Method, path: &str, body: Bytes) -> Result<Bytes, AttemptError> {
        let invalid = |error| {
            AttemptError::Final(RegistryError::invalid(format!(
                "its URL in the registry is invalid ({error})"
            )))
        };
        let uri = format!("{}{path}", url.base).parse::<Uri>().map_err(invalid)?;
        let sends_credentials = self
            .may_receive_credentials(url)
            .await
            .map_err(AttemptError::Transient)?;
        let mut headers = HeaderMap::new();
        if sends_credentials {
            headers = self.endpoints.headers(url).await.map_err(AttemptError::Transient)?;
        }
        if !body.is_empty() {
            headers.insert(
                CONTENT_TYPE,
                HeaderValue::from_static("application/vnd.schemaregistry.v1+json"),
            );
        }
        let response = self
            .client(uri)
            .call(method, headers, body, self.options.response_bytes_max)
            .await;
        let response = response.map_err(AttemptError::Transient)?;
        if response.status().is_success() {
            return Ok(response.into_body());
        }
        let error = RegistryError::from_response(response.status(), response.body());
        let prefix = self.options.key_prefix;
        Err(if response.status() == StatusCode::UNAUTHORIZED {
            let advice = if sends_credentials {
                "check"
            } else {
                "without TLS, only the cluster's own registry receives the Kafka credentials, so use an https URL, or set"
            };
            AttemptError::Unauthenticated(format!(
                "{error}; {advice} {prefix}{USER_INFO_KEY} or {prefix}{TOKEN_KEY}"
            ))
        } else if error.is_unavailable() {
            AttemptError::Transient(error.to_string())
        } else {
            AttemptError::Final(error)
        })
    }

    /// Returns whether requests to `url` may carry the credentials. The cluster ID in the body of `/v1/metadata/id` would not
    /// do as evidence, because another vendor's registry on the same cluster reports it too.
    async fn may_receive_credentials(&self, url: &RegistryUrl) -> Result<bool, String> {
        let cluster_id = self.endpoints.credentials_cluster_id.as_deref();
        let Some(cluster_id) = cluster_id.filter(|_| !url.base.starts_with("https://")) else {
            return Ok(true);
        };
        if let Some(is_served) = url.is_served_by_cluster.get() {
            return Ok(*is_served);
        }
        let uri = format!("{}/v1/metadata/id", url.base).parse::<Uri>();
        let client = self.client(uri.map_err(|error| error.to_string())?);
        let bytes_max = self.options.response_bytes_max;
        let response = client
            .call(Method::GET, HeaderMap::new(), Bytes::new(), bytes_max)
            .await?;
        let reported = response.headers().get(klamm_config::REGISTRY_CLUSTER_ID_HEADER);
        let is_served = reported.is_some_and(|reported| reported == cluster_id);
        // A server error can come from a proxy whose registry is restarting.
        if !response.status().is_server_error() {
            let _ = url.is_served_by_cluster.set(is_served);
        }
        Ok(is_served)
    }

    fn client(&self, uri: Uri) -> HttpClient {
        // The caller's shorter timeout covers the connection and the response together.
        HttpClient::new(&self.io, uri, self.endpoints.tls.clone(), 2 * self.options.timeout)
    }
}

impl HttpOptions {
    /// Reads the options of a command-line tool from the properties of Confluent's client.
    pub fn from_properties(properties: &Properties) -> Result<Self, String> {
        let number = |key: &str, default: u32| {
            let parsed = setting(properties, key).map_or(Ok(default), str::parse);
            parsed.map_err(|_| format!("{key} must be a non-negative integer."))
        };
        let timeout_ms = match number("http.read.timeout.ms", 30_000)? {
            // As in Java, 0 turns the timeout off.
            0 => u32::MAX,
            timeout_ms => timeout_ms,
        };
        Ok(Self {
            timeout: Duration::from_millis(timeout_ms.into()),
            retries: number("max.retries", 3)?,
            retry_backoff: Duration::from_millis(number("retries.wait.ms", 1000)?.into()),
            outage_backoff: Duration::ZERO,
            response_bytes_max: 64 << 20,
            key_prefix: "",
        })
    }
}

impl Transport for HttpTransport {
    fn send<'a>(&'a self, method: Method, path: &'a str, body: Bytes) -> BoxFuture<'a, Result<Bytes, RegistryError>> {
        Box::pin(self.send_with_retries(method, path, body))
    }
}
