//! Parses the console's public URL, and checks the settings for single sign-on.

use url::Url;

use crate::console_users::ConsoleUsers;
use crate::error::ConfigError;
use crate::http_listeners::is_loopback;
use crate::node::NodeConfig;
use crate::{Key, keys};

/// An HTTP URL without credentials or a query. It has no characters that need escaping in HTML or in a cookie.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BaseUrl {
    /// The URL as configured, without a trailing slash. An identity provider compares a redirect URL literally.
    pub text: String,
    /// The scheme, the host and any port, normalized as in a browser's `Origin` header.
    pub origin: String,
    /// The path without a trailing slash, so the root path is empty.
    pub path: String,
    pub has_tls: bool,
    pub is_loopback: bool,
}

impl BaseUrl {
    /// Returns the value of `klamm.console.url`, if it is set.
    pub fn of_console(config: &NodeConfig) -> Option<Self> {
        Self::parse(&config.get(keys::KLAMM_CONSOLE_URL)?)
    }

    fn parse(text: &str) -> Option<Self> {
        let text = text.trim_end_matches('/');
        let url = parse_plain_http_url(text)?;
        let path = url.path().trim_end_matches('/');
        // Routes are matched literally, so the path must already be in the form that a browser sends.
        let is_normalized = text.split('/').skip(3).eq(path.split('/').skip(1)) && !path.contains("//");
        is_normalized.then_some(Self {
            text: text.to_owned(),
            origin: url.origin().ascii_serialization(),
            path: path.to_owned(),
            has_tls: url.scheme() == "https",
            is_loopback: is_loopback(url.host_str()?.trim_matches(['[', ']'])),
        })
    }
}

/// Parses an HTTP URL that has no credentials, no query and no characters that need escaping.
pub(crate) fn parse_plain_http_url(text: &str) -> Option<Url> {
    // The library would repair a wrong number of slashes, but the callers use the text as it is.
    let rest = text.strip_prefix("http://").or(text.strip_prefix("https://"))?;
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~:/[]%".contains(&byte);
    Url::parse(text)
        .ok()
        .filter(|_| !rest.starts_with('/') && rest.bytes().all(is_plain))
}

/// Returns an error if the public URL or the settings for single sign-on are invalid. The message omits the URLs, because they
/// may contain a password.
pub(crate) fn error(config: &NodeConfig) -> Option<ConfigError> {
    let text = |key: Key<Option<String>>| config.get(key).filter(|text| !text.is_empty());
    let url = BaseUrl::of_console(config);
    let has_client = text(keys::KLAMM_CONSOLE_OIDC_CLIENT_ID).is_some();
    let users = ConsoleUsers::new(config);
    let is_safe = |url: &str| BaseUrl::parse(url).is_some_and(|url| url.has_tls || url.is_loopback);
    let discovery_url = text(keys::KLAMM_CONSOLE_OIDC_DISCOVERY_URL);
    let has_secret = config
        .get(keys::KLAMM_CONSOLE_OIDC_CLIENT_SECRET)
        .is_some_and(|secret| !secret.value().is_empty());
    let expected_claims = config.get(keys::KLAMM_CONSOLE_OIDC_EXPECTED_CLAIMS);
    let message = match text(keys::KLAMM_CONSOLE_OIDC_ISSUER) {
        _ if url.is_none() && text(keys::KLAMM_CONSOLE_URL).is_some() => {
            "klamm.console.url accepts only a URL such as https://tools.example.com/kafka, without credentials or a query."
        }
        None if has_client || users.has_single_sign_on_users() || config.get(keys::KLAMM_CONSOLE_OIDC_REQUIRED) => {
            "Single sign-on needs klamm.console.oidc.issuer. Set it, or remove the other klamm.console.oidc keys."
        }
        None => return None,
        Some(issuer) if !is_safe(&issuer) => {
            "klamm.console.oidc.issuer accepts only an https URL such as https://login.example.com/realms/main, or an http URL \
             on the loopback interface."
        }
        Some(_) if !has_client => {
            "Single sign-on needs klamm.console.oidc.client.id. Register the console at the provider to get one."
        }
        Some(_) if url.is_none() => {
            "Single sign-on needs klamm.console.url. Set it to the URL at which browsers reach the console."
        }
        Some(_) if !users.has_single_sign_on_users() => {
            "Single sign-on admits only the users in klamm.console.oidc.users and klamm.console.oidc.read.only.users, and both \
             are empty. List its users there, and remove them from the lists of password users."
        }
        Some(_) if discovery_url.is_some_and(|url| !url.split('?').next().is_some_and(is_safe)) => {
            "klamm.console.oidc.discovery.url accepts only an https URL, or an http URL on the loopback interface."
        }
        Some(_) if !has_secret && config.get(keys::KLAMM_CONSOLE_OIDC_CLIENT_AUTHENTICATION_METHOD) != "auto" => {
            "klamm.console.oidc.client.authentication.method needs klamm.console.oidc.client.secret. For a public client, set neither."
        }
        Some(_) if !expected_claims.iter().all(|entry| entry.contains('=')) => {
            "klamm.console.oidc.expected.claims accepts only entries such as hd=example.com."
        }
        Some(_) => return None,
    };
    Some(ConfigError::new(message))
}
