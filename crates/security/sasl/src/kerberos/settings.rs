//! Parses the `Krb5LoginModule` options and the `sasl.kerberos.*` keys: the principal of a node or client, its keytab, its
//! ticket cache, and the renewal of its tickets.

use std::collections::BTreeMap;
use std::time::Duration;

use klamm_config::{Password, keys};

use crate::error::SaslError;
use crate::jaas::{self, JaasContext};
use crate::listener::parse_number;
use crate::mechanism::Mechanism;

/// The Kerberos identity of a server or a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KerberosLogin {
    /// If `None`, the library uses the first principal in the keytab or ticket cache.
    pub principal: Option<String>,
    /// The Kerberos service name, which is the first component of the servers' principals.
    pub service: String,
    /// The path of the keytab.
    pub keytab: Option<String>,
    /// Whether tickets that another program has obtained are used.
    pub uses_ticket_cache: bool,
    /// The path of the ticket cache, or `None` for the default cache.
    pub ticket_cache: Option<String>,
    /// Whether a listener logs in even if the node opens no connections with this identity.
    pub is_initiator: bool,
    pub renewal: RenewalSettings,
}

/// The schedule for renewing tickets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RenewalSettings {
    /// The share of a ticket's lifetime after which it is renewed.
    pub window_permille: u32,
    /// The maximum random addition to `window_permille`.
    pub jitter_permille: u32,
    pub interval_min: Duration,
}

/// Looks up the value of a `sasl.kerberos.*` key.
type Lookup<'a> = &'a dyn Fn(&str) -> Option<&'a str>;

impl KerberosLogin {
    /// Parses the first Kerberos module of `context`. As in Kafka, `serviceName` may be an option of any module.
    pub(crate) fn from_context(context: &JaasContext, lookup: Lookup<'_>) -> Result<Self, SaslError> {
        let mut options = context.first_options(Mechanism::Gssapi);
        options.extend(
            context
                .any_option("serviceName")
                .map(|name| ("serviceName".to_owned(), name.clone())),
        );
        Self::new(&context.origin, &options, lookup)
    }

    /// Parses the login module options. `key` names the config key or JAAS section that they come from.
    fn new(key: &str, options: &BTreeMap<String, Password>, lookup: Lookup<'_>) -> Result<Self, SaslError> {
        let service = lookup(keys::SASL_KERBEROS_SERVICE_NAME.name());
        let option = |name: &str| options.get(name).map(|value| value.value().to_owned());
        let is_true = |name: &str| option(name).is_some_and(|value| value.eq_ignore_ascii_case("true"));
        let from_module = option("serviceName");
        let service = match (&from_module, service) {
            (Some(own), Some(other)) if own != other => {
                return Err(SaslError::new(format!(
                    "Conflicting serviceName values found in JAAS and Kafka configs value in JAAS file {own}, value in Kafka \
                     config {other}"
                )));
            }
            (own, other) => own.as_deref().or(other),
        };
        let Some(service) = service else {
            return Err(SaslError::new("No serviceName defined in either JAAS or Kafka config"));
        };
        let keytab = match (is_true("useKeyTab"), option("keyTab")) {
            // `Krb5LoginModule` needs no keytab while the ticket cache has a valid ticket.
            (true, None) if !is_true("useTicketCache") => {
                return Err(SaslError::new(format!(
                    "{key}: useKeyTab=true requires the option keyTab"
                )));
            }
            (true, keytab) => keytab,
            (false, _) => None,
        };
        let to_path = |name: String| file_path(&name).to_owned();
        Ok(Self {
            principal: option("principal"),
            service: service.to_owned(),
            keytab: keytab.map(to_path),
            uses_ticket_cache: is_true("useTicketCache"),
            ticket_cache: option("ticketCache").map(to_path),
            is_initiator: option("isInitiator").is_none() || is_true("isInitiator"),
            renewal: RenewalSettings::parse(lookup)?,
        })
    }

    /// Checks that a server has a principal and a keytab for verifying tickets. Without a principal, the server would
    /// accept tickets for any service in the keytab, so another such service could impersonate its own clients to this
    /// server.
    pub(crate) fn check_server(self, key: &str) -> Result<Self, SaslError> {
        let missing = match (&self.keytab, &self.principal) {
            // Java's login module accepts this value, but Kafka then finds no principal and rejects every client.
            (Some(_), Some(principal)) if principal == "*" => "the name of its own principal instead of *",
            (Some(_), Some(_)) => return Ok(self),
            (None, _) => "useKeyTab=true and the option keyTab",
            (_, None) => "the option principal",
        };
        Err(SaslError::new(format!("{key}: a listener requires {missing}")))
    }

    /// Checks that a client has a keytab or a ticket cache, because it cannot prompt for a password.
    pub(crate) fn check_client(self, key: &str) -> Result<Self, SaslError> {
        if self.keytab.is_some() || self.uses_ticket_cache {
            return Ok(self);
        }
        Err(SaslError::new(format!(
            "{key}: set useKeyTab or useTicketCache to true, because Klamm cannot prompt for a password"
        )))
    }
}

impl RenewalSettings {
    fn parse(lookup: Lookup<'_>) -> Result<Self, SaslError> {
        let permille = |key: &str, default: u32| {
            let Some(text) = lookup(key) else {
                return Ok(default);
            };
            let share: f64 = text.parse().map_err(|_| {
                SaslError::new(format!(
                    "Invalid value {text} for configuration {key}: Not a number of type DOUBLE"
                ))
            })?;
            // The conversion saturates, so a negative share becomes zero.
            Ok::<_, SaslError>((share * 1000.0).round() as u32)
        };
        let key = keys::SASL_KERBEROS_MIN_TIME_BEFORE_RELOGIN.name();
        let interval_ms = lookup(key).map_or(Ok(60_000), |text| parse_number(key, text))?;
        Ok(Self {
            window_permille: permille(keys::SASL_KERBEROS_TICKET_RENEW_WINDOW_FACTOR.name(), 800)?,
            jitter_permille: permille(keys::SASL_KERBEROS_TICKET_RENEW_JITTER.name(), 50)?,
            interval_min: Duration::from_millis(u64::try_from(interval_ms).unwrap_or(0)),
        })
    }
}

/// Rewrites a value of `sasl.jaas.config` so that its keytab and ticket cache have the paths that `absolute` returns. Returns
/// `None` if the value names no such file by a relative path.
pub fn resolve_kerberos_paths(entry: &str, absolute: impl Fn(&str) -> String) -> Option<String> {
    let mut module = jaas::parse_entry(entry).ok()?;
    let mut is_changed = false;
    for (name, value) in &mut module.options {
        let path = file_path(value.value());
        // A config provider's variable may stand for an absolute path.
        if ["keyTab", "ticketCache"].contains(&name.as_str()) && !path.starts_with('/') && !path.starts_with("${") {
            *value = Password::new(&absolute(path));
            is_changed = true;
        }
    }
    (is_changed && module.name == Mechanism::Gssapi.login_module()).then(|| module.to_entry())
}

/// Returns the path in a file name, which may have the prefix `FILE:`, as in Java.
fn file_path(name: &str) -> &str {
    let typed = name.split_at_checked(FILE.len());
    typed
        .filter(|(start, _)| start.eq_ignore_ascii_case(FILE))
        .map_or(name, |(_, path)| path)
}

const FILE: &str = "FILE:";

#[cfg(test)]
mod tests {
    use super::*;

    fn login(options: &[(&str, &str)], service: Option<&str>) -> Result<KerberosLogin, SaslError> {
        let options = options
            .iter()
            .map(|(name, value)| ((*name).to_owned(), Password::new(value)));
        let lookup = |key: &str| service.filter(|_| key == "sasl.kerberos.service.name");
        KerberosLogin::new("jaas", &options.collect(), &lookup)
    }

    #[test]
    fn the_service_name_is_required_and_must_be_consistent() {
        let check = |from_module: &[(&str, &str)], from_key: Option<&str>, expected: Result<&str, &str>| {
            let actual = login(from_module, from_key).map(|login| login.service);
            let actual = actual.as_deref().map_err(ToString::to_string);
            assert_eq!(actual, expected.map_err(str::to_owned));
        };
        check(&[("serviceName", "kafka")], None, Ok("kafka"));
        check(&[("serviceName", "kafka")], Some("kafka"), Ok("kafka"));
        check(&[], Some("kafka"), Ok("kafka"));
        check(&[], None, Err("No serviceName defined in either JAAS or Kafka config"));
        check(
            &[("serviceName", "a")],
            Some("b"),
            Err(
                "Conflicting serviceName values found in JAAS and Kafka configs value in JAAS file a, value in Kafka config b",
            ),
        );
    }

    #[test]
    fn the_module_options_locate_the_keytab_and_ticket_cache() {
        let options = [
            ("useKeyTab", "true"),
            ("keyTab", "file:/a.keytab"),
            ("principal", "a"),
            ("useTicketCache", "true"),
            ("ticketCache", "/t"),
            ("isInitiator", "false"),
        ];
        let both = login(&options, Some("kafka")).unwrap();
        assert_eq!(both.keytab.as_deref(), Some("/a.keytab"));
        assert_eq!(both.ticket_cache.as_deref(), Some("/t"));
        assert!(both.uses_ticket_cache && !both.is_initiator);
        let keytab = login(&options[..3], Some("kafka")).unwrap();
        assert!(!keytab.uses_ticket_cache && keytab.is_initiator);
    }

    #[test]
    fn a_login_requires_a_keytab_or_a_ticket_cache() {
        assert!(login(&[("useKeyTab", "true")], Some("kafka")).is_err());
        let neither = login(&[("keyTab", "/a.keytab")], Some("kafka")).unwrap();
        assert!(neither.clone().check_server("jaas").is_err());
        assert!(neither.check_client("jaas").is_err());
        let tickets = login(&[("useTicketCache", "true")], Some("kafka")).unwrap();
        assert!(tickets.clone().check_server("jaas").is_err());
        assert!(tickets.check_client("jaas").is_ok());
    }

    #[test]
    fn a_client_with_a_ticket_cache_needs_no_keytab_path() {
        let options = [("useTicketCache", "true"), ("useKeyTab", "true"), ("principal", "a")];
        let parsed = login(&options, Some("kafka")).unwrap();
        let client = parsed.clone().check_client("jaas").unwrap();
        assert!(client.uses_ticket_cache && client.keytab.is_none());
        assert_eq!(
            parsed.check_server("jaas").unwrap_err().to_string(),
            "jaas: a listener requires useKeyTab=true and the option keyTab"
        );
    }

    #[test]
    fn a_listener_requires_a_principal() {
        let keys = [("useKeyTab", "true"), ("keyTab", "/a.keytab"), ("principal", "kafka/a")];
        assert!(login(&keys, Some("kafka")).unwrap().check_server("jaas").is_ok());
        let rejected = login(&keys[..2], Some("kafka")).unwrap().check_server("jaas");
        assert_eq!(
            rejected.unwrap_err().to_string(),
            "jaas: a listener requires the option principal"
        );
    }

    #[test]
    fn the_renewal_keys_must_be_numbers() {
        let parse = |value| RenewalSettings::parse(&|key| key.ends_with("factor").then_some(value));
        let expected = RenewalSettings {
            window_permille: 250,
            jitter_permille: 50,
            interval_min: Duration::from_mins(1),
        };
        assert_eq!(parse("0.25"), Ok(expected));
        assert!(parse("soon").is_err());
    }

    #[test]
    fn only_relative_paths_are_resolved() {
        let module = Mechanism::Gssapi.login_module();
        for (options, expected) in [
            (
                r#"keyTab="FILE:a" principal="x\"y""#,
                Some(r#"keyTab="/d/a" principal="x\"y""#),
            ),
            ("ticketCache=t", Some(r#"ticketCache="/d/t""#)),
            (r#"keyTab="/a""#, None),
            (r#"keyTab="${env:KEYTAB}""#, None),
        ] {
            let entry = |options| format!("{module} required {options};");
            let resolved = resolve_kerberos_paths(&entry(options), |path| format!("/d/{path}"));
            assert_eq!(resolved, expected.map(entry));
        }
    }
}
