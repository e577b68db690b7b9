//! Retrieves a client's tokens from a file or an identity provider, or generates unsecured tokens for development.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hyper::header::HeaderValue;
use klamm_config::{Key, Password, UNSECURED_LOGIN_HANDLER, keys};
use klamm_http_client::{Form, HttpClient};
use klamm_io::Io;
use serde_json::Value;

use crate::allowlist::allowed_location;
use crate::assertion::Assertion;
use crate::error::OAuthError;
use crate::http::ProviderClient;
use crate::location::Location;
use crate::settings::{Settings, required};
use crate::unsecured::{UnsecuredLogin, option};
use crate::validator::tls_settings;
use crate::verification_keys::read_text;

#[derive(Clone, Debug)]
pub(crate) enum Retriever {
    File(Arc<Path>),
    Endpoint { client: Box<ProviderClient>, grant: Grant },
    Unsecured(UnsecuredLogin),
}

/// The authorization grant of a token request (RFC 6749, section 4.4; RFC 7523).
#[derive(Clone, Debug)]
pub(crate) struct Grant {
    scope: Option<String>,
    credential: Credential,
}

#[derive(Clone, Debug)]
enum Credential {
    /// The `Authorization` header with the client ID and secret.
    Secret(HeaderValue),
    /// Client credentials, with an assertion in place of the secret.
    Client { id: Option<String>, assertion: Assertion },
    /// A JWT bearer grant, which exchanges the assertion itself for a token.
    Bearer(Assertion),
}

impl Retriever {
    /// Creates the configured retriever. `options` are the login module options. A configured URL is always used,
    /// regardless of the callback handler class.
    pub(crate) fn load(
        io: &Io,
        settings: &Settings<'_>,
        options: &BTreeMap<String, Password>,
    ) -> Result<Self, OAuthError> {
        let key = keys::SASL_OAUTHBEARER_TOKEN_ENDPOINT_URL;
        let handler = settings.text(keys::SASL_LOGIN_CALLBACK_HANDLER_CLASS)?;
        let handler = handler.filter(|class| class != UNSECURED_LOGIN_HANDLER);
        let url = match (settings.text(key)?, handler) {
            (Some(url), _) => url,
            (None, Some(_)) => return Err(required(key.name())),
            (None, None) => return UnsecuredLogin::new(options).map(Self::Unsecured),
        };
        match allowed_location(io, key.name(), &url)? {
            Location::File(path) => Ok(Self::File(path.into())),
            Location::Http(uri) => {
                let timeout = |key| {
                    let ms: Option<i32> = settings.get(key)?;
                    let ms = ms.and_then(|ms| u64::try_from(ms).ok()).filter(|ms| *ms > 0);
                    Ok::<_, OAuthError>(ms.map_or(TIMEOUT, Duration::from_millis))
                };
                let http = HttpClient {
                    io: io.clone(),
                    uri,
                    tls: tls_settings(&io.environment, options),
                    connect_timeout: timeout(keys::SASL_LOGIN_CONNECT_TIMEOUT_MS)?,
                    read_timeout: timeout(keys::SASL_LOGIN_READ_TIMEOUT_MS)?,
                };
                let client = ProviderClient {
                    http,
                    backoff: settings.duration(keys::SASL_LOGIN_RETRY_BACKOFF_MS)?,
                    backoff_max: settings.duration(keys::SASL_LOGIN_RETRY_BACKOFF_MAX_MS)?,
                };
                let grant = Grant::load(io, settings, options)?;
                let client = Box::new(client);
                Ok(Self::Endpoint { client, grant })
            }
        }
    }

    /// Returns a new token, or the current content of the token file.
    pub(crate) async fn retrieve(&self, io: &Io) -> Result<String, OAuthError> {
        match self {
            Self::File(path) => read_text(io, path).await,
            Self::Unsecured(login) => Ok(login.token(io.clock.wall().0)),
            Self::Endpoint { client, grant } => {
                let response = client.fetch(Some(&grant.form(io).await?)).await?;
                extract_token(&response).ok_or_else(|| {
                    let endpoint = client.http.endpoint();
                    OAuthError::new(format!(
                        "{endpoint}: The token endpoint response did not contain a valid JWT."
                    ))
                })
            }
        }
    }
}

impl Grant {
    fn load(io: &Io, settings: &Settings<'_>, options: &BTreeMap<String, Password>) -> Result<Self, OAuthError> {
        // The scope and the client credentials can also be login module options, as was required before Kafka 4.1.
        let key_or_option = |key: Key<Option<String>>, name| {
            let value = settings.text(key)?;
            Ok::<_, OAuthError>(value.or_else(|| option(options, name).map(str::to_owned)))
        };
        let scope = key_or_option(keys::SASL_OAUTHBEARER_SCOPE, "scope")?;
        let class = settings.get(keys::SASL_OAUTHBEARER_JWT_RETRIEVER_CLASS)?;
        if class.ends_with(".JwtBearerJwtRetriever") {
            let credential = Credential::Bearer(Assertion::load(io, settings)?);
            return Ok(Self { scope, credential });
        }
        let id_key = keys::SASL_OAUTHBEARER_CLIENT_CREDENTIALS_CLIENT_ID;
        let id = key_or_option(id_key, "clientId")?;
        let has_assertion = settings.text(keys::SASL_OAUTHBEARER_ASSERTION_FILE)?.is_some()
            || settings.text(keys::SASL_OAUTHBEARER_ASSERTION_CLAIM_ISS)?.is_some();
        if has_assertion {
            let assertion = Assertion::load(io, settings)?;
            let credential = Credential::Client { id, assertion };
            return Ok(Self { scope, credential });
        }
        let id = id.ok_or_else(|| required(id_key.name()))?;
        let secret_key = keys::SASL_OAUTHBEARER_CLIENT_CREDENTIALS_CLIENT_SECRET;
        let secret = settings.get(secret_key)?.map(|secret| secret.value().trim().to_owned());
        let secret = secret.filter(|secret| !secret.is_empty());
        let secret = secret.or_else(|| option(options, "clientSecret").map(str::to_owned));
        let secret = secret.ok_or_else(|| required(secret_key.name()))?;
        // URL encoding of the client credentials is optional: RFC 6749 requires it, but not every identity provider decodes
        // them.
        let is_url_encoded = settings.is_true("sasl.oauthbearer.header.urlencode");
        let encoded = |text: String| if is_url_encoded { url_encoded(&text) } else { text };
        Ok(Self {
            scope: scope.map(encoded),
            credential: Credential::Secret(basic_authorization(&encoded(id), &encoded(secret))?),
        })
    }

    async fn form(&self, io: &Io) -> Result<Form, OAuthError> {
        let scope = self.scope.as_deref();
        let (authorization, fields, scope) = match &self.credential {
            Credential::Secret(authorization) => (
                Some(authorization.clone()),
                "grant_type=client_credentials".to_owned(),
                scope.map(str::to_owned),
            ),
            Credential::Client { id, assertion } => {
                let mut fields = format!(
                    "client_assertion_type={}&client_assertion={}&grant_type=client_credentials",
                    url_encoded("urn:ietf:params:oauth:client-assertion-type:jwt-bearer"),
                    url_encoded(&assertion.create(io).await?)
                );
                if let Some(id) = id {
                    fields += &format!("&client_id={}", url_encoded(id));
                }
                (None, fields, scope.map(url_encoded))
            }
            Credential::Bearer(assertion) => {
                let fields = format!(
                    "grant_type={}&assertion={}",
                    url_encoded("urn:ietf:params:oauth:grant-type:jwt-bearer"),
                    url_encoded(&assertion.create(io).await?)
                );
                (None, fields, scope.map(url_encoded))
            }
        };
        let scope = scope.map(|scope| format!("&scope={scope}")).unwrap_or_default();
        Ok(Form {
            authorization,
            body: (fields + &scope).into(),
        })
    }
}

pub(crate) fn basic_authorization(id: &str, secret: &str) -> Result<HeaderValue, OAuthError> {
    let text = format!("Basic {}", STANDARD.encode(format!("{id}:{secret}")));
    let mut value = HeaderValue::from_str(&text).map_err(|_| OAuthError::new("the client id or secret is too long"))?;
    value.set_sensitive(true);
    Ok(value)
}

pub(crate) fn url_encoded(text: &str) -> String {
    form_urlencoded::byte_serialize(text.as_bytes()).collect()
}

fn extract_token(response: &[u8]) -> Option<String> {
    let response: Value = serde_json::from_slice(response).ok()?;
    let token = |name| {
        response
            .get(name)?
            .as_str()
            .map(str::trim)
            .filter(|token| !token.is_empty())
    };
    token("access_token").or_else(|| token("id_token")).map(str::to_owned)
}

/// The default timeout for token requests. Kafka's Java client has no default timeout and would wait indefinitely.
const TIMEOUT: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests;
