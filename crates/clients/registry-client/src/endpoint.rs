//! Reads a registry's URLs, credentials and TLS settings from the properties of Confluent's client.
//!
//! Every property may have the prefix `schema.registry.`. The `ssl.*` properties need it, because they would otherwise
//! configure the connections to the brokers. An error message never quotes a URL or credentials.

use std::collections::BTreeMap;
use std::sync::OnceLock;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hyper::header::{AUTHORIZATION, HeaderValue};
use hyper::{HeaderMap, Uri};
use klamm_config::{Password, Properties, keys};
use klamm_io::Io;
use klamm_oauth::TokenSource;
use klamm_tls::SslSettings;
use percent_encoding::percent_decode_str;

/// The URLs of one registry, and the settings to connect to them.
#[derive(Clone)]
pub struct Endpoints {
    pub(crate) urls: Vec<RegistryUrl>,
    pub(crate) tls: SslSettings,
    credentials: Option<Credentials>,
    /// The ID of the Kafka cluster whose client has supplied the credentials, or `None` if they are the registry's own.
    pub(crate) credentials_cluster_id: Option<String>,
    /// The headers that select a cluster and an identity pool in Confluent Cloud.
    cloud_headers: Vec<(&'static str, String)>,
}

#[derive(Clone)]
pub(crate) struct RegistryUrl {
    /// The URL without credentials or a trailing slash.
    pub(crate) base: String,
    /// Whether a Klamm broker of the credentials' cluster serves this URL, once a response has shown it.
    pub(crate) is_served_by_cluster: OnceLock<bool>,
    credentials: Option<Credentials>,
}

#[derive(Clone)]
enum Credentials {
    /// The value of the `Authorization` header.
    Static(String),
    OAuth(TokenSource),
}

impl Endpoints {
    /// Parses the properties. With OAuth credentials, this starts the task that fetches the tokens.
    pub fn from_properties(io: &Io, properties: &Properties) -> Result<Self, String> {
        let urls = properties.get(URL_KEY).unwrap_or_default().split(',').map(str::trim);
        let urls: Option<Vec<_>> = urls.filter(|url| !url.is_empty()).map(RegistryUrl::parse).collect();
        let urls = urls.filter(|urls| !urls.is_empty());
        let urls = urls.ok_or_else(|| format!("Set {URL_KEY} to one or more URLs such as http://registry:8081."))?;
        let mut prefixed = Properties::new();
        for property in properties.iter() {
            if let Some(key) = property.key.strip_prefix(PREFIX) {
                prefixed.set(key, property.value.as_str());
            }
        }
        let cloud_header = |(name, key)| Some((name, setting(properties, key)?.to_owned()));
        Ok(Self {
            urls,
            tls: SslSettings::new(&prefixed),
            credentials: Credentials::from_properties(io, properties, &prefixed)?,
            credentials_cluster_id: None,
            cloud_headers: CLOUD_HEADERS.into_iter().filter_map(cloud_header).collect(),
        })
    }

    pub fn has_credentials(&self) -> bool {
        self.credentials.is_some() || self.urls.iter().any(|url| url.credentials.is_some())
    }

    /// Uses the password of a Kafka client. Without TLS, only the registry of the cluster `cluster_id` receives it.
    pub fn inherit_password(&mut self, cluster_id: &str, user: &str, password: &Password) {
        self.credentials = Some(Credentials::basic(format!("{user}:{}", password.value()).as_bytes()));
        self.credentials_cluster_id = Some(cluster_id.to_owned());
    }

    /// Like [`Self::inherit_password`], for OAuth tokens.
    pub fn inherit_tokens(&mut self, cluster_id: &str, tokens: TokenSource) {
        self.credentials = Some(Credentials::OAuth(tokens));
        self.credentials_cluster_id = Some(cluster_id.to_owned());
    }

    /// Returns the headers that authenticate a request to `url`.
    pub(crate) async fn headers(&self, url: &RegistryUrl) -> Result<HeaderMap, String> {
        let authorization = match self.credentials.as_ref().or(url.credentials.as_ref()) {
            None => return Ok(HeaderMap::new()),
            Some(Credentials::Static(header)) => header.clone(),
            Some(Credentials::OAuth(tokens)) => {
                let token = tokens
                    .token()
                    .await
                    .map_err(|error| format!("cannot obtain a token: {error}"))?;
                format!("Bearer {}", token.value.value())
            }
        };
        let to_value =
            |text: &str| HeaderValue::from_str(text).map_err(|_| "a bearer.auth setting contains invalid characters");
        let mut headers = HeaderMap::new();
        headers.insert(AUTHORIZATION, to_value(&authorization)?);
        for (name, value) in &self.cloud_headers {
            headers.insert(*name, to_value(value)?);
        }
        Ok(headers)
    }
}

impl RegistryUrl {
    fn parse(url: &str) -> Option<Self> {
        let (scheme, rest) = url
            .split_once("://")
            .filter(|(scheme, _)| matches!(*scheme, "http" | "https"))?;
        // Split at the last `@`, so that a password with an unescaped `/` does not become part of the printed URL.
        let (user_info, address) = rest.rsplit_once('@').unwrap_or(("", rest));
        let base = format!("{scheme}://{}", address.trim_end_matches('/'));
        let uri: Uri = base.parse().ok()?;
        let host = uri.host().filter(|host| !host.is_empty())?;
        let has_valid_port = uri.port_u16().is_some() || uri.authority()?.as_str() == host;
        let user_info: Vec<u8> = percent_decode_str(user_info).collect();
        let credentials = (!user_info.is_empty()).then(|| Credentials::basic(&user_info));
        (has_valid_port && !base.contains(['?', '#'])).then_some(Self {
            base,
            is_served_by_cluster: OnceLock::new(),
            credentials,
        })
    }
}

impl Credentials {
    /// Unlike in Confluent's client, credentials apply without a `credentials.source`.
    fn from_properties(io: &Io, properties: &Properties, prefixed: &Properties) -> Result<Option<Self>, String> {
        let get = |key: &str| setting(properties, key);
        let require =
            |key: &str| get(key).ok_or_else(|| format!("The credentials for the schema registry lack {key}."));
        let user_info = match get(BASIC_SOURCE_KEY) {
            None => get(USER_INFO_KEY),
            Some("USER_INFO") => Some(require(USER_INFO_KEY)?),
            Some("URL") => None,
            Some(_) => return Err(format!("{BASIC_SOURCE_KEY} must be USER_INFO or URL.")),
        };
        let implied_source = get(TOKEN_KEY)
            .map(|_| "STATIC_TOKEN")
            .or(get(ISSUER_KEY).map(|_| "OAUTHBEARER"));
        let credentials = match (user_info, get(BEARER_SOURCE_KEY).or(implied_source)) {
            (None, None) => return Ok(None),
            (Some(_), Some(_)) => return Err(format!("Set either {USER_INFO_KEY} or the bearer.auth properties.")),
            (Some(user_info), None) if user_info.contains(':') => Self::basic(user_info.as_bytes()),
            (Some(_), None) => return Err(format!("{USER_INFO_KEY} must have the form user:password.")),
            (None, Some("STATIC_TOKEN")) => Self::Static(format!("Bearer {}", require(TOKEN_KEY)?)),
            (None, Some("OAUTHBEARER")) => {
                let mut login = Properties::new();
                login.set(keys::SASL_OAUTHBEARER_TOKEN_ENDPOINT_URL.name(), require(ISSUER_KEY)?);
                let mut options = vec![
                    ("clientId", require("bearer.auth.client.id")?),
                    ("clientSecret", require("bearer.auth.client.secret")?),
                ];
                options.extend(get("bearer.auth.scope").map(|scope| ("scope", scope)));
                let tls = prefixed.iter().filter(|property| property.key.starts_with("ssl."));
                options.extend(tls.map(|property| (property.key.as_str(), property.value.as_str())));
                let options: BTreeMap<_, _> = options
                    .into_iter()
                    .map(|(name, value)| (name.to_owned(), Password::new(value)))
                    .collect();
                Self::OAuth(TokenSource::for_client(io, &login, &options).map_err(|error| error.to_string())?)
            }
            (None, Some(_)) => return Err(format!("{BEARER_SOURCE_KEY} must be STATIC_TOKEN or OAUTHBEARER.")),
        };
        Ok(Some(credentials))
    }

    fn basic(user_info: &[u8]) -> Self {
        Self::Static(format!("Basic {}", STANDARD.encode(user_info)))
    }
}

/// Returns the nonempty value of a property, with or without the prefix.
pub(crate) fn setting<'a>(properties: &'a Properties, key: &str) -> Option<&'a str> {
    let value = properties.get(&format!("{PREFIX}{key}")).or(properties.get(key));
    value.map(str::trim).filter(|value| !value.is_empty())
}

/// The property with the comma-separated URLs of the registry.
pub const URL_KEY: &str = "schema.registry.url";
pub(crate) const USER_INFO_KEY: &str = "basic.auth.user.info";
pub(crate) const TOKEN_KEY: &str = "bearer.auth.token";
const PREFIX: &str = "schema.registry.";
const BASIC_SOURCE_KEY: &str = "basic.auth.credentials.source";
const BEARER_SOURCE_KEY: &str = "bearer.auth.credentials.source";
const ISSUER_KEY: &str = "bearer.auth.issuer.endpoint.url";
const CLOUD_HEADERS: [(&str, &str); 2] = [
    ("target-sr-cluster", "bearer.auth.logical.cluster"),
    ("confluent-identity-pool-id", "bearer.auth.identity.pool.id"),
];

#[cfg(test)]
mod tests {
    use klamm_io::sim;

    use super::*;

    #[test]
    fn properties_select_the_credentials() {
        sim::run(1, |simulation| async move {
            let io = simulation.host("client").io();
            for (lines, expected) in [
                ("http://r:1/contexts/.a/ , http://s", "http://r:1/contexts/.a None"),
                ("https://a:%62@[::1]", r#"https://[::1] Some("Basic YTpi")"#),
                (
                    "http://x:y/z@r\nbasic.auth.user.info=a:b",
                    r#"http://r Some("Basic YTpi")"#,
                ),
                (
                    "http://r\nschema.registry.bearer.auth.token=t ",
                    r#"http://r Some("Bearer t")"#,
                ),
                ("r:8081", "Set schema.registry.url"),
                ("http://r:80811", "Set schema.registry.url"),
                ("http://r\nbasic.auth.user.info=a", "must have the form"),
                ("http://r\nbasic.auth.user.info=a:b\nbearer.auth.token=t", "Set either"),
                (
                    "http://r\nbasic.auth.credentials.source=SASL_INHERIT",
                    "must be USER_INFO or URL",
                ),
                (
                    "http://r\nbearer.auth.issuer.endpoint.url=http://i",
                    "lack bearer.auth.client.id",
                ),
            ] {
                let properties = Properties::parse_text(&format!("{URL_KEY}={lines}")).unwrap();
                let actual = match Endpoints::from_properties(&io, &properties) {
                    Ok(endpoints) => {
                        let headers = endpoints.headers(&endpoints.urls[0]).await.unwrap();
                        format!("{} {:?}", endpoints.urls[0].base, headers.get(AUTHORIZATION))
                    }
                    Err(message) => message,
                };
                assert!(actual.contains(expected), "{lines}: {actual}");
            }
        });
    }
}
