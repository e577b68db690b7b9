//! The JWT assertion with which a client authenticates to the identity provider instead of a secret (RFC 7523, KIP-1139).
//!
//! The assertion is read from a file or generated for each request. In a generated assertion, claims from the template
//! override configured claims, and the generated timestamps override both.

use std::path::Path;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::{Algorithm, EncodingKey, Header, encode};
use klamm_config::{Key, Password, keys};
use klamm_io::Io;
use klamm_tls::SigningKey;
use serde_json::{Map, Value, json};

use crate::allowlist::allowed_file;
use crate::error::OAuthError;
use crate::settings::{Settings, required};
use crate::verification_keys::read_text;

#[derive(Clone, Debug)]
pub(crate) enum Assertion {
    File(Arc<Path>),
    Generated(Box<Generator>),
}

#[derive(Clone, Debug)]
pub(crate) struct Generator {
    algorithm: Algorithm,
    key: Arc<Path>,
    passphrase: Option<Password>,
    template: Option<Arc<Path>>,
    /// The configured `aud`, `iss` and `sub` claims.
    claims: Map<String, Value>,
    exp_seconds: i64,
    nbf_seconds: i64,
    includes_jti: bool,
}

/// The header fields and claims of an assertion template.
#[derive(Default)]
struct Template {
    header: Object,
    payload: Object,
}

type Object = Map<String, Value>;

impl Assertion {
    pub(crate) fn load(io: &Io, settings: &Settings<'_>) -> Result<Self, OAuthError> {
        let file = |key: Key<Option<String>>| {
            settings
                .text(key)?
                .map(|path| allowed_file(io, key.name(), &path))
                .transpose()
        };
        if let Some(path) = file(keys::SASL_OAUTHBEARER_ASSERTION_FILE)? {
            return Ok(Self::File(path));
        }
        let private_key = keys::SASL_OAUTHBEARER_ASSERTION_PRIVATE_KEY_FILE;
        let mut claims = Map::new();
        for (name, key) in [
            ("aud", keys::SASL_OAUTHBEARER_ASSERTION_CLAIM_AUD),
            ("iss", keys::SASL_OAUTHBEARER_ASSERTION_CLAIM_ISS),
            ("sub", keys::SASL_OAUTHBEARER_ASSERTION_CLAIM_SUB),
        ] {
            if let Some(value) = settings.text(key)? {
                claims.insert(name.to_owned(), json!(value));
            }
        }
        let algorithm = settings.get(keys::SASL_OAUTHBEARER_ASSERTION_ALGORITHM)?;
        let seconds = |key| settings.get(key).map(i64::from);
        Ok(Self::Generated(Box::new(Generator {
            // Config validation allows only ES256 and RS256, ignoring case.
            algorithm: if algorithm.eq_ignore_ascii_case("ES256") {
                Algorithm::ES256
            } else {
                Algorithm::RS256
            },
            key: file(private_key)?.ok_or_else(|| required(private_key.name()))?,
            passphrase: settings.get(keys::SASL_OAUTHBEARER_ASSERTION_PRIVATE_KEY_PASSPHRASE)?,
            template: file(keys::SASL_OAUTHBEARER_ASSERTION_TEMPLATE_FILE)?,
            claims,
            exp_seconds: seconds(keys::SASL_OAUTHBEARER_ASSERTION_CLAIM_EXP_SECONDS)?,
            nbf_seconds: seconds(keys::SASL_OAUTHBEARER_ASSERTION_CLAIM_NBF_SECONDS)?,
            includes_jti: settings.get(keys::SASL_OAUTHBEARER_ASSERTION_CLAIM_JTI_INCLUDE)?,
        })))
    }

    /// Returns an assertion. The configured files are read on every call, because they may have been rotated.
    pub(crate) async fn create(&self, io: &Io) -> Result<String, OAuthError> {
        match self {
            Self::File(path) => read_text(io, path).await,
            Self::Generated(generator) => {
                let template = match &generator.template {
                    Some(path) => parse_template(path, &read_text(io, path).await?)?,
                    None => Template::default(),
                };
                let key = read_text(io, &generator.key).await?;
                generator.sign(io, template, &key)
            }
        }
    }
}

impl Generator {
    fn sign(&self, io: &Io, template: Template, key: &str) -> Result<String, OAuthError> {
        let Template { mut header, payload } = template;
        let failed = |reason: &str| {
            let key = self.key.display();
            OAuthError::new(format!("Cannot sign an OAuth assertion with {key}: {reason}"))
        };
        let key = SigningKey::from_pem(key, self.passphrase.as_ref().map(Password::value));
        let key = match key.map_err(|reason| failed(&reason))? {
            SigningKey::Rsa(der) => EncodingKey::from_rsa_der(&der),
            SigningKey::Other(der) => EncodingKey::from_ec_der(&der),
        };
        header.insert("alg".to_owned(), json!(self.algorithm));
        header.insert("typ".to_owned(), json!("JWT"));
        let header: Header =
            serde_json::from_value(Value::Object(header)).map_err(|_| failed("its template's header is malformed"))?;
        let mut claims = self.claims.clone();
        claims.extend(payload);
        let now = io.clock.wall().0.div_euclid(1000);
        claims.insert("iat".to_owned(), json!(now));
        claims.insert("exp".to_owned(), json!(now.saturating_add(self.exp_seconds)));
        claims.insert("nbf".to_owned(), json!(now.saturating_sub(self.nbf_seconds)));
        if self.includes_jti {
            let mut id = [0; 16];
            io.random.fill(&mut id);
            claims.insert("jti".to_owned(), json!(URL_SAFE_NO_PAD.encode(id)));
        }
        encode(&header, &claims, &key).map_err(|_| failed("the key does not match the algorithm"))
    }
}

/// Parses a template into its header and payload. Either may be missing.
fn parse_template(path: &Path, text: &str) -> Result<Template, OAuthError> {
    let malformed = || {
        OAuthError::new(format!(
            "{}: the content is not an OAuth assertion template",
            path.display()
        ))
    };
    let mut template: Object = serde_json::from_str(text).map_err(|_| malformed())?;
    let mut part = |name: &str| match template.remove(name) {
        None => Ok(Map::new()),
        Some(Value::Object(part)) => Ok(part),
        Some(_) => Err(malformed()),
    };
    Ok(Template {
        header: part("header")?,
        payload: part("payload")?,
    })
}
