//! Finds the schema registry: the one at a specified URL, or else the one that the brokers serve.
//!
//! The brokers' registry has the cluster's users, so it receives the Kafka client's credentials over TLS or loopback. Any
//! other registry or route receives them only with `basic.auth.credentials.source=SASL_INHERIT`. In both cases, the
//! transport withholds them from an HTTP URL that no broker of this cluster serves.

use std::collections::BTreeSet;

use klamm_client::{Admin, ClientSecurity, Endpoint};
use klamm_config::{Properties, is_loopback, keys};
use klamm_io::Io;
use klamm_registry_client::{Endpoints, HttpOptions, HttpTransport, Method, RegistryClient, URL_KEY};
use klamm_types::ErrorCode;

use crate::failure::{Failure, bail};
use crate::{broker_configs, client_properties};

pub(crate) struct RegistryLocator {
    io: Io,
    /// The credentials and TLS settings. A URL among them is ignored, because applications share such files with the tools.
    properties: Properties,
    url: Option<String>,
    /// The credentials of the Kafka client.
    security: ClientSecurity,
    remedy: &'static str,
}

pub(crate) enum Discovery<'a> {
    /// A specified URL, and the cluster whose credentials it can inherit.
    Url(&'a str, Option<&'a Admin>),
    Brokers(BrokerRegistries<'a>),
}

/// The registry settings of the running brokers.
pub(crate) struct BrokerRegistries<'a> {
    admin: &'a Admin,
    urls: Vec<String>,
    topics: BTreeSet<String>,
}

impl RegistryLocator {
    pub(crate) fn new(io: &Io, properties: Properties, url: Option<&str>, admin: Option<&Admin>) -> Self {
        Self {
            io: io.clone(),
            properties,
            url: url.map(str::to_owned),
            security: admin
                .map(|admin| admin.client.config().connection.security.clone())
                .unwrap_or_default(),
            remedy: "Specify --schema-registry-url, and any credentials in --command-config",
        }
    }

    /// Replaces the advice for a registry that cannot be found.
    pub(crate) fn with_remedy(self, remedy: &'static str) -> Self {
        Self { remedy, ..self }
    }

    pub(crate) async fn discover<'a>(&'a self, admin: Option<&'a Admin>) -> Result<Discovery<'a>, Failure> {
        let Some(admin) = admin.filter(|_| self.url.is_none()) else {
            return Ok(Discovery::Url(self.url.as_deref().unwrap_or_default(), admin));
        };
        let mut urls = Vec::new();
        let mut topics = BTreeSet::new();
        let listeners_key = keys::KLAMM_SCHEMA_REGISTRY_LISTENERS.name();
        let topic_key = keys::KLAMM_SCHEMA_REGISTRY_TOPIC.name();
        let brokers = Box::pin(broker_configs::read(&admin.client, &[listeners_key, topic_key])).await?;
        for broker in brokers {
            let value = |key: &str| broker.values.get(key).map(String::as_str);
            let listeners = value(listeners_key).unwrap_or_default().split(',');
            urls.extend(listeners.filter_map(|listener| advertised_url(listener, &broker.host)));
            topics.insert(value(topic_key).unwrap_or(klamm_registry::TOPIC).to_owned());
        }
        // Credentials must not fall back to an unencrypted listener.
        if urls.iter().any(|url| url.starts_with("https")) {
            urls.retain(|url| url.starts_with("https"));
        }
        // A listener on port 0 is unusable, and must not use up the attempts.
        urls.sort_by_key(|url| url.ends_with(":0"));
        Ok(Discovery::Brokers(BrokerRegistries { admin, urls, topics }))
    }

    pub(crate) async fn connect(&self, discovery: Discovery<'_>) -> Result<RegistryClient, Failure> {
        let brokers = match discovery {
            Discovery::Url(url, Some(admin)) if self.always_inherits() => {
                let cluster_id = admin.client.metadata(Some(&[])).await?.cluster_id.unwrap_or_default();
                return self.client(url, &cluster_id, true);
            }
            Discovery::Url(url, _) => return self.client(url, "", self.always_inherits()),
            Discovery::Brokers(brokers) => brokers,
        };
        let cluster_id = brokers.admin.describe_cluster(false).await?.cluster_id;
        let mut reason = "no responding broker sets klamm.schema.registry.listeners".to_owned();
        for url in brokers.urls.iter().take(ATTEMPTS_MAX) {
            match self.try_listener(url, &cluster_id).await {
                Ok(client) => return Ok(client),
                Err(failure) => reason = failure.to_string(),
            }
        }
        bail!("cannot use the cluster's schema registry ({reason}). {}", self.remedy);
    }

    async fn try_listener(&self, url: &str, cluster_id: &str) -> Result<RegistryClient, Failure> {
        if url.ends_with(":0") {
            bail!("its port was chosen at startup; a development node prints its URL then");
        }
        let is_secured = self.security.sasl.is_some() || self.security.tls.is_some();
        let inherits = is_secured && (self.always_inherits() || is_protected(url));
        let outcome = match self.verify(url, cluster_id, inherits).await {
            // The registry can have another CA than the brokers, or allow anonymous access but not this user.
            Err(failure) if inherits => self.verify(url, cluster_id, false).await.or(Err(failure)),
            Err(failure) if self.security.sasl.is_some() && self.security.kerberos.is_none() => {
                bail!(
                    "{failure}; to send the SASL credentials without TLS, set {CREDENTIALS_SOURCE_KEY}={INHERITED_CREDENTIALS}"
                )
            }
            outcome => outcome,
        };
        match outcome {
            Err(failure) if self.security.kerberos.is_some() => bail!(
                "{failure}; the registry accepts no Kerberos tickets, so set basic.auth.user.info=USER:PASSWORD for a PLAIN or \
                 SCRAM user, or bearer.auth.token"
            ),
            outcome => outcome,
        }
    }

    /// Checks the cluster ID, because behind a port mapping the configured port can belong to another cluster's registry.
    async fn verify(&self, url: &str, cluster_id: &str, inherits: bool) -> Result<RegistryClient, Failure> {
        let client = self.client(url, cluster_id, inherits)?;
        match client.request(Method::GET, "/v1/metadata/id", None).await {
            Ok(body) if body["scope"]["clusters"]["kafka-cluster"] == *cluster_id => Ok(client),
            Ok(_) => bail!("{url} belongs to another cluster"),
            Err(error) => bail!("{url}: {error}"),
        }
    }

    fn always_inherits(&self) -> bool {
        self.properties.get(CREDENTIALS_SOURCE_KEY).map(str::trim) == Some(INHERITED_CREDENTIALS)
    }

    /// Creates a client. If it `inherits`, the Kafka client supplies the TLS settings and credentials that the registry's keys omit.
    fn client(&self, url: &str, cluster_id: &str, inherits: bool) -> Result<RegistryClient, Failure> {
        let given = client_properties::resolve(&self.io, &self.properties)?;
        let mut properties = given.clone();
        properties.set(URL_KEY, url);
        if self.always_inherits() {
            properties.remove(CREDENTIALS_SOURCE_KEY);
        }
        if inherits
            && !given
                .iter()
                .any(|property| property.key.starts_with("schema.registry.ssl."))
        {
            for property in given.iter().filter(|property| property.key.starts_with("ssl.")) {
                properties.set(format!("schema.registry.{}", property.key), property.value.as_str());
            }
        }
        let options = HttpOptions::from_properties(&properties).map_err(Failure::Message)?;
        let mut endpoints = Endpoints::from_properties(&self.io, &properties).map_err(Failure::Message)?;
        if inherits && !endpoints.has_credentials() {
            if let Some((user, password)) = self.security.sasl.as_ref().and_then(|sasl| sasl.user_and_password()) {
                endpoints.inherit_password(cluster_id, user, password);
            } else if let Some(tokens) = &self.security.tokens {
                endpoints.inherit_tokens(cluster_id, tokens.clone());
            }
        }
        Ok(RegistryClient::new(
            &self.io,
            HttpTransport::new(&self.io, endpoints, options),
        ))
    }
}

impl BrokerRegistries<'_> {
    pub(crate) fn serve_registry(&self) -> bool {
        !self.urls.is_empty()
    }

    /// Returns `false` if the registry's topic does not exist.
    pub(crate) async fn may_have_schemas(&self) -> Result<bool, Failure> {
        let names = Vec::from_iter(self.topics.iter().cloned());
        let metadata = self.admin.client.metadata(Some(&names)).await?;
        Ok(metadata
            .topics
            .iter()
            .any(|topic| topic.error_code != ErrorCode::UNKNOWN_TOPIC_OR_PARTITION.0))
    }
}

/// Combines the scheme and port of a listener, such as `https://0.0.0.0:8081`, with the broker's advertised host.
fn advertised_url(listener: &str, host: &str) -> Option<String> {
    let listener = listener.trim().trim_end_matches('/').to_ascii_lowercase();
    let scheme = if listener.starts_with("https://") {
        "https"
    } else {
        "http"
    };
    let endpoint = Endpoint {
        host: host.to_owned(),
        port: listener.rsplit(':').next()?.parse().ok()?,
    };
    Some(format!("{scheme}://{endpoint}"))
}

/// Returns whether other hosts cannot read the requests to a URL from [`advertised_url`].
fn is_protected(url: &str) -> bool {
    url.starts_with("https://") || Endpoint::parse(url).is_ok_and(|endpoint| is_loopback(&endpoint.host))
}

pub(crate) const CREDENTIALS_SOURCE_KEY: &str = "basic.auth.credentials.source";
pub(crate) const INHERITED_CREDENTIALS: &str = "SASL_INHERIT";
/// The number of listeners to try. Each attempt can take a full timeout if a firewall covers the port.
const ATTEMPTS_MAX: usize = 3;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_tls_and_loopback_protect_inherited_credentials() {
        for (listener, host, expected) in [
            ("https://:1", "kafka", true),
            (":1", "::1", true),
            (":1", "kafka", false),
        ] {
            assert_eq!(
                is_protected(&advertised_url(listener, host).unwrap()),
                expected,
                "{listener} {host}"
            );
        }
    }
}
