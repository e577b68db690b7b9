//! Validates client tokens for one listener.

use std::collections::BTreeMap;
use std::sync::Arc;

use klamm_config::strimzi::OAUTH_VALIDATOR_HANDLER;
use klamm_config::{Password, Properties, UNSECURED_VALIDATOR_HANDLER, keys};
use klamm_io::{Clock, Io, LogRateLimiter, ProcessEnvironment};
use klamm_sasl::{BearerRejection, BearerToken};
use klamm_tls::SslSettings;

use crate::error::OAuthError;
use crate::settings::Settings;
use crate::signed::{InvalidToken, SignedRules};
use crate::strimzi::StrimziValidator;
use crate::unsecured::UnsecuredRules;
use crate::verification_keys::VerificationKeys;

/// A listener's token validator. Clones share the verification keys.
#[derive(Clone, Debug)]
pub struct TokenValidator {
    clock: Arc<dyn Clock>,
    rules: Rules,
    log_limiter: Arc<LogRateLimiter>,
}

#[derive(Clone, Debug)]
enum Rules {
    Signed {
        rules: SignedRules,
        keys: Arc<VerificationKeys>,
    },
    Strimzi(Arc<StrimziValidator>),
    Unsecured(UnsecuredRules),
}

impl TokenValidator {
    /// Starts a validator. `options` are the listener's login module options.
    ///
    /// The validator requires signed tokens if any of the following is configured: a JWKS URL, Kafka's validating callback
    /// handler class, an issuer, or an audience. Checking only for the URL would be unsafe, because a misspelled URL key
    /// would let any client authenticate as any user.
    pub async fn start(
        io: &Io,
        properties: &Properties,
        listener: &str,
        options: &BTreeMap<String, Password>,
    ) -> Result<Self, OAuthError> {
        let settings = Settings::for_listener(properties, listener);
        let url = settings.text(keys::SASL_OAUTHBEARER_JWKS_ENDPOINT_URL)?;
        let handler = settings.text(keys::SASL_SERVER_CALLBACK_HANDLER_CLASS)?;
        let is_strimzi = handler.as_deref() == Some(OAUTH_VALIDATOR_HANDLER);
        let needs_url = handler.is_some_and(|class| class != UNSECURED_VALIDATOR_HANDLER)
            || settings.text(keys::SASL_OAUTHBEARER_EXPECTED_ISSUER)?.is_some()
            || !settings.get(keys::SASL_OAUTHBEARER_EXPECTED_AUDIENCE)?.is_empty();
        let rules = match url {
            _ if is_strimzi => Rules::Strimzi(Arc::new(StrimziValidator::start(io, options).await?)),
            Some(_) => Rules::Signed {
                rules: SignedRules::load(&settings)?,
                keys: VerificationKeys::start(io, &settings, tls_settings(&io.environment, options)).await?,
            },
            None if needs_url => {
                let key = keys::SASL_OAUTHBEARER_JWKS_ENDPOINT_URL.name();
                return Err(OAuthError::new(format!(
                    "The OAuth validator for the broker requires \"{key}\" to be configured so that JWT signatures can be \
                     verified, but it was not set. Set \"{key}\" to the OAuth/OIDC provider's JWKS endpoint URL for this \
                     listener."
                )));
            }
            None => {
                tracing::warn!(
                    target: LOGGER,
                    listener,
                    "this listener accepts unsigned tokens, so its clients can authenticate as any user. Use this only for \
                     development, and set {} to the JWKS URL of your identity provider.",
                    keys::SASL_OAUTHBEARER_JWKS_ENDPOINT_URL.name()
                );
                Rules::Unsecured(UnsecuredRules::new(options)?)
            }
        };
        Ok(Self {
            clock: io.clock.clone(),
            rules,
            log_limiter: Arc::default(),
        })
    }

    /// Validates a token and returns its user. A rejection holds the status for the client and the reason for the log.
    pub fn validate(&self, token: &str) -> Result<BearerToken, BearerRejection> {
        let now_ms = self.clock.wall().0;
        match &self.rules {
            Rules::Unsecured(rules) => rules.validate(token, now_ms),
            Rules::Signed { rules, keys } => rules.validate(token, &keys.current(), now_ms).map_err(|invalid| {
                if invalid == InvalidToken::NoKey {
                    keys.request_refresh();
                }
                self.reject(&invalid)
            }),
            Rules::Strimzi(validator) => validator
                .validate(token, now_ms)
                .map_err(|invalid| self.reject(&invalid)),
        }
    }

    /// Validates a token at the introspection endpoint. Returns `None` if the listener has no such endpoint, in which case
    /// [`Self::validate`] decides.
    pub async fn introspect(&self, token: &str) -> Option<Result<BearerToken, BearerRejection>> {
        match &self.rules {
            Rules::Strimzi(validator) if validator.has_introspection() => {
                // The future is boxed, so that it does not enlarge the future of every connection.
                let outcome = Box::pin(validator.introspect(token, self.clock.wall().0)).await;
                Some(outcome.map_err(|invalid| self.reject(&invalid)))
            }
            Rules::Strimzi(_) | Rules::Signed { .. } | Rules::Unsecured(_) => None,
        }
    }

    fn reject(&self, invalid: &InvalidToken) -> BearerRejection {
        let reason = format!("Could not validate the access token: {invalid}");
        // Log the rejection here, because the listener logs the reason and the client's address only if the client
        // completes the exchange.
        if self.log_limiter.is_due(self.clock.monotonic()) {
            tracing::info!(target: LOGGER, "{reason}");
        }
        BearerRejection {
            status: "invalid_token",
            scope: None,
            reason,
        }
    }
}

/// Returns the TLS settings for the identity provider, which are the `ssl.*` options of the login module. If the module has
/// no such options, Kafka uses the JVM's default TLS context. That context presents a client certificate if the key store
/// in `javax.net.ssl.keyStore` holds a private key.
pub(crate) fn tls_settings(environment: &ProcessEnvironment, options: &BTreeMap<String, Password>) -> SslSettings {
    let settings = SslSettings::new(&tls_properties(environment, options));
    if options.keys().any(|name| name.starts_with("ssl.")) {
        settings
    } else {
        settings.with_optional_key()
    }
}

fn tls_properties(environment: &ProcessEnvironment, options: &BTreeMap<String, Password>) -> Properties {
    let mut properties = Properties::new();
    for (name, value) in options.iter().filter(|(name, _)| name.starts_with("ssl.")) {
        properties.set(name.as_str(), value.value());
    }
    let property = |name| environment.system_property(name).filter(|value| !value.is_empty());
    if properties.is_empty()
        && let Some(location) = property("javax.net.ssl.keyStore").filter(|location| *location != "NONE")
    {
        properties.set("ssl.keystore.location", location);
        properties.set(
            "ssl.keystore.type",
            property("javax.net.ssl.keyStoreType").unwrap_or("PKCS12"),
        );
        if let Some(password) = property("javax.net.ssl.keyStorePassword") {
            properties.set("ssl.keystore.password", password);
        }
    }
    properties
}

const LOGGER: &str = "org.apache.kafka.common.security.oauthbearer.OAuthBearerValidatorCallbackHandler";

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::time::Duration;

    use jsonwebtoken::jwk::Jwk;
    use jsonwebtoken::{Algorithm, EncodingKey, Header, encode};
    use klamm_io::{ListenOptions, Part, TaskKind, sim, time};
    use klamm_tls::ListenerTls;
    use serde_json::json;

    use super::*;

    #[test]
    fn a_refresh_installs_only_usable_key_sets() {
        sim::run(1, |simulation| async move {
            let io = simulation.host("node").io();
            let keys = ["a", "b"].map(|letter| EncodingKey::from_secret(letter.repeat(32).as_bytes()).unwrap());
            let publish = |index: usize| {
                let mut key =
                    serde_json::to_value(Jwk::from_encoding_key(&keys[index], Algorithm::HS256).unwrap()).unwrap();
                key["kid"] = json!(index.to_string());
                let set = json!({ "keys": [key] }).to_string();
                io.disk.replace(Path::new("/keys.json"), set.as_bytes()).unwrap();
            };
            let now = io.clock.wall().0 / 1000;
            let token = |index: usize| {
                let header = Header {
                    kid: Some(index.to_string()),
                    ..Header::new(Algorithm::HS256)
                };
                encode(
                    &header,
                    &json!({"sub": "alice", "iat": now, "exp": now + 1000}),
                    &keys[index],
                )
                .unwrap()
            };
            let text = "sasl.oauthbearer.jwks.endpoint.url=file:/keys.json\n\
                        sasl.oauthbearer.allow.unverified.audience=true\nsasl.oauthbearer.allow.unverified.issuer=true";
            let properties = Properties::parse_text(text).unwrap();
            let no_options = BTreeMap::new();
            let start = || TokenValidator::start(&io, &properties, "CLIENTS", &no_options);
            let missing = start().await.unwrap_err().to_string();
            assert!(
                missing.starts_with("sasl.oauthbearer.jwks.endpoint.url: Cannot read /keys.json"),
                "{missing}"
            );
            publish(0);
            let validator = start().await.unwrap();
            assert!(validator.validate(&token(0)).is_ok() && validator.validate(&token(1)).is_err());
            publish(1);
            time::sleep(Duration::from_secs(2)).await;
            assert!(validator.validate(&token(1)).is_ok() && validator.validate(&token(0)).is_err());
            // If a refreshed key set has no usable key, the current keys stay in use.
            for set in ["{}", r#"{"keys": [{"kty": "RSA", "n": "?"}]}"#] {
                io.disk.replace(Path::new("/keys.json"), set.as_bytes()).unwrap();
                time::sleep(Duration::from_secs(100)).await;
                assert!(validator.validate(&token(1)).is_ok(), "{set}");
            }
            io.disk.replace(Path::new("/keys.json"), br#"{"keys": []}"#).unwrap();
            time::sleep(Duration::from_secs(100)).await;
            assert!(validator.validate(&token(1)).is_err());
            let mut io = io.clone();
            let options = "-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls=file:/other.json";
            io.environment = ProcessEnvironment::new([("KAFKA_OPTS", options)]);
            let error = TokenValidator::start(&io, &properties, "CLIENTS", &no_options)
                .await
                .unwrap_err()
                .to_string();
            assert!(
                error.contains("The URL cannot be accessed due to restrictions"),
                "{error}"
            );
        });
    }

    #[test]
    fn signature_validation_requires_a_jwks_url() {
        sim::run(1, |simulation| async move {
            let io = simulation.host("node").io();
            for setting in [
                "sasl.server.callback.handler.class=\
                 org.apache.kafka.common.security.oauthbearer.OAuthBearerValidatorCallbackHandler",
                "sasl.oauthbearer.expected.issuer=https://id",
                "sasl.oauthbearer.expected.audience=kafka",
            ] {
                let properties =
                    Properties::parse_text(&format!("listener.name.clients.oauthbearer.{setting}")).unwrap();
                let no_options = BTreeMap::new();
                let start = |listener| TokenValidator::start(&io, &properties, listener, &no_options);
                let error = start("CLIENTS").await.unwrap_err().to_string();
                assert!(
                    error.contains("requires \"sasl.oauthbearer.jwks.endpoint.url\" to be configured"),
                    "{setting}: {error}"
                );
                // A listener without these settings accepts unsigned tokens for development, so it needs no JWKS URL.
                assert!(start("OTHER").await.is_ok());
            }
        });
    }

    /// Serves an empty JWKS at `https://id`, and returns the server's certificate.
    async fn serve_jwks(io: &Io) -> String {
        let identity = rcgen::generate_simple_self_signed(["id".to_owned()]).unwrap();
        let pem = identity.signing_key.serialize_pem() + &identity.cert.pem();
        io.disk.replace(Path::new("/id.pem"), pem.as_bytes()).unwrap();
        let stores = Properties::parse_text("ssl.keystore.type=PEM\nssl.keystore.location=/id.pem").unwrap();
        let tls = ListenerTls::load(io, &SslSettings::new(&stores)).unwrap();
        let address = io.net.resolve("id", 443).await.unwrap()[0];
        let listener = io.net.bind(address, &ListenOptions::default()).unwrap();
        io.tasks.spawn(TaskKind::Workload, async move {
            while let Ok(accepted) = listener.accept().await {
                let Ok(stream) = accepted.into_stream() else {
                    continue;
                };
                let Ok(mut stream) = stream.accept_tls(tls.config()).await else {
                    continue;
                };
                let mut request = Vec::with_capacity(1024);
                while !request.ends_with(b"\r\n\r\n") {
                    assert_ne!(stream.read_buf(&mut request).await.unwrap(), 0);
                }
                let response = b"HTTP/1.1 200 OK\r\ncontent-length: 11\r\n\r\n{\"keys\":[]}";
                stream.send(&[Part::Bytes(response)]).await.unwrap();
            }
        });
        identity.cert.pem()
    }

    #[test]
    fn a_default_key_store_without_a_private_key_does_not_prevent_a_jwks_fetch() {
        const TRUST_JKS: &[u8] = include_bytes!("../../../wire/tls/tests/golden/stores/trust.jks");
        const TRUST_PKCS12: &[u8] = include_bytes!("../../../wire/tls/tests/golden/stores/trust.p12");
        const KEYS_PKCS12: &[u8] = include_bytes!("../../../wire/tls/tests/golden/stores/java.p12");
        sim::run(1, |simulation| async move {
            let certificate = serve_jwks(&simulation.host("id").io()).await;
            let mut io = simulation.host("node").io();
            io.disk.replace(Path::new("/ca.pem"), certificate.as_bytes()).unwrap();
            let text = "sasl.oauthbearer.jwks.endpoint.url=https://id/keys\n\
                sasl.oauthbearer.jwks.endpoint.retry.backoff.max.ms=0\n\
                sasl.oauthbearer.expected.audience=kafka\nsasl.oauthbearer.expected.issuer=id";
            let properties = Properties::parse_text(text).unwrap();
            for (store, password, expected_error) in [
                (TRUST_JKS, "secret", None),
                (TRUST_JKS, "", None),
                (TRUST_PKCS12, "secret", None),
                (TRUST_PKCS12, "", None),
                (KEYS_PKCS12, "secret", None),
                (KEYS_PKCS12, "", Some("key store password is not specified")),
                (TRUST_JKS, "wrong", Some("its password is wrong")),
            ] {
                io.disk.replace(Path::new("/store"), store).unwrap();
                let options = format!("-Djavax.net.ssl.keyStore=/store -Djavax.net.ssl.keyStorePassword={password}");
                io.environment = ProcessEnvironment::new([("KAFKA_OPTS", &*options), ("SSL_CERT_FILE", "/ca.pem")]);
                let result = TokenValidator::start(&io, &properties, "CLIENTS", &BTreeMap::new()).await;
                match (result, expected_error) {
                    (Ok(_), None) => {}
                    (Err(error), Some(expected)) => assert!(error.to_string().contains(expected), "{error}"),
                    (result, expected) => panic!("{options}: expected {expected:?}, but got {result:?}"),
                }
            }
        });
    }

    #[test]
    fn the_default_key_store_applies_only_without_ssl_options() {
        let environment = ProcessEnvironment::new([(
            "KAFKA_OPTS",
            "-Djavax.net.ssl.keyStore=/k -Djavax.net.ssl.keyStorePassword=p",
        )]);
        let expected = "ssl.keystore.location=/k\nssl.keystore.type=PKCS12\nssl.keystore.password=p\n";
        assert_eq!(tls_properties(&environment, &BTreeMap::new()).to_text(), expected);
        let options = BTreeMap::from([("ssl.truststore.type".to_owned(), Password::new("PEM"))]);
        assert_eq!(
            tls_properties(&environment, &options).to_text(),
            "ssl.truststore.type=PEM\n"
        );
    }
}
