//! The client side of an OpenID Connect login: the authorization code flow with PKCE (RFC 7636), state and nonce.
//!
//! A login in progress takes no memory on the node: the browser stores one secret, from which the three values are derived.
//! Each login reads the provider's metadata and keys again, so a key rotation applies immediately, and a provider that is down
//! does not affect the node's startup.

mod diagnosis;
pub mod fuzzing;
mod problem;

use std::collections::BTreeMap;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use hyper::header::HeaderValue;
use hyper::{StatusCode, Uri};
use jsonwebtoken::{AlgorithmFamily, decode_header};
use klamm_config::{BaseUrl, NodeConfig, Password, Properties, is_loopback, keys};
use klamm_http_client::{Form, HttpClient};
use klamm_io::Io;
use klamm_tls::SslSettings;
use serde_json::Value;
use sha2::{Digest, Sha256};

use self::problem::{
    ACCESS_REMEDY, CLAIM_REMEDY, CLIENT_REMEDY, CLOCK_REMEDY, CONNECTION_REMEDY, DISCOVERY_REMEDY, RETRY_REMEDY,
    quote_error,
};
use crate::http::ProviderClient;
use crate::key_set::KeySet;
use crate::retriever::{basic_authorization, url_encoded};
use crate::signed::{Claims, InvalidToken, SignedRules, invalid, verify_signature};

pub use diagnosis::Diagnosis;
pub use problem::LoginProblem;

/// The route to which the provider redirects the browser.
pub const CALLBACK_PATH: &str = "/login/oidc/callback";

/// The console as a client of one OpenID Connect provider.
pub struct RelyingParty {
    io: Io,
    tls: SslSettings,
    has_trust_store: bool,
    issuer: String,
    discovery_url: String,
    client_id: String,
    client_secret: Option<Password>,
    authentication_method: String,
    redirect_uri: String,
    scope: String,
    user_claim: String,
    /// The accepted values of each claim that an ID token must have.
    expected_claims: BTreeMap<String, Vec<String>>,
    clock_skew_seconds: i64,
}

/// The random value that binds one login to one browser.
pub struct LoginSecret([u8; 32]);

impl RelyingParty {
    /// Returns `None` if the console has no single sign-on.
    pub fn for_console(io: &Io, config: &NodeConfig) -> Option<Self> {
        let text = |key| config.get::<Option<String>>(key).filter(|text| !text.is_empty());
        let issuer = text(keys::KLAMM_CONSOLE_OIDC_ISSUER)?;
        let console = BaseUrl::of_console(config)?;
        let mut tls = Properties::new();
        for key in [
            "ssl.truststore.location",
            "ssl.truststore.type",
            "ssl.truststore.password",
        ] {
            if let Some(value) = config.properties().get(&format!("klamm.console.oidc.{key}")) {
                tls.set(key, value);
            }
        }
        let mut scopes = config.get(keys::KLAMM_CONSOLE_OIDC_SCOPES);
        scopes.retain(|scope| scope != "openid");
        scopes.insert(0, "openid".to_owned());
        let mut expected_claims = BTreeMap::<String, Vec<String>>::new();
        for entry in config.get(keys::KLAMM_CONSOLE_OIDC_EXPECTED_CLAIMS) {
            let (name, value) = entry.split_once('=').unwrap_or((&entry, ""));
            let values = expected_claims.entry(name.trim().to_owned()).or_default();
            values.push(value.trim().to_owned());
        }
        Some(Self {
            io: io.clone(),
            has_trust_store: tls.get("ssl.truststore.location").is_some_and(|path| !path.is_empty()),
            tls: SslSettings::new(&tls),
            discovery_url: text(keys::KLAMM_CONSOLE_OIDC_DISCOVERY_URL)
                .unwrap_or_else(|| format!("{}/.well-known/openid-configuration", issuer.trim_end_matches('/'))),
            issuer,
            client_id: config.get(keys::KLAMM_CONSOLE_OIDC_CLIENT_ID)?,
            client_secret: config
                .get(keys::KLAMM_CONSOLE_OIDC_CLIENT_SECRET)
                .filter(|secret| !secret.value().is_empty()),
            authentication_method: config.get(keys::KLAMM_CONSOLE_OIDC_CLIENT_AUTHENTICATION_METHOD),
            redirect_uri: format!("{}{CALLBACK_PATH}", console.text),
            scope: scopes.join(" "),
            user_claim: config.get(keys::KLAMM_CONSOLE_OIDC_USER_CLAIM),
            expected_claims,
            clock_skew_seconds: config.get(keys::KLAMM_CONSOLE_OIDC_CLOCK_SKEW_SECONDS).into(),
        })
    }

    /// Returns the URL of the provider's login page.
    pub async fn authorization_url(&self, secret: &LoginSecret) -> Result<String, LoginProblem> {
        self.build_authorization_url(&self.discover().await?, secret)
    }

    /// Redeems an authorization code and returns the user's name. The caller must have checked [`LoginSecret::state`].
    pub async fn redeem_code(&self, code: &str, secret: &LoginSecret) -> Result<String, LoginProblem> {
        let provider = self.discover().await?;
        let tokens = self.request_tokens(&provider, code, secret).await??;
        let keys = self.fetch_keys(&provider).await?;
        let token = tokens["id_token"]
            .as_str()
            .ok_or_else(|| LoginProblem::new("the provider returned no ID token", RETRY_REMEDY))?;
        let mut claims = self.validate_id_token(token, &keys, secret)?;
        // In this flow, a provider may return the profile and the email address only from its UserInfo endpoint.
        if user_name(&claims, &self.user_claim).is_err() && provider["userinfo_endpoint"].is_string() {
            let profile = self.fetch_user_info(&provider, &tokens).await?;
            if profile.get("sub") != claims.get("sub") {
                let reason = "the UserInfo response describes another user than the ID token";
                return Err(LoginProblem::new(reason, RETRY_REMEDY));
            }
            claims = profile;
        }
        user_name(&claims, &self.user_claim)
            .map_err(|reason| LoginProblem::new(format!("the account has no usable name: {reason}"), CLAIM_REMEDY))
    }

    fn build_authorization_url(&self, provider: &Value, secret: &LoginSecret) -> Result<String, LoginProblem> {
        let endpoint = self.endpoint(provider, "authorization_endpoint")?;
        let query = encode_form(&[
            ("response_type", "code"),
            ("client_id", &self.client_id),
            ("redirect_uri", &self.redirect_uri),
            ("scope", &self.scope),
            ("state", &secret.state()),
            ("nonce", &secret.nonce()),
            ("code_challenge", &digest(secret.verifier().as_bytes())),
            ("code_challenge_method", "S256"),
        ]);
        let separator = if endpoint.query().is_some() { '&' } else { '?' };
        Ok(format!("{endpoint}{separator}{query}"))
    }

    /// Applies OpenID Connect Core 1.0, section 3.1.3.7, and checks the expected claims.
    fn validate_id_token(&self, token: &str, keys: &KeySet, secret: &LoginSecret) -> Result<Claims, LoginProblem> {
        let rejected = |remedy| {
            move |reason: InvalidToken| LoginProblem::new(format!("the ID token is invalid: {reason}"), remedy)
        };
        let claims = verify_public_key_signature(token, keys).map_err(rejected(RETRY_REMEDY))?;
        let issuer = expected_issuer(&self.issuer, &claims);
        let rules = SignedRules::for_id_tokens(issuer, &self.client_id, self.clock_skew_seconds);
        let now = self.io.clock.wall().0.div_euclid(1000);
        rules.check_times(&claims, now).map_err(rejected(CLOCK_REMEDY))?;
        rules
            .check_issuer_and_audience(&claims)
            .and_then(|()| check_binding(&claims, &self.client_id, &secret.nonce()))
            .map_err(rejected(RETRY_REMEDY))?;
        for (name, accepted) in &self.expected_claims {
            if !claims.get(name).is_some_and(|claim| has_any_value(claim, accepted)) {
                let reason = format!("the account's claim '{name}' does not match klamm.console.oidc.expected.claims");
                return Err(LoginProblem {
                    is_denial: true,
                    ..LoginProblem::new(reason, ACCESS_REMEDY)
                });
            }
        }
        Ok(claims)
    }

    async fn discover(&self) -> Result<Value, LoginProblem> {
        let failed = |reason: String| LoginProblem::new(reason, DISCOVERY_REMEDY);
        let uri = self.discovery_url.parse();
        let client =
            self.client(uri.map_err(|_| failed("the URL of the provider's metadata is malformed".to_owned()))?);
        let body = client.fetch(None).await.map_err(|error| failed(error.into_message()))?;
        let provider: Value = serde_json::from_slice(&body)
            .map_err(|_| failed(format!("{}: the response is not JSON", client.http.endpoint())))?;
        if provider["issuer"] != self.issuer {
            return Err(LoginProblem::new(
                format!("the provider's issuer is {:.200}", provider["issuer"].to_string()),
                "klamm.console.oidc.issuer must match it exactly. For Entra ID, it must contain the tenant ID.",
            ));
        }
        Ok(provider)
    }

    async fn fetch_keys(&self, provider: &Value) -> Result<KeySet, LoginProblem> {
        let body = self.client(self.endpoint(provider, "jwks_uri")?).fetch(None).await;
        KeySet::parse(&body.map_err(LoginProblem::of_request)?).map_err(|reason| {
            LoginProblem::new(
                format!("cannot read the provider's keys: {reason}"),
                "Select a signing key for RS256 or ES256 at the provider.",
            )
        })
    }

    /// Returns a URL from the provider's metadata. Only a provider on the loopback interface may omit TLS.
    fn endpoint(&self, provider: &Value, name: &str) -> Result<Uri, LoginProblem> {
        let is_safe = |uri: &Uri| match (uri.scheme_str(), uri.host()) {
            (Some("https"), Some(_)) => true,
            (Some("http"), Some(host)) => {
                self.issuer.starts_with("http:") && is_loopback(host.trim_matches(['[', ']']))
            }
            _ => false,
        };
        let uri = provider[name].as_str().and_then(|url| url.parse().ok()).filter(is_safe);
        uri.ok_or_else(|| {
            LoginProblem::new(
                format!("the provider's {name} is missing or is not an https URL"),
                "Correct the provider's public URL, which its metadata reports.",
            )
        })
    }

    /// Sends the token request. The inner error is the provider's rejection, and the outer one means that there is no response.
    async fn request_tokens(
        &self,
        provider: &Value,
        code: &str,
        secret: &LoginSecret,
    ) -> Result<Result<Value, LoginProblem>, LoginProblem> {
        let http = self.client(self.endpoint(provider, "token_endpoint")?).http;
        let failed = |reason: String, remedy| LoginProblem::new(format!("{}: {reason}", http.endpoint()), remedy);
        let response = http.send(Some(&self.token_request(provider, code, secret)?)).await;
        let response = response.map_err(|reason| failed(reason, CONNECTION_REMEDY))?;
        let body: Value = serde_json::from_slice(response.body()).unwrap_or_default();
        let status = response.status();
        if status.is_success() && body["error"].is_null() {
            return Ok(Ok(body));
        }
        // Keycloak reports a wrong secret as `unauthorized_client`.
        let is_client_rejected = body["error"] == "invalid_client" || body["error"] == "unauthorized_client";
        let remedy = if is_client_rejected {
            CLIENT_REMEDY
        } else {
            RETRY_REMEDY
        };
        Ok(Err(failed(describe_rejection(status, &body), remedy)))
    }

    fn token_request(&self, provider: &Value, code: &str, secret: &LoginSecret) -> Result<Form, LoginProblem> {
        let verifier = secret.verifier();
        let mut fields = vec![
            ("grant_type", "authorization_code"),
            ("code", code),
            ("redirect_uri", &self.redirect_uri),
            ("code_verifier", &verifier),
        ];
        let methods = provider["token_endpoint_auth_methods_supported"].as_array();
        let uses_basic = match self.authentication_method.as_str() {
            "auto" => methods.is_none_or(|methods| methods.iter().any(|method| method == "client_secret_basic")),
            method => method == "client_secret_basic",
        };
        let authorization = match self.client_secret.as_ref().map(Password::value) {
            Some(password) if uses_basic => Some(
                basic_authorization(&url_encoded(&self.client_id), &url_encoded(password))
                    .map_err(|error| LoginProblem::new(error.into_message(), CLIENT_REMEDY))?,
            ),
            password => {
                fields.push(("client_id", &self.client_id));
                fields.extend(password.map(|password| ("client_secret", password)));
                None
            }
        };
        let body = encode_form(&fields).into();
        Ok(Form { authorization, body })
    }

    async fn fetch_user_info(&self, provider: &Value, tokens: &Value) -> Result<Claims, LoginProblem> {
        let http = self.client(self.endpoint(provider, "userinfo_endpoint")?).http;
        let failed = |reason: &str| LoginProblem::new(format!("{}: {reason}", http.endpoint()), RETRY_REMEDY);
        let bearer = tokens["access_token"]
            .as_str()
            .and_then(|token| HeaderValue::from_str(&format!("Bearer {token}")).ok());
        let mut bearer = bearer.ok_or_else(|| failed("the provider returned no valid access token"))?;
        bearer.set_sensitive(true);
        let response = http.get(Some(&bearer)).await.map_err(|reason| failed(&reason))?;
        if !response.status().is_success() {
            let body = serde_json::from_slice(response.body()).unwrap_or_default();
            return Err(failed(&describe_rejection(response.status(), &body)));
        }
        serde_json::from_slice(response.body()).map_err(|_| failed("the response is not a JSON object"))
    }

    fn client(&self, uri: Uri) -> ProviderClient {
        ProviderClient::without_retries(HttpClient::new(&self.io, uri, self.tls.clone(), TIMEOUT))
    }
}

impl LoginSecret {
    pub fn generate(io: &Io) -> Self {
        let mut bytes = [0; 32];
        io.random.fill(&mut bytes);
        Self(bytes)
    }

    /// Parses the result of [`Self::encode`].
    pub fn decode(text: &str) -> Option<Self> {
        URL_SAFE_NO_PAD.decode(text).ok()?.try_into().ok().map(Self)
    }

    pub fn encode(&self) -> String {
        URL_SAFE_NO_PAD.encode(self.0)
    }

    /// Returns the `state` parameter that the provider's redirect must have.
    pub fn state(&self) -> String {
        self.derive("state")
    }

    fn nonce(&self) -> String {
        self.derive("nonce")
    }

    fn verifier(&self) -> String {
        self.derive("verifier")
    }

    fn derive(&self, purpose: &str) -> String {
        digest(&[purpose.as_bytes(), &self.0].concat())
    }
}

/// Rejects HMAC signatures, because every reader of the provider's key set could create one.
fn verify_public_key_signature(token: &str, keys: &KeySet) -> Result<Claims, InvalidToken> {
    if decode_header(token).is_ok_and(|header| header.alg.family() == AlgorithmFamily::Hmac) {
        return Err(InvalidToken::Malformed(
            "it is signed with a shared secret; select RS256 or ES256 at the provider",
        ));
    }
    verify_signature(token, keys)
}

/// Returns the issuer that a token must name. Google documents that it may omit the scheme.
fn expected_issuer<'a>(configured: &'a str, claims: &Claims) -> &'a str {
    const GOOGLE: &str = "accounts.google.com";
    let is_google = configured.strip_prefix("https://") == Some(GOOGLE);
    if is_google && claims.get("iss").is_some_and(|issuer| issuer == GOOGLE) {
        GOOGLE
    } else {
        configured
    }
}

/// Checks that an ID token belongs to this client, this login and an account.
fn check_binding(claims: &Claims, client_id: &str, nonce: &str) -> Result<(), InvalidToken> {
    let text = |name: &str| claims.get(name).and_then(Value::as_str);
    let has_other_audiences = claims
        .get("aud")
        .and_then(Value::as_array)
        .is_some_and(|audiences| audiences.len() > 1);
    if (has_other_audiences || claims.contains_key("azp")) && text("azp") != Some(client_id) {
        Err(invalid("azp", "is not the console's client ID"))
    } else if text("nonce") != Some(nonce) {
        Err(invalid("nonce", "does not belong to this login"))
    } else if text("sub").is_none_or(str::is_empty) {
        Err(invalid("sub", "is missing"))
    } else {
        Ok(())
    }
}

/// Returns the claim unchanged, because trimming or truncating it could produce the name of another user.
fn user_name(claims: &Claims, claim: &str) -> Result<String, InvalidToken> {
    let name = claims.get(claim).and_then(Value::as_str).unwrap_or_default();
    // Some providers send the flag as a string.
    let is_verified = claims
        .get("email_verified")
        .is_some_and(|flag| flag == true || flag == "true");
    if name.is_empty() {
        Err(invalid(claim, "must be a non-empty string"))
    } else if name.len() > NAME_BYTES_MAX || name.trim() != name || name.contains(char::is_control) {
        Err(invalid(
            claim,
            "is too long, or has control characters or surrounding whitespace",
        ))
    } else if matches!(name, "*" | "ANONYMOUS") {
        Err(invalid(claim, "is a reserved name"))
    } else if claim == "email" && !is_verified {
        Err(invalid("email_verified", "is not true"))
    } else {
        Ok(name.to_owned())
    }
}

/// Returns whether a claim is one of the accepted values, or is an array that contains one.
fn has_any_value(claim: &Value, accepted: &[String]) -> bool {
    let values = claim.as_array().map_or(std::slice::from_ref(claim), Vec::as_slice);
    values.iter().any(|value| match value {
        Value::String(text) => accepted.contains(text),
        Value::Bool(_) | Value::Number(_) => accepted.contains(&value.to_string()),
        _ => false,
    })
}

/// Describes an error response (RFC 6749, section 5.2).
fn describe_rejection(status: StatusCode, body: &Value) -> String {
    let description = body["error_description"].as_str().unwrap_or_default();
    match body["error"].as_str() {
        Some(error) => format!("the response status is {status} ({})", quote_error(error, description)),
        None => format!("the response status is {status}"),
    }
}

fn digest(bytes: &[u8]) -> String {
    URL_SAFE_NO_PAD.encode(Sha256::digest(bytes))
}

fn encode_form(fields: &[(&str, &str)]) -> String {
    form_urlencoded::Serializer::new(String::new())
        .extend_pairs(fields)
        .finish()
}

const TIMEOUT: Duration = Duration::from_secs(5);
/// OpenID Connect's limit for `sub`.
const NAME_BYTES_MAX: usize = 255;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_google_may_omit_the_scheme_of_its_issuer() {
        for (configured, named, expected) in [
            (
                "https://accounts.google.com",
                "accounts.google.com",
                "accounts.google.com",
            ),
            ("https://accounts.google.com", "other", "https://accounts.google.com"),
            ("https://other", "other", "https://other"),
            ("https://other", "accounts.google.com", "https://other"),
        ] {
            let claims = Claims::from_iter([("iss".to_owned(), named.into())]);
            assert_eq!(expected_issuer(configured, &claims), expected);
        }
    }
}
