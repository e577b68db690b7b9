//! Parses the addresses of the metrics, the console and the schema registry, and checks the console's settings.
//!
//! Unlike in Kafka's listeners, an address without a host means the loopback interface, because these endpoints can be
//! served without authentication.

use std::net::IpAddr;

use crate::console_url::{BaseUrl, parse_plain_http_url};
use crate::console_users::ConsoleUsers;
use crate::error::ConfigError;
use crate::keys;
use crate::listeners::SecurityProtocol;
use crate::node::NodeConfig;
use crate::quorum_voters::{HostPort, parse_host_port};
use crate::registry_listeners::RegistryAuthentication;

/// One address of the console or the schema registry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpEndpoint {
    pub address: HostPort,
    /// Whether to use TLS, with the `ssl.*` keys of the listener [`CONSOLE_LISTENER`] or [`crate::REGISTRY_LISTENER`].
    pub has_tls: bool,
    /// Whether the entry names its scheme. Only `http://` accepts credentials from other machines without TLS.
    has_scheme: bool,
}

/// The console's listener name, as in `listener.name.console.ssl.keystore.location`.
pub const CONSOLE_LISTENER: &str = "CONSOLE";

/// Returns whether `host`, given without brackets, refers only to the local machine.
pub fn is_loopback(host: &str) -> bool {
    host.eq_ignore_ascii_case("localhost") || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

pub(crate) fn parse_metrics_listeners(entries: &[String]) -> Result<Vec<HostPort>, ConfigError> {
    let key = keys::KLAMM_METRICS_LISTENERS.name();
    let parse = |entry: &String| {
        if entry.to_ascii_lowercase().starts_with("https://") {
            Err(ConfigError::invalid(
                key,
                entry,
                "Metrics are served without TLS; remove the scheme",
            ))
        } else {
            parse_address(key, entry)
        }
    };
    entries.iter().map(parse).collect()
}

pub(crate) fn parse_endpoints(key: &str, entries: &[String]) -> Result<Vec<HttpEndpoint>, ConfigError> {
    let parse = |entry: &String| {
        let scheme = entry.split_once("://").map(|(scheme, _)| scheme.to_ascii_lowercase());
        let has_tls = match scheme.as_deref() {
            None | Some("http") => false,
            Some("https") => true,
            Some(_) => return Err(ConfigError::invalid(key, entry, "The scheme should be http or https")),
        };
        let address = parse_address(key, entry)?;
        Ok(HttpEndpoint {
            address,
            has_tls,
            has_scheme: scheme.is_some(),
        })
    };
    entries.iter().map(parse).collect()
}

pub(crate) fn parse_address(key: &str, entry: &str) -> Result<HostPort, ConfigError> {
    let malformed = || ConfigError::invalid(key, entry, "Each entry should be in the form host:port");
    let mut address = parse_host_port(entry.trim_end_matches('/')).ok_or_else(malformed)??;
    if address.host.is_empty() {
        "127.0.0.1".clone_into(&mut address.host);
    }
    Ok(address)
}

/// Returns an error if the console requires a login but has no valid users. The console acts with the broker's privileges.
/// Without a login, every machine that can reach the console would have those privileges, and so would every local user on
/// a secured node.
pub(crate) fn console_login_error(config: &NodeConfig) -> Option<ConfigError> {
    let listeners = config.console_listeners();
    for key in [
        keys::KLAMM_CONSOLE_USERS,
        keys::KLAMM_CONSOLE_READ_ONLY_USERS,
        keys::KLAMM_CONSOLE_ACL_USERS,
    ] {
        let users = config.get(key);
        if users.iter().any(|user| user.contains(':')) {
            // The text after the colon may be a password, so the message omits it.
            return Some(ConfigError::new(format!(
                "{} accepts only user names, such as alice,bob. Remove any User: prefix and any password.",
                key.name()
            )));
        }
    }
    if listeners.is_empty() {
        return None;
    }
    if !config.get(keys::KLAMM_CONSOLE_ACL_USERS).is_empty() && config.get(keys::AUTHORIZER_CLASS_NAME).is_empty() {
        return Some(ConfigError::new(
            "klamm.console.acl.users needs an authorizer, because its users would otherwise have every permission. Set \
             authorizer.class.name, or list them in klamm.console.read.only.users instead.",
        ));
    }
    // Single sign-on has its own error for missing users, which names its own list.
    let issuer = config.get(keys::KLAMM_CONSOLE_OIDC_ISSUER);
    if !ConsoleUsers::new(config).is_empty() || issuer.is_some_and(|issuer| !issuer.is_empty()) {
        return None;
    }
    let mut endpoints = config.listeners().bound().iter();
    let is_secured = !config.get(keys::AUTHORIZER_CLASS_NAME).is_empty()
        || endpoints.any(|endpoint| endpoint.security_protocol != SecurityProtocol::Plaintext);
    let reason = match listeners.iter().find(|listener| !is_loopback(&listener.address.host)) {
        Some(exposed) => format!("other machines can reach {}", exposed.address),
        None if BaseUrl::of_console(config).is_some_and(|url| !url.is_loopback) => {
            "other machines can reach klamm.console.url".to_owned()
        }
        None if is_secured => {
            "this node is secured, and every local user can connect to the loopback interface".to_owned()
        }
        None => return None,
    };
    Some(ConfigError::new(format!(
        "klamm.console.listeners needs a login, because {reason}. List the allowed users in klamm.console.users; they log in with \
         their SCRAM passwords. To run without the console, set klamm.console.listeners to an empty value."
    )))
}

/// Returns an error if the console's schema registry settings are invalid. The message omits the values, because they may
/// contain a password.
pub(crate) fn schema_registry_error(config: &NodeConfig) -> Option<ConfigError> {
    let urls = config.get(keys::KLAMM_CONSOLE_REGISTRY_URL);
    let user_info = config.get(keys::KLAMM_CONSOLE_REGISTRY_USER_INFO);
    let message = if urls.iter().any(|url| url.contains('@')) {
        "klamm.console.schema.registry.url must not contain credentials. Move them to \
         klamm.console.schema.registry.basic.auth.user.info."
    } else if !urls.iter().all(|url| parse_plain_http_url(url).is_some()) {
        "klamm.console.schema.registry.url accepts only URLs such as http://registry:8081 or https://registry/path."
    } else if user_info.is_some() && config.get(keys::KLAMM_CONSOLE_REGISTRY_TOKEN).is_some() {
        "Set only one of klamm.console.schema.registry.basic.auth.user.info and \
         klamm.console.schema.registry.bearer.auth.token."
    } else if user_info.is_some_and(|user_info| !user_info.value().contains(':')) {
        "klamm.console.schema.registry.basic.auth.user.info must have the form user:password."
    } else {
        return None;
    };
    Some(ConfigError::new(message))
}

/// Returns an error for each service that would receive credentials from other machines in clear text, although its settings
/// neither request plain HTTP nor name a TLS proxy.
///
/// Parsing a [`NodeConfig`] does not apply this rule, because it would then discard the dynamic configs that secure a broker.
pub fn unencrypted_login_errors(config: &NodeConfig) -> Vec<ConfigError> {
    let has_tls_proxy = BaseUrl::of_console(config).is_some_and(|url| url.has_tls);
    let registry_has_login = RegistryAuthentication::of(config) != RegistryAuthentication::Disabled;
    let services = [
        (
            keys::KLAMM_CONSOLE_LISTENERS,
            config.console_listeners(),
            !has_tls_proxy,
        ),
        (
            keys::KLAMM_SCHEMA_REGISTRY_LISTENERS,
            config.registry_listeners(),
            registry_has_login,
        ),
    ];
    let exposed = services.into_iter().filter_map(|(key, endpoints, needs_tls)| {
        let is_exposed = |endpoint: &&HttpEndpoint| !endpoint.has_scheme && !is_loopback(&endpoint.address.host);
        let address = &endpoints.iter().find(is_exposed).filter(|_| needs_tls)?.address;
        Some(ConfigError::new(format!(
            "{address} in {} would receive passwords from other machines without encryption. Write https://{address}, or \
             http://{address} if a TLS proxy or the network protects the connections.",
            key.name()
        )))
    });
    exposed.collect()
}

/// Returns a warning for a console setting that is valid but probably unintended.
pub(crate) fn warning(config: &NodeConfig) -> Option<String> {
    if !config.is_broker() && !config.get(keys::KLAMM_CONSOLE_LISTENERS).is_empty() {
        return Some("klamm.console.listeners has no effect here: only brokers serve the console.".to_owned());
    }
    let mut listeners = config.console_listeners().iter();
    let exposed = &listeners
        .find(|listener| !listener.has_tls && !is_loopback(&listener.address.host))?
        .address;
    Some(format!(
        "Passwords for the console at {exposed} are sent unencrypted. Unless the console is behind a TLS proxy, set \
         https://{exposed} in klamm.console.listeners."
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Properties;

    /// Asserts that the result contains `expected`. The result is the console's addresses and the warnings if the
    /// configuration is valid, and the error otherwise.
    fn check(extra: &str, expected: &str) {
        let text = format!(
            "process.roles=broker,controller\nnode.id=1\ncontroller.listener.names=CONTROLLER\n\
             listeners=PLAINTEXT://:9092,CONTROLLER://:9093\ncontroller.quorum.voters=1@localhost:9093\n{extra}"
        );
        let outcome = match NodeConfig::from_properties(&Properties::parse_text(&text).unwrap(), &[]) {
            Ok(config) => {
                let format_listener =
                    |listener: &HttpEndpoint| format!("{} tls={}", listener.address, listener.has_tls);
                let listeners: Vec<String> = config.console_listeners().iter().map(format_listener).collect();
                format!("{listeners:?} {:?}", config.warnings())
            }
            Err(errors) => errors.to_string(),
        };
        assert!(outcome.contains(expected), "{extra}\n{outcome}");
    }

    #[test]
    fn the_console_requires_a_login_if_it_is_exposed_or_the_node_is_secured() {
        const EXPOSED: &str = "needs a login, because other machines can reach";
        check("klamm.console.listeners=:9080", r#"["127.0.0.1:9080 tls=false"] []"#);
        check("klamm.console.listeners=http://[::1]:1", r#"["[::1]:1 tls=false"] []"#);
        check("klamm.console.listeners=0.0.0.0:9080", EXPOSED);
        check("klamm.console.listeners=:1,https://[::]:2", EXPOSED);
        check("klamm.console.listeners=localhost.example.com:1", EXPOSED);
        check(
            "klamm.console.listeners=:9080\nauthorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
            "needs a login, because this node is secured",
        );
        check(
            "klamm.console.listeners=:9080\nlistener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:SSL",
            "needs a login, because this node is secured",
        );
        check(
            "klamm.console.listeners=https://0.0.0.0:9080\nklamm.console.users=alice",
            r#"["0.0.0.0:9080 tls=true"] []"#,
        );
        check(
            "klamm.console.listeners=0.0.0.0:9080\nklamm.console.users=alice",
            "are sent unencrypted",
        );
        check("klamm.console.listeners=SSL://:9080", "should be http or https");
        check(
            "klamm.console.listeners=http://localhost:1/",
            r#"["localhost:1 tls=false"]"#,
        );
        check("klamm.console.users=User:alice", "accepts only user names");
        check("klamm.metrics.listeners=https://:9404", "served without TLS");
        check("klamm.console.listeners=9080", "in the form host:port");
    }

    #[test]
    fn every_role_counts_as_a_login_and_acl_users_need_an_authorizer() {
        const EXPOSED: &str = "klamm.console.listeners=https://0.0.0.0:9080";
        const AUTHORIZER: &str = "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer";
        const ACCEPTED: &str = r#"["0.0.0.0:9080 tls=true"]"#;
        check(&format!("{EXPOSED}\nklamm.console.read.only.users=bob"), ACCEPTED);
        check(&format!("{EXPOSED}\nklamm.console.acl.users=*\n{AUTHORIZER}"), ACCEPTED);
        check(
            &format!("{EXPOSED}\nklamm.console.acl.users=bob"),
            "needs an authorizer",
        );
        check("klamm.console.acl.users=User:bob", "acl.users accepts only user names");
    }

    #[test]
    fn the_public_url_and_single_sign_on_are_validated() {
        for url in [
            "/kafka",
            "ftp://a",
            "http://:1",
            "http://a:b@c",
            "http://a//b",
            "http://a/../b",
            "http://a/b;c",
            "http://a?b",
            "http://[a",
            "http://a/%2e%2e/b",
            "http:///a",
        ] {
            check(&format!("klamm.console.url={url}"), "accepts only a URL such as");
        }
        check("klamm.console.url=http://[::1]/a/b/", "[] []");
        check(
            "klamm.console.listeners=:1\nklamm.console.url=https://a/b",
            "needs a login",
        );
        check("klamm.console.oidc.issuer=http://provider", "accepts only an https URL");
        let mut settings = String::new();
        for (setting, expected) in [
            ("oidc.required=true", "needs klamm.console.oidc.issuer"),
            ("oidc.issuer=https://provider/", "needs klamm.console.oidc.client.id"),
            ("oidc.client.id=console", "needs klamm.console.url"),
            ("url=https://a:8443", "admits only the users in"),
            ("oidc.users=alice", "there is no console"),
        ] {
            settings += &format!("klamm.console.{setting}\n");
            check(&settings, expected);
        }
        for (setting, expected) in [
            ("discovery.url=https://internal/metadata?appid=1", "there is no console"),
            ("discovery.url=http://internal/metadata", "discovery.url accepts only"),
            (
                "client.authentication.method=client_secret_post",
                "needs klamm.console.oidc.client.secret",
            ),
            ("expected.claims=hd", "accepts only entries such as"),
            ("users=User:alice", "Remove the User: prefix"),
            ("read.only.users=*\nklamm.console.listeners=:1", "needs an authorizer"),
        ] {
            check(&format!("{settings}klamm.console.oidc.{setting}"), expected);
        }
        check("klamm.console.oidc.users=alice", "needs klamm.console.oidc.issuer");
    }

    #[test]
    fn the_schema_registry_settings_are_validated() {
        const PREFIX: &str = "klamm.console.schema.registry";
        check(
            &format!("{PREFIX}.url=http://a:8081, https://[::1]/apis/ccompat/v7/"),
            "[] []",
        );
        for url in [
            "registry:8081",
            "http://",
            "http://:1",
            "ftp://a",
            "http://a/?b",
            "http://a b",
            "http://a:99999",
        ] {
            check(&format!("{PREFIX}.url={url}"), "accepts only URLs such as");
        }
        check(&format!("{PREFIX}.url=http://a:b@c"), "must not contain credentials");
        check(&format!("{PREFIX}.basic.auth.user.info=a"), "the form user:password");
        check(
            &format!("{PREFIX}.basic.auth.user.info=a:b\n{PREFIX}.bearer.auth.token=c"),
            "Set only one",
        );
    }
}
