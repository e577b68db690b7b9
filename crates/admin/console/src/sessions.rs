//! Console logins and sessions. Users log in with the SCRAM passwords stored in the cluster, or through single sign-on.
//! [`ConsoleUsers`] gives a session its role, which depends on the way of logging in.
//!
//! A session is identified by a random cookie. It ends after its lifetime, on logout, on restart, or when the password with which
//! it started is changed or removed.

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::sync::Weak;
use std::time::Duration;

use axum::http::{HeaderMap, StatusCode};
use klamm_config::{CONSOLE_LISTENER, ConsoleRole, ConsoleUsers, LoginMethod, keys};
use klamm_io::metrics::{Gauge, Metric};
use klamm_io::{Io, Monotonic};
use klamm_server::{Audit, Authorization, Broker, ConsoleClient, ConsoleUserAccess, PasswordVerifier, StoredPassword};
use parking_lot::Mutex;
use subtle::ConstantTimeEq;

use crate::cluster::CHANGE_TIMEOUT;
use crate::console::ConsoleParts;
use crate::failure::Failure;
use crate::guard::Peer;
use crate::site::{Site, read_cookie};
use crate::visitor::Visitor;

pub(crate) struct Sessions {
    io: Io,
    passwords: PasswordVerifier,
    audit: Audit,
    authorization: Option<Authorization>,
    broker: Weak<Broker>,
    users: ConsoleUsers,
    site: Site,
    pub(crate) accepts_passwords: bool,
    single_sign_on_lifetime: Duration,
    /// The name of the session cookie. It is unique per node, because cookies ignore ports and several nodes may share a
    /// host.
    cookie_name: String,
    /// The active sessions, oldest first.
    active: Mutex<VecDeque<Session>>,
    gauges: [Gauge; 2],
}

struct Session {
    token: String,
    user: String,
    role: ConsoleRole,
    /// The password of the login, or `None` after single sign-on.
    password: Option<StoredPassword>,
    started_at: Monotonic,
}

impl Sessions {
    pub(crate) fn new(parts: &ConsoleParts) -> Self {
        let config = parts.configs.node();
        let gauges = [&SESSIONS, &SESSIONS_LIMIT].map(|metric| parts.io.metrics.gauge(metric, Vec::new()));
        gauges[1].set(SESSIONS_MAX as i64);
        let users = ConsoleUsers::new(&config);
        let has_only_single_sign_on = !users.is_empty() && !users.has_password_users();
        Self {
            io: parts.io.clone(),
            passwords: PasswordVerifier::new(&parts.io, parts.metadata.clone()),
            audit: parts.audit.clone(),
            authorization: parts.authorization.clone(),
            broker: parts.broker.clone(),
            site: Site::new(&config),
            accepts_passwords: !has_only_single_sign_on && !config.get(keys::KLAMM_CONSOLE_OIDC_REQUIRED),
            single_sign_on_lifetime: Duration::from_millis(
                config.get(keys::KLAMM_CONSOLE_OIDC_SESSION_MS).unsigned_abs(),
            ),
            users,
            cookie_name: format!(
                "klamm-{}-{}",
                parts.cluster_id.replace(|c: char| !c.is_ascii_alphanumeric(), ""),
                config.node_id()
            ),
            active: Mutex::default(),
            gauges,
        }
    }

    pub(crate) fn requires_login(&self) -> bool {
        !self.users.is_empty()
    }

    /// Returns the user of the request's session with the user's permissions, if the session is valid.
    pub(crate) fn visitor_of(&self, headers: &HeaderMap, peer: Peer) -> Option<Visitor> {
        let (user, role) = self.user_of(headers)?;
        let (acls, client) = if role.is_limited_by_acls {
            let acls = ConsoleUserAccess::new(self.authorization.as_ref()?, &user, peer.address);
            let client = ConsoleClient::new(self.broker.upgrade()?, &user, peer.address, CHANGE_TIMEOUT);
            (Some(acls), Some(client))
        } else {
            (None, None)
        };
        Some(Visitor {
            is_read_only: role.is_read_only,
            user: Some(user),
            address: Some(peer.address),
            acls,
            client,
        })
    }

    /// Returns the user of the request's session, and the user's role.
    fn user_of(&self, headers: &HeaderMap) -> Option<(String, ConsoleRole)> {
        let token = read_cookie(headers, &self.cookie_name)?;
        let active = self.active.lock();
        let session = active.iter().find(|session| session.has_token(token))?;
        self.is_valid(session).then(|| (session.user.clone(), session.role))
    }

    fn is_valid(&self, session: &Session) -> bool {
        let age = self.io.clock.monotonic().since(session.started_at);
        match &session.password {
            Some(password) => age < LIFETIME && self.passwords.is_current(password),
            None => age < self.single_sign_on_lifetime,
        }
    }

    /// Checks the password, starts a session, and returns its `Set-Cookie` value.
    pub(crate) async fn log_in(&self, peer: Peer, user: &str, password: String) -> Result<String, Failure> {
        if !self.accepts_passwords {
            return Err(Failure::new(
                StatusCode::FORBIDDEN,
                "This console accepts only single sign-on.",
            ));
        }
        let Some(attempted_at) = self.passwords.throttle_attempt(peer.address.ip(), user).await else {
            let reason = "Too many login attempts for this user from this address. Try again in a moment.";
            return Err(Failure::new(StatusCode::TOO_MANY_REQUESTS, reason));
        };
        let stored = self.passwords.passwords_of(user);
        let is_known = !stored.is_empty();
        let role = self.users.role_of(user, LoginMethod::Password);
        let is_listed = self.users.names_password_user(user) || is_known && role.is_some();
        let matched = self.passwords.find_match(stored, password).await;
        let failure = match (&matched, is_listed) {
            (_, false) => Some("the user is not among klamm.console.users"),
            (None, true) if is_known => Some("the password is wrong"),
            (None, true) => Some("the user has no SCRAM password"),
            (Some(_), true) => None,
        };
        let reason = if matched.is_some() {
            "You are not a console user. An administrator must list you in klamm.console.users."
        } else {
            "The user or the password is wrong."
        };
        // Do not log an unknown user name, because it may be a password that was typed into the wrong field.
        let logged = if is_listed || is_known { user } else { "unknown" };
        let logged = &logged[..logged.floor_char_boundary(USER_BYTES_MAX)];
        self.audit
            .record_http_authentication(CONSOLE_LISTENER, peer.address, logged, "password", failure);
        let (None, Some(password), Some(role)) = (failure, matched, role) else {
            tracing::info!(peer = %peer.address, user = ?logged, reason = failure, "console login failed");
            self.passwords.delay_failure(attempted_at).await;
            return Err(Failure::new(StatusCode::FORBIDDEN, reason));
        };
        Ok(self.start(peer, user, role, Some(password)))
    }

    /// Audits the result of single sign-on. Starts a session for a listed user, and returns its `Set-Cookie` value.
    pub(crate) fn admit(&self, peer: Peer, authenticated: Result<String, Failure>) -> Result<String, Failure> {
        let user = authenticated.as_deref().unwrap_or("unknown");
        let outcome = match (&authenticated, self.users.role_of(user, LoginMethod::SingleSignOn)) {
            (Ok(_), Some(role)) => Ok(self.start(peer, user, role, None)),
            (Ok(_), None) => {
                let reason = format!(
                    "User:{user} is not a console user. An administrator must list you in klamm.console.oidc.users."
                );
                Err(Failure::new(StatusCode::FORBIDDEN, reason))
            }
            (Err(failure), _) => Err(failure.clone()),
        };
        let failure = outcome.as_ref().err().map(|failure| failure.reason.as_str());
        self.audit
            .record_http_authentication(CONSOLE_LISTENER, peer.address, user, "oidc", failure);
        if let Some(reason) = failure {
            tracing::info!(peer = %peer.address, ?user, ?reason, "console login failed");
        }
        outcome
    }

    fn start(&self, peer: Peer, user: &str, role: ConsoleRole, password: Option<StoredPassword>) -> String {
        let token = format!("{}{}", self.io.random.uuid(), self.io.random.uuid());
        let cookie = self.site.set_cookie(peer, &self.cookie_name, &token, None);
        let started_at = self.io.clock.monotonic();
        self.update_sessions(|active| {
            active.retain(|session| self.is_valid(session));
            if active.len() == SESSIONS_MAX {
                let users: Vec<&str> = active.iter().map(|session| session.user.as_str()).collect();
                let evicted = session_to_evict(&users);
                active.remove(evicted);
            }
            let user = user.to_owned();
            active.push_back(Session {
                token,
                user,
                role,
                password,
                started_at,
            });
        });
        cookie
    }

    /// Ends the request's session and returns the `Set-Cookie` value that clears the cookie.
    pub(crate) fn log_out(&self, peer: Peer, headers: &HeaderMap) -> String {
        if let Some(token) = read_cookie(headers, &self.cookie_name) {
            self.update_sessions(|active| active.retain(|session| !session.has_token(token)));
        }
        self.site.set_cookie(peer, &self.cookie_name, "", Some(0))
    }

    fn update_sessions(&self, update: impl FnOnce(&mut VecDeque<Session>)) {
        let mut active = self.active.lock();
        update(&mut active);
        self.gauges[0].set(active.len() as i64);
    }
}

impl Session {
    fn has_token(&self, token: &str) -> bool {
        self.token.as_bytes().ct_eq(token.as_bytes()).into()
    }
}

/// Returns the index of the oldest session of the user who has the most sessions, so that one user cannot log out the others
/// by logging in repeatedly. `users` has the user of each session, oldest first.
fn session_to_evict(users: &[&str]) -> usize {
    let sessions_of = |user: &str| users.iter().filter(|other| **other == user).count();
    (0..users.len())
        .min_by_key(|index| Reverse(sessions_of(users[*index])))
        .unwrap_or(0)
}

static SESSIONS: Metric = Metric {
    name: "klamm_console_sessions",
    mbean: None,
    help: "Number of console sessions",
};
static SESSIONS_LIMIT: Metric = Metric {
    name: "klamm_console_sessions_max",
    mbean: None,
    help: "Maximum number of console sessions; a further login ends the oldest session of the user who has the most",
};

const SESSIONS_MAX: usize = 256;
/// The lifetime of a session, long enough for a working day.
const LIFETIME: Duration = Duration::from_secs(12 * 3600);
/// The maximum length of a user name in logs.
const USER_BYTES_MAX: usize = 256;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_table_ends_the_oldest_session_of_the_user_with_the_most() {
        assert_eq!(session_to_evict(&["admin", "bob", "carol"]), 0);
        assert_eq!(session_to_evict(&["admin", "admin", "bob", "carol", "bob", "bob"]), 2);
    }
}
