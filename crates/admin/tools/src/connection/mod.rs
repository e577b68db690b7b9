//! Decides which cluster a command connects to, and with which client properties.
//!
//! The first of these sources wins: an option, `bootstrap.servers` in the command's own properties, an environment variable,
//! the selected profile, and `localhost:9092`. A profile applies as a whole or not at all, so its credentials are never sent
//! to an address that overrides it.

pub(crate) mod profiles;
pub(crate) mod tool_arguments;

use std::fmt;

use klamm_config::{Properties, Scope};
use klamm_io::Io;
use klamm_registry_client::URL_KEY;

use self::profiles::ProfileStore;
use crate::admin::{self, CLUSTER_ID_KEY};
use crate::failure::{Failure, Outcome, bail};
use crate::terminal::{Terminal, printable};
use crate::{client_properties, properties, suggestion};

// The options that select a cluster. A doc comment would replace the description of the commands that include them.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct ConnectionArgs {
    /// Use this profile instead of the selected one
    #[arg(long, value_name = "PROFILE", global = true, help_heading = HEADING)]
    pub profile: Option<String>,
    /// Connect to these brokers, without a profile
    #[arg(short, long, value_name = "HOST:PORT,...", global = true, help_heading = HEADING)]
    pub bootstrap_server: Option<String>,
    /// A file of client properties
    #[arg(long, value_name = "FILE", global = true, help_heading = HEADING)]
    pub command_config: Option<String>,
    /// A client property; can be repeated
    #[arg(short = 'X', long, value_name = "KEY=VALUE", global = true, help_heading = HEADING)]
    pub command_property: Vec<String>,
}

/// The cluster of one command.
#[derive(Clone, Default)]
pub struct ClusterTarget {
    pub(crate) servers: String,
    pub(crate) profile: Option<String>,
    /// The properties of the profile and of the command, with unresolved config providers.
    pub(crate) properties: Properties,
    /// Whether `schema.registry.url` is the profile's.
    pub(crate) has_profile_registry: bool,
}

impl ConnectionArgs {
    /// Returns whether the command line has any of the options.
    pub fn is_specified(&self) -> bool {
        let options = [&self.profile, &self.bootstrap_server, &self.command_config];
        options.iter().any(|option| option.is_some()) || !self.command_property.is_empty()
    }

    pub(crate) fn resolve(&self, terminal: &Terminal<'_>) -> Result<ClusterTarget, Failure> {
        self.resolve_with(&terminal.io, self.read_properties(terminal)?)
    }

    /// Returns the properties of `--command-config` and `-X`, without those of a profile.
    pub(crate) fn read_properties(&self, terminal: &Terminal<'_>) -> Result<Properties, Failure> {
        read_properties(self.command_config.as_deref(), &self.command_property, terminal)
    }

    /// Prints the cluster of a command that changes it, unless the command line has the address.
    pub(crate) fn name_cluster(&self, target: &ClusterTarget, terminal: &mut Terminal<'_>) -> Outcome {
        if self.bootstrap_server.is_none() {
            terminal.error_line(format!("Cluster: {target}"))?;
        }
        Ok(())
    }

    /// Like [`Self::resolve`], for a caller that already has the result of [`Self::read_properties`].
    pub(crate) fn resolve_with(&self, io: &Io, properties: Properties) -> Result<ClusterTarget, Failure> {
        let servers = match &self.bootstrap_server {
            Some(servers) => Some(servers.clone()),
            None => servers_of(io, &properties)?,
        };
        let (profile, servers) = match (self.profile.clone(), servers) {
            (Some(_), Some(_)) => bail!("{PROFILE_WITH_ADDRESS}"),
            (None, None) => {
                reject_ignored_address(&properties)?;
                select_from_environment(io)?
            }
            specified => specified,
        };
        match profile {
            Some(name) => {
                let target = ClusterTarget::of_profile(io, &name, &properties)?;
                if let Some(missing) = find_unset_variable(io, &target.properties) {
                    bail!(
                        "The profile '{name}' reads its credentials from the variable {missing}, which is not set. Export it."
                    );
                }
                Ok(target)
            }
            None => Ok(ClusterTarget {
                servers: servers.unwrap_or_else(|| DEFAULT_SERVERS.to_owned()),
                properties,
                ..ClusterTarget::default()
            }),
        }
    }
}

impl ClusterTarget {
    pub(crate) fn of_profile(io: &Io, name: &str, overrides: &Properties) -> Result<Self, Failure> {
        let stored = ProfileStore::open(io)?.read(name)?;
        let keeps_registry = overrides
            .get(URL_KEY)
            .is_none_or(|url| stored.get(URL_KEY) == Some(url));
        let mut properties = stored.clone();
        for property in stored
            .iter()
            .filter(|property| !keeps_registry && is_registry_key(&property.key))
        {
            properties.remove(&property.key);
        }
        properties.extend(overrides);
        Ok(Self {
            servers: servers_of(io, &stored)?.unwrap_or_default(),
            profile: Some(name.to_owned()),
            properties,
            has_profile_registry: keeps_registry && stored.contains(URL_KEY),
        })
    }

    /// Returns the resolved client properties. Unless the command `waits`, its client fails soon if no broker listens.
    pub(crate) fn prepare_properties(&self, waits: bool, terminal: &Terminal<'_>) -> Result<Properties, Failure> {
        let mut properties = client_properties::prepare(terminal, &self.properties)?;
        if !waits {
            admin::fail_fast(&mut properties);
        }
        Ok(properties)
    }
}

impl fmt::Display for ClusterTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let id = self.properties.get(CLUSTER_ID_KEY).map(|id| format!(" (ID {id})"));
        let profile = self.profile.as_ref().map(|name| format!("{name} at "));
        f.write_str(&printable(
            &(profile.unwrap_or_default() + &self.servers + &id.unwrap_or_default()),
        ))
    }
}

/// Reads a file of client properties, and adds `KEY=VALUE` pairs.
pub(crate) fn read_properties(
    file: Option<&str>,
    pairs: &[String],
    terminal: &Terminal<'_>,
) -> Result<Properties, Failure> {
    if pairs.iter().any(|pair| !pair.contains('=')) {
        // The text is not quoted, because it can be part of a password.
        bail!("Each --command-property must have the form KEY=VALUE.");
    }
    // Ignoring one of these keys would run the command on another cluster, as another user or without TLS.
    for (key, replacement) in RPK_KEYS {
        if pairs.iter().any(|pair| pair.split('=').next() == Some(key)) {
            bail!("'{key}' is a setting of rpk, not a Kafka client property. Use {replacement}.");
        }
    }
    let mut properties = properties::load_optional(file, terminal)?;
    properties::add_pairs(&mut properties, pairs.iter().map(String::as_str));
    Ok(properties)
}

/// Returns `bootstrap.servers`, which can come from a config provider.
pub(crate) fn servers_of(io: &Io, properties: &Properties) -> Result<Option<String>, Failure> {
    let read = |properties: &Properties| properties.get(SERVERS_KEY).map(|servers| servers.trim().to_owned());
    match read(properties) {
        Some(servers) if servers.contains("${") => Ok(read(&client_properties::resolve(io, properties)?)),
        servers => Ok(servers),
    }
}

/// Rejects an address under a misspelled key or under the key of another client or framework. Ignoring it would run the
/// command on the selected profile's cluster.
fn reject_ignored_address(properties: &Properties) -> Outcome {
    for property in properties.iter() {
        let key = property.key.as_str();
        let letters = key.to_lowercase().replace(|c: char| !c.is_ascii_alphabetic(), "");
        let is_address = ADDRESS_KEY_ENDINGS.iter().any(|ending| letters.ends_with(ending))
            || suggestion::closest_spelling(key, [SERVERS_KEY]).is_some();
        // `metadata-quorum add-controller` takes a node's file, which has `controller.quorum.bootstrap.servers`.
        if is_address && Scope::Broker.find(key).is_none() {
            bail!("The property {key:?} selects no cluster. Use -b, --profile or {SERVERS_KEY}.");
        }
    }
    Ok(())
}

/// Returns a variable that the credentials refer to but that is not set. Kafka's provider would send the reference as the password.
fn find_unset_variable<'a>(io: &Io, properties: &'a Properties) -> Option<&'a str> {
    properties.get("config.providers.env.class")?;
    let references = properties.get("sasl.jaas.config")?.split("${env:").skip(1);
    references
        .filter_map(|rest| rest.split_once('}')?.0.rsplit(':').next())
        .find(|name| variable(io, name).is_none())
}

/// Returns the profile or the address for a command that specifies neither.
pub(crate) fn select_from_environment(io: &Io) -> Result<(Option<String>, Option<String>), Failure> {
    match (variable(io, "KLAMM_PROFILE"), variable(io, "KLAMM_BOOTSTRAP_SERVER")) {
        (Some(_), Some(_)) => bail!("KLAMM_PROFILE and KLAMM_BOOTSTRAP_SERVER are both set. Unset one of them."),
        (None, None) => Ok((
            ProfileStore::locate(io).map_or(Ok(None), |store| store.selected())?,
            None,
        )),
        (profile, servers) => Ok((profile.map(str::to_owned), servers.map(str::to_owned))),
    }
}

pub(crate) fn is_registry_key(key: &str) -> bool {
    ["schema.registry.", "basic.auth.", "bearer.auth."]
        .iter()
        .any(|prefix| key.starts_with(prefix))
}

/// Returns whether a script with Kafka's name has started the process.
pub(crate) fn is_kafka_script(io: &Io) -> bool {
    variable(io, "KLAMM_KAFKA_SCRIPT").is_some()
}

fn variable<'a>(io: &'a Io, name: &str) -> Option<&'a str> {
    io.environment.variable(name).filter(|value| !value.is_empty())
}

pub(crate) const SERVERS_KEY: &str = "bootstrap.servers";
pub(crate) const DEFAULT_SERVERS: &str = "localhost:9092";
pub(crate) const LIBRDKAFKA_SERVERS_KEY: &str = "metadata.broker.list";
/// The last letters of the keys that hold an address, in lowercase and without punctuation.
const ADDRESS_KEY_ENDINGS: [&str; 4] = [
    "bootstrapservers",
    "bootstrapserver",
    "bootstrapcontrollers",
    "brokerlist",
];
const RPK_KEYS: [(&str, &str); 6] = [
    ("brokers", "-b HOST:PORT"),
    ("user", "`klamm profile create --user NAME`"),
    ("pass", "`klamm profile create --user NAME`"),
    ("tls.enabled", "`klamm profile create --tls`"),
    ("tls.ca", "`klamm profile create --ca FILE`"),
    ("registry.hosts", "`klamm profile create --registry URL`"),
];
const HEADING: &str = "Cluster";
pub(crate) const PROFILE_WITH_ADDRESS: &str = "--profile cannot be combined with an address in an option or in bootstrap.servers, \
    because a profile's credentials are only for its own cluster. Omit one of them.";

#[cfg(test)]
mod tests;
