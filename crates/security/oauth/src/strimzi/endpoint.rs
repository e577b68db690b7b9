//! An endpoint of the authorization server, with the TLS settings, timeouts and credentials of the `oauth.*` options.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use hyper::StatusCode;
use hyper::header::HeaderValue;
use klamm_config::Properties;
use klamm_http_client::{Form, HttpClient};
use klamm_io::{Io, time};
use klamm_tls::SslSettings;
use serde_json::Value;

use super::options::Options;
use crate::error::OAuthError;
use crate::http::ProviderClient;
use crate::location::Location;
use crate::verification_keys::read_text;

#[derive(Debug)]
pub(super) struct Endpoint {
    client: ProviderClient,
    credentials: Credentials,
    retries: u32,
    retry_backoff: Duration,
}

/// The credentials with which the node authenticates to the authorization server.
#[derive(Debug)]
enum Credentials {
    Header(Option<HeaderValue>),
    /// A file with a bearer token. It is read for each request, because service account tokens are rotated.
    TokenFile(Arc<Path>),
}

impl Endpoint {
    /// Returns the endpoint whose URL is in the option `name`.
    pub(super) fn new(io: &Io, options: &Options<'_>, name: &str) -> Result<Self, OAuthError> {
        let Location::Http(uri) = Location::parse(name, options.get(name).unwrap_or_default())? else {
            return Err(OAuthError::new(format!(
                "The option {name} must be an http or https URL."
            )));
        };
        let timeout = |name| {
            options
                .number(name, 60, 1)
                .map(|seconds| Duration::from_secs(seconds.into()))
        };
        Ok(Self {
            client: ProviderClient::without_retries(HttpClient {
                connect_timeout: timeout("oauth.connect.timeout.seconds")?,
                ..HttpClient::new(io, uri, tls_settings(options), timeout("oauth.read.timeout.seconds")?)
            }),
            credentials: Credentials::load(options)?,
            retries: options.number("oauth.http.retries", 0, 0)?,
            retry_backoff: Duration::from_millis(options.number("oauth.http.retry.pause.millis", 0, 0)?.into()),
        })
    }

    /// Returns the `Authorization` header with the node's own credentials, or `None` if it has none.
    pub(super) async fn authorization(&self) -> Result<Option<HeaderValue>, OAuthError> {
        match &self.credentials {
            Credentials::Header(header) => Ok(header.clone()),
            Credentials::TokenFile(path) => {
                let token = read_text(&self.client.http.io, path).await?;
                bearer_header(&token).map(Some)
            }
        }
    }

    /// Sends a `GET`, or a `POST` of `form`, and parses the response as JSON.
    pub(super) async fn request(
        &self,
        authorization: Option<HeaderValue>,
        form: Option<Bytes>,
    ) -> Result<Value, OAuthError> {
        let mut retries = self.retries;
        let body = loop {
            match self.request_once(authorization.clone(), form.clone()).await {
                Err(_) if retries > 0 => retries -= 1,
                result => break result?,
            }
            time::sleep(self.retry_backoff).await;
        };
        serde_json::from_slice(&body).map_err(|_| self.error("the response is not JSON"))
    }

    async fn request_once(&self, authorization: Option<HeaderValue>, form: Option<Bytes>) -> Result<Bytes, OAuthError> {
        match (authorization, form) {
            (authorization, Some(body)) => self.client.fetch(Some(&Form { authorization, body })).await,
            (None, None) => self.client.fetch(None).await,
            (Some(authorization), None) => match self.client.http.get(Some(&authorization)).await {
                Ok(response) if response.status() == StatusCode::OK => Ok(response.into_body()),
                Ok(response) => Err(self.error(&format!("the response status is {}", response.status()))),
                Err(reason) => Err(self.error(&reason)),
            },
        }
    }

    pub(super) fn error(&self, reason: &str) -> OAuthError {
        OAuthError::new(format!("{}: {reason}", self.client.http.endpoint()))
    }
}

impl Credentials {
    fn load(options: &Options<'_>) -> Result<Self, OAuthError> {
        if let Some(path) = options.get("oauth.server.bearer.token.location") {
            return Ok(Self::TokenFile(Path::new(path).into()));
        }
        let client = options.get("oauth.client.id").zip(options.get("oauth.client.secret"));
        let basic =
            || client.map(|(id, secret)| header(format!("Basic {}", STANDARD.encode(format!("{id}:{secret}")))));
        let header = options
            .get("oauth.server.bearer.token")
            .map(bearer_header)
            .or_else(basic);
        header.transpose().map(Self::Header)
    }
}

pub(super) fn bearer_header(token: &str) -> Result<HeaderValue, OAuthError> {
    header(format!("Bearer {token}"))
}

fn header(text: String) -> Result<HeaderValue, OAuthError> {
    let mut header =
        HeaderValue::try_from(text).map_err(|_| OAuthError::new("The bearer token has invalid characters."))?;
    header.set_sensitive(true);
    Ok(header)
}

fn tls_settings(options: &Options<'_>) -> SslSettings {
    let mut properties = Properties::new();
    let mut copy = |key: &str| {
        if let Some(value) = options.get(&format!("oauth.{key}")) {
            properties.set(key, value);
        }
    };
    copy("ssl.endpoint.identification.algorithm");
    if options.get("oauth.ssl.truststore.certificates").is_some() {
        copy("ssl.truststore.certificates");
        properties.set("ssl.truststore.type", "PEM");
    } else {
        for key in [
            "ssl.truststore.location",
            "ssl.truststore.password",
            "ssl.truststore.type",
        ] {
            copy(key);
        }
    }
    SslSettings::new(&properties)
}
