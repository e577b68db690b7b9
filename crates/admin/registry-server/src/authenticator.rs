//! Authenticates clients as the cluster's own users: by a SCRAM password, or by a PLAIN password or an OAuth token that one of
//! the broker's listeners accepts.
//!
//! A cached result is used only while the stored password or the listener that produced it is unchanged, and never after its
//! token has expired.

use std::sync::Arc;
use std::time::Duration;

use klamm_config::{NodeConfig, REGISTRY_LISTENER, RegistryAuthentication, registry_sasl_listeners};
use klamm_io::{Io, LogRateLimiter, Monotonic, SocketAddr};
use klamm_registry::{ApiError, code};
use klamm_sasl::{ListenerSasl, Mechanism};
use klamm_server::{Audit, DynamicConfigs, NodeSecurity, PasswordVerifier, StoredPassword};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::credential_cache::CredentialCache;
use crate::credentials::Credentials;
use crate::server::RegistryServerParts;

pub(crate) struct Authenticator {
    io: Io,
    configs: Arc<DynamicConfigs>,
    security: NodeSecurity,
    audit: Audit,
    /// The mode, and the configuration from which it was derived. Dynamic configs can add a secured listener.
    mode: Mutex<(RegistryAuthentication, Arc<NodeConfig>)>,
    passwords: PasswordVerifier,
    /// A single permit, so that verifying signatures never occupies all compute threads.
    signature_checks: Semaphore,
    cache: CredentialCache<Identity>,
    failure_log: LogRateLimiter,
}

/// An authenticated user.
pub(crate) struct Identity {
    pub(crate) user: String,
    source: Source,
    expires_at: Monotonic,
}

/// The state against which credentials were verified.
enum Source {
    Scram(StoredPassword),
    Listener(String, Arc<ListenerSasl>),
}

impl Authenticator {
    pub(crate) fn new(parts: &RegistryServerParts) -> Self {
        let config = parts.configs.node();
        Self {
            io: parts.io.clone(),
            configs: parts.configs.clone(),
            security: parts.security.clone(),
            audit: parts.audit.clone(),
            mode: Mutex::new((RegistryAuthentication::of(&config), config)),
            passwords: PasswordVerifier::new(&parts.io, parts.metadata.clone()),
            signature_checks: Semaphore::new(1),
            cache: CredentialCache::new(&parts.io),
            failure_log: LogRateLimiter::default(),
        }
    }

    /// Authenticates a request by its `Authorization` header. Returns `None` if the request may proceed anonymously.
    pub(crate) async fn authenticate(
        &self,
        header: Option<&[u8]>,
        peer: SocketAddr,
    ) -> Result<Option<Arc<Identity>>, ApiError> {
        let header = match (self.mode(), header) {
            (RegistryAuthentication::Disabled, _) | (RegistryAuthentication::Optional, None) => return Ok(None),
            (_, header) => header.unwrap_or_default(),
        };
        let key = self.cache.key(peer.ip(), header);
        if let Some(identity) = self.cache.get(&key).filter(|identity| self.is_current(identity)) {
            return Ok(Some(identity));
        }
        let verify = async {
            match Credentials::parse(header) {
                Some(Credentials::Password { user, password }) => self.verify_password(user, password, peer).await,
                Some(Credentials::Token(token)) => self.verify_token(token, peer).await,
                None => Err(ApiError::new(code::UNAUTHENTICATED, CREDENTIALS_REQUIRED)),
            }
        };
        // The future is boxed, so that it does not enlarge the future of every request.
        Box::pin(self.cache.load(key, verify)).await.map(Some)
    }

    fn mode(&self) -> RegistryAuthentication {
        let config = self.configs.node();
        let mut mode = self.mode.lock();
        if !Arc::ptr_eq(&mode.1, &config) {
            *mode = (RegistryAuthentication::of(&config), config);
        }
        mode.0
    }

    fn is_current(&self, identity: &Identity) -> bool {
        let is_unchanged = match &identity.source {
            Source::Scram(password) => self.passwords.is_current(password),
            Source::Listener(name, sasl) => self.listener(name).is_some_and(|current| Arc::ptr_eq(&current, sasl)),
        };
        is_unchanged && self.io.clock.monotonic() < identity.expires_at
    }

    async fn verify_password(&self, user: String, password: String, peer: SocketAddr) -> Result<Identity, ApiError> {
        let Some(attempted_at) = self.passwords.throttle_attempt(peer.ip(), &user).await else {
            self.passwords.delay_failure(self.io.clock.monotonic()).await;
            return Err(ApiError::new(
                429,
                "Too many authentication attempts for this user from this address",
            ));
        };
        let stored = self.passwords.passwords_of(&user);
        let mut is_known = !stored.is_empty();
        for (name, sasl) in self.listeners() {
            let plain = sasl.mechanism_config(Mechanism::Plain.name());
            is_known |= plain.is_some_and(|plain| plain.users.contains_key(&user));
            if plain.is_some_and(|plain| plain.accepts_password(&user, &password)) {
                return Ok(self.accept(peer, user, PASSWORD, Source::Listener(name, sasl), PASSWORD_LIFETIME));
            }
        }
        if let Some(stored) = self.passwords.find_match(stored, password).await {
            return Ok(self.accept(peer, user, PASSWORD, Source::Scram(stored), PASSWORD_LIFETIME));
        }
        // Do not log an unknown user name, because it may be a misplaced password.
        if is_known {
            self.record_failure(peer, &user, PASSWORD, "the password is wrong");
        } else {
            self.record_failure(peer, UNKNOWN_USER, PASSWORD, "the user has no SCRAM or PLAIN password");
        }
        self.passwords.delay_failure(attempted_at).await;
        Err(ApiError::new(code::UNAUTHENTICATED, "Invalid username or password"))
    }

    async fn verify_token(&self, token: String, peer: SocketAddr) -> Result<Identity, ApiError> {
        let attempted_at = self.io.clock.monotonic();
        let mechanism = Mechanism::OAuthBearer.name();
        let mut reason = "no listener in klamm.schema.registry.sasl.listener.names offers OAUTHBEARER".to_owned();
        for (name, sasl) in self.listeners() {
            let Some(validator) = self.security.token_validator(&name) else {
                continue;
            };
            let introspected = validator.introspect(&token).await;
            let outcome = match introspected {
                Some(outcome) => outcome,
                None => {
                    let _permit = self.signature_checks.acquire().await;
                    let token = token.clone();
                    self.io.disk_threads.compute(move || validator.validate(&token)).await
                }
            };
            match outcome {
                Ok(valid) => {
                    let remaining_ms = valid.expires_at_ms.saturating_sub(self.io.clock.wall().0);
                    let lifetime = Duration::from_millis(remaining_ms.try_into().unwrap_or(0)).min(TOKEN_LIFETIME_MAX);
                    return Ok(self.accept(peer, valid.user, mechanism, Source::Listener(name, sasl), lifetime));
                }
                Err(rejection) => reason = rejection.reason,
            }
        }
        self.record_failure(peer, UNKNOWN_USER, mechanism, &reason);
        self.passwords.delay_failure(attempted_at).await;
        Err(ApiError::new(code::UNAUTHENTICATED, "Invalid bearer token"))
    }

    fn listeners(&self) -> Vec<(String, Arc<ListenerSasl>)> {
        let config = self.configs.node();
        let names = registry_sasl_listeners(&config).into_iter();
        names
            .filter_map(|name| Some((name.to_owned(), self.listener(name)?)))
            .collect()
    }

    fn listener(&self, name: &str) -> Option<Arc<ListenerSasl>> {
        self.security.sasl(name).listener(name).cloned()
    }

    fn accept(&self, peer: SocketAddr, user: String, mechanism: &str, source: Source, lifetime: Duration) -> Identity {
        self.audit
            .record_http_authentication(REGISTRY_LISTENER, peer, &user, mechanism, None);
        let expires_at = self.io.clock.monotonic().plus(lifetime);
        Identity {
            user,
            source,
            expires_at,
        }
    }

    fn record_failure(&self, peer: SocketAddr, user: &str, mechanism: &str, reason: &str) {
        self.audit
            .record_http_authentication(REGISTRY_LISTENER, peer, user, mechanism, Some(reason));
        if self.failure_log.is_due(self.io.clock.monotonic()) {
            tracing::info!(%peer, ?user, reason, "authentication to the schema registry failed");
        }
    }
}

const CREDENTIALS_REQUIRED: &str = "Authentication is required: send a Kafka user's password (Basic) or OAuth token (Bearer) in the Authorization header";
/// The mechanism of basic authentication in audit events.
const PASSWORD: &str = "password";
const UNKNOWN_USER: &str = "unknown";
/// How long a verified password is cached, and therefore how often an active client appears in the audit log.
const PASSWORD_LIFETIME: Duration = Duration::from_secs(3600);
/// How long a token is cached at most. This limits the use of a token after it or its signing key was revoked.
const TOKEN_LIFETIME_MAX: Duration = Duration::from_secs(60);
