//! The browser's part of an OpenID Connect login: the redirect to the provider, and the callback with the authorization code.
//!
//! Each login in progress has its own cookie, which is named after its state, so several tabs can log in at the same time.

use std::time::Duration;

use axum::http::{HeaderMap, StatusCode};
use klamm_config::keys;
use klamm_io::{Io, time};
use klamm_oauth::{LoginProblem, LoginSecret, RelyingParty};
use serde::Deserialize;
use subtle::ConstantTimeEq;
use tokio::sync::Semaphore;

use crate::console::ConsoleParts;
use crate::failure::Failure;
use crate::guard::Peer;
use crate::site::{Site, read_cookie, read_cookies};

pub(crate) const START_PATH: &str = "/login/oidc";

pub(crate) struct SingleSignOn {
    io: Io,
    site: Site,
    provider: RelyingParty,
    user_prefix: String,
    /// Limits the concurrent requests to the provider. Further logins wait, and the console's connection limit applies to them.
    calls: Semaphore,
}

/// The query of the provider's redirect.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Callback {
    code: String,
    state: String,
    error: String,
    error_description: String,
}

/// A login that this browser has started.
pub(crate) struct PendingLogin {
    secret: LoginSecret,
    /// The page to open after the login.
    pub(crate) next: String,
}

impl SingleSignOn {
    pub(crate) fn configured(parts: &ConsoleParts, site: &Site) -> Option<Self> {
        let config = parts.configs.node();
        let provider = RelyingParty::for_console(&parts.io, &config)?;
        if let Err(LoginProblem { reason, remedy, .. }) = provider.check_trust_store() {
            tracing::warn!(reason, remedy, "single sign-on to the console cannot work");
        }
        Some(Self {
            io: parts.io.clone(),
            site: site.clone(),
            provider,
            user_prefix: config.get(keys::KLAMM_CONSOLE_OIDC_USER_PREFIX).unwrap_or_default(),
            calls: Semaphore::new(CALLS_MAX),
        })
    }

    /// Returns the `Set-Cookie` values for a new login, and the URL of the provider's login page.
    pub(crate) async fn start(
        &self,
        peer: Peer,
        headers: &HeaderMap,
        next: &str,
    ) -> Result<(Vec<String>, String), Failure> {
        let secret = LoginSecret::generate(&self.io);
        let url = self.call(self.provider.authorization_url(&secret)).await?;
        let next: String = form_urlencoded::byte_serialize(next.as_bytes()).collect();
        let value = format!(
            "{}={}",
            secret.encode(),
            if next.len() > NEXT_BYTES_MAX { "" } else { &next }
        );
        let name = cookie_name(&secret.state());
        let mut cookies = vec![self.site.set_cookie(peer, &name, &value, Some(LOGIN_SECONDS))];
        let evicted = logins_to_evict(headers, name.len() + value.len());
        cookies.extend(evicted.map(|name| self.site.set_cookie(peer, name, "", Some(0))));
        Ok((cookies, url))
    }

    /// Returns the name of the authenticated user's principal.
    pub(crate) async fn finish(&self, login: &PendingLogin, callback: &Callback) -> Result<String, Failure> {
        if !callback.error.is_empty() {
            return Err(LoginProblem::of_redirect(&callback.error, &callback.error_description).into());
        }
        let name = self
            .call(self.provider.redeem_code(&callback.code, &login.secret))
            .await?;
        Ok(format!("{}{name}", self.user_prefix))
    }

    /// Returns the `Set-Cookie` value that deletes the pending login.
    pub(crate) fn clear_cookie(&self, peer: Peer, login: &PendingLogin) -> String {
        self.site
            .set_cookie(peer, &cookie_name(&login.secret.state()), "", Some(0))
    }

    async fn call(&self, requests: impl Future<Output = Result<String, LoginProblem>>) -> Result<String, Failure> {
        let Ok(Ok(_permit)) = time::timeout(QUEUE_TIMEOUT, self.calls.acquire()).await else {
            return Err(Failure::new(
                StatusCode::TOO_MANY_REQUESTS,
                "Too many logins are waiting for the identity provider. Try again in a moment.",
            ));
        };
        let timed_out = "Single sign-on failed: the identity provider did not respond in time. Try again in a moment.";
        let result = time::timeout(TIMEOUT, requests).await;
        Ok(result.map_err(|_| Failure::unavailable(timed_out))??)
    }
}

impl PendingLogin {
    /// Returns the login to which a callback belongs. The check of the state prevents another site from logging the browser in.
    pub(crate) fn of_callback(headers: &HeaderMap, callback: &Callback) -> Option<Self> {
        let cookie = read_cookie(headers, &cookie_name(&callback.state))?;
        let (secret, next) = form_urlencoded::parse(cookie.as_bytes()).next()?;
        let secret = LoginSecret::decode(&secret)?;
        let is_match: bool = secret.state().as_bytes().ct_eq(callback.state.as_bytes()).into();
        is_match.then(|| Self {
            secret,
            next: next.into_owned(),
        })
    }
}

impl From<LoginProblem> for Failure {
    fn from(problem: LoginProblem) -> Self {
        let status = if problem.is_denial {
            StatusCode::FORBIDDEN
        } else {
            StatusCode::SERVICE_UNAVAILABLE
        };
        let reason = problem.reason.trim_end_matches('.');
        Self::new(status, format!("Single sign-on failed: {reason}. {}", problem.remedy))
    }
}

fn cookie_name(state: &str) -> String {
    format!("{COOKIE_PREFIX}{state:.12}")
}

/// Returns the cookies of the oldest logins, for which there is no space beside a new cookie. Browsers send the oldest first.
fn logins_to_evict(headers: &HeaderMap, new_bytes: usize) -> impl Iterator<Item = &str> {
    let logins: Vec<_> = read_cookies(headers)
        .filter(|(name, _)| name.starts_with(COOKIE_PREFIX))
        .collect();
    let mut bytes = new_bytes;
    logins.into_iter().rev().filter_map(move |(name, value)| {
        bytes += name.len() + value.len();
        (bytes > COOKIES_BYTES_MAX).then_some(name)
    })
}

const COOKIE_PREFIX: &str = "klamm-login-";
/// The limit for the cookies of all logins in progress. Proxies commonly reject a header of more than 8 KiB.
const COOKIES_BYTES_MAX: usize = 6400;
const LOGIN_SECONDS: u32 = 600;
/// Browsers drop a cookie of more than 4,096 bytes.
const NEXT_BYTES_MAX: usize = 3000;
const CALLS_MAX: usize = 16;
const QUEUE_TIMEOUT: Duration = Duration::from_secs(12);
const TIMEOUT: Duration = Duration::from_secs(15);
const _: () = assert!(QUEUE_TIMEOUT.as_millis() + TIMEOUT.as_millis() < klamm_http::FIRST_REQUEST_TIMEOUT.as_millis());
