//! `klamm profile create`: converts options to client properties, and saves them once they have worked.

use std::path::Path;

use klamm_client::ClientError;
use klamm_config::Properties;
use klamm_registry_client::URL_KEY;

use super::{Session, prompt};
use crate::admin::CLUSTER_ID_KEY;
use crate::connection::profiles::ProfileStore;
use crate::connection::{
    ClusterTarget, LIBRDKAFKA_SERVERS_KEY, SERVERS_KEY, is_registry_key, read_properties, servers_of,
};
use crate::failure::{Failure, Outcome, bail, failure};
use crate::registry_locator::{CREDENTIALS_SOURCE_KEY, INHERITED_CREDENTIALS};
use crate::terminal::{Terminal, printable};
use crate::{client_keys, properties};

#[derive(clap::Args)]
pub(super) struct CreateArgs {
    pub(super) name: String,
    /// The brokers
    #[arg(short, long, value_name = "HOST:PORT,...")]
    bootstrap_server: Option<String>,
    /// Copy the connection settings from the properties file of a Java client or of kcat
    #[arg(long, alias = "command-config", value_name = "FILE")]
    from: Option<String>,
    /// Use TLS, and trust the system's certificate authorities
    #[arg(long)]
    tls: bool,
    /// Use TLS, and trust the certificates in this PEM file
    #[arg(long, value_name = "FILE")]
    ca: Option<String>,
    /// Authenticate as this user, with a password from a prompt or from standard input
    #[arg(short, long, value_name = "NAME")]
    user: Option<String>,
    /// Do not store the password; every command reads it from this environment variable
    #[arg(long, value_name = "VARIABLE", requires = "user")]
    password_env: Option<String>,
    /// The SASL mechanism [default: the SCRAM mechanism that works]
    #[arg(long, requires = "user", ignore_case = true, value_parser = [SHA_256, SHA_512, "PLAIN"])]
    mechanism: Option<String>,
    /// The schema registry, which receives the same credentials if it uses HTTPS or is the brokers' own [default: the brokers' own]
    #[arg(long, value_name = "URL")]
    registry: Option<String>,
    /// Any other client property; can be repeated
    #[arg(short = 'X', long, value_name = "KEY=VALUE")]
    command_property: Vec<String>,
    /// Replace an existing profile
    #[arg(long)]
    replace: bool,
    /// Keep the current selection
    #[arg(long)]
    no_select: bool,
}

/// Creates the profile, and returns the sentence that reports it.
pub(super) async fn create(
    args: &CreateArgs,
    store: &ProfileStore,
    terminal: &mut Terminal<'_>,
) -> Result<String, Failure> {
    let name = &args.name;
    if terminal.io.disk.exists(&store.path(name)?)? && !args.replace {
        bail!("The profile '{name}' already exists. Add --replace to replace it.");
    }
    let mut properties = read_connection_properties(args, terminal)?;
    let Some(servers) = servers_of(&terminal.io, &properties)? else {
        bail!("The profile needs an address. Add -b HOST:PORT, or --from with a file that has {SERVERS_KEY}.");
    };
    add_security(args, &mut properties, terminal)?;
    let mut target = ClusterTarget {
        servers,
        profile: Some(name.clone()),
        properties,
        ..ClusterTarget::default()
    };
    let guesses_mechanism = args.user.is_some() && !target.properties.contains(MECHANISM_KEY);
    if guesses_mechanism {
        target.properties.set(MECHANISM_KEY, SHA_512);
    }
    let mut tested = test_connection(&target, terminal).await;
    // PLAIN is never tried, because it reveals the password to the server.
    if guesses_mechanism && let Err(Failure::Client(first @ ClientError::Authentication { .. })) = tested {
        target.properties.set(MECHANISM_KEY, SHA_256);
        tested = test_connection(&target, terminal).await.map_err(|second| match second {
            Failure::Client(second) => failure!("{first}; {second}"),
            other => other,
        });
    }
    let id = tested.map_err(|failure| {
        failure!("The profile was not saved, because its test failed: {}\nCheck the address, --tls or --ca FILE for TLS, and --user NAME for SASL.", printable(&failure.to_string()))
    })?;
    test_registry(&target, terminal).await.map_err(|failure| {
        let reason = printable(&failure.to_string()).to_string();
        failure!("The profile was not saved, because its schema registry failed the test: {reason}\nCheck --registry, which needs a URL such as https://registry:8081.")
    })?;
    target.properties.set(CLUSTER_ID_KEY, id);
    store.write(name, &target.properties)?;
    if args.no_select {
        return Ok(format!("Created the profile {target}."));
    }
    store.select(Some(name))?;
    Ok(format!("Created and selected the profile {target}."))
}

/// Connects to the cluster and to a specified registry, and returns the cluster ID.
async fn test_connection(target: &ClusterTarget, terminal: &Terminal<'_>) -> Result<String, Failure> {
    Ok(Session::new(target.clone(), terminal)?.cluster_id().await?)
}

async fn test_registry(target: &ClusterTarget, terminal: &Terminal<'_>) -> Result<(), Failure> {
    if target.properties.contains(URL_KEY) {
        let session = Session::new(target.clone(), terminal)?;
        session.registry().await?.subjects().await?;
    }
    Ok(())
}

fn read_connection_properties(args: &CreateArgs, terminal: &mut Terminal<'_>) -> Result<Properties, Failure> {
    let mut properties = Properties::new();
    let mut omitted = Properties::new();
    let file = match &args.from {
        Some(path) => properties::load_java_or_kcat(path, terminal)?,
        None => Properties::new(),
    };
    // An application's group.id or transactional.id would make every command disturb that application.
    for property in convert_librdkafka_keys(&file).iter() {
        let key = property.key.as_str();
        let is_copied = is_registry_key(key) || CONNECTION_KEY_PREFIXES.iter().any(|prefix| key.starts_with(prefix));
        let destination = if is_copied { &mut properties } else { &mut omitted };
        destination.set(key, property.value.as_str());
    }
    for warning in client_keys::warnings(&omitted) {
        terminal.error_line(format!("WARN {warning}"))?;
    }
    properties.extend(&convert_librdkafka_keys(&read_properties(
        None,
        &args.command_property,
        terminal,
    )?));
    for (key, value) in [
        (SERVERS_KEY, args.bootstrap_server.clone()),
        (URL_KEY, args.registry.clone()),
        (MECHANISM_KEY, args.mechanism.as_deref().map(str::to_uppercase)),
        ("ssl.truststore.location", args.ca.clone()),
        ("ssl.truststore.type", args.ca.as_ref().map(|_| "PEM".to_owned())),
    ] {
        if let Some(value) = value {
            properties.set(key, value);
        }
    }
    // Later commands run in other directories.
    for property in properties.clone().iter() {
        let path = property.value.trim();
        if [".location", ".file"]
            .iter()
            .any(|ending| property.key.ends_with(ending))
            && !path.is_empty()
            && !path.starts_with("${")
        {
            properties.set(
                &property.key,
                terminal.io.disk.absolute(Path::new(path)).display().to_string(),
            );
        }
    }
    let absolute = |path: &str| terminal.io.disk.absolute(Path::new(path)).display().to_string();
    let entry = properties.get("sasl.jaas.config");
    if let Some(entry) = entry.and_then(|entry| klamm_sasl::resolve_kerberos_paths(entry, absolute)) {
        properties.set("sasl.jaas.config", entry);
    }
    Ok(properties)
}

fn add_security(args: &CreateArgs, properties: &mut Properties, terminal: &mut Terminal<'_>) -> Outcome {
    let given = properties
        .get("security.protocol")
        .unwrap_or("PLAINTEXT")
        .trim()
        .to_uppercase();
    let mut protocol = if args.tls || args.ca.is_some() {
        given.replace("PLAINTEXT", "SSL")
    } else {
        given
    };
    if let Some(user) = &args.user {
        protocol = format!("SASL_{}", protocol.trim_start_matches("SASL_"));
        let password = match &args.password_env {
            Some(variable) => refer_to_variable(variable, properties, terminal)?,
            None => prompt::read_password(user, terminal)?,
        };
        set_credentials(properties, user, &password);
    }
    if args.registry.is_some() && protocol != "PLAINTEXT" {
        properties::set_default(properties, CREDENTIALS_SOURCE_KEY, INHERITED_CREDENTIALS);
    }
    properties.set("security.protocol", protocol);
    Ok(())
}

fn set_credentials(properties: &mut Properties, user: &str, password: &str) {
    let is_plain = properties.get(MECHANISM_KEY).map(str::trim) == Some("PLAIN");
    let module = if is_plain {
        "plain.PlainLoginModule"
    } else {
        "scram.ScramLoginModule"
    };
    let [user, password] = [user, password].map(|text| text.replace('\\', r"\\").replace('"', "\\\""));
    properties.set(
        "sasl.jaas.config",
        format!(r#"org.apache.kafka.common.security.{module} required username="{user}" password="{password}";"#),
    );
}

/// Replaces librdkafka's keys for the address, the CA and a password with those of the Java client.
fn convert_librdkafka_keys(given: &Properties) -> Properties {
    let mut converted = given.clone();
    for (key, java_key) in [
        (LIBRDKAFKA_SERVERS_KEY, SERVERS_KEY),
        ("sasl.mechanisms", MECHANISM_KEY),
        ("ssl.ca.location", "ssl.truststore.location"),
    ] {
        if let Some(value) = given.get(key) {
            converted.remove(key);
            properties::set_default(&mut converted, java_key, value);
        }
    }
    if given.contains("ssl.ca.location") && !given.contains("ssl.truststore.location") {
        converted.set("ssl.truststore.type", "PEM");
    }
    if let (Some(user), Some(password)) = (given.get("sasl.username"), given.get("sasl.password"))
        && !given.contains("sasl.jaas.config")
    {
        converted.remove("sasl.username");
        converted.remove("sasl.password");
        set_credentials(&mut converted, user, password);
    }
    converted
}

/// Enables Kafka's provider for environment variables, and returns the reference to `variable`.
fn refer_to_variable(variable: &str, properties: &mut Properties, terminal: &Terminal<'_>) -> Result<String, Failure> {
    match terminal.io.environment.variable(variable) {
        // The name is not quoted, because it is the password itself after `--password-env $PASSWORD`.
        None | Some("") => {
            bail!("The variable of --password-env is not set. Export it, and pass its name without a $.")
        }
        Some(password) if password.contains(['"', '\\']) => {
            bail!(
                "A password with a double quote or a backslash cannot come from a variable. Omit --password-env to store it."
            )
        }
        Some(_) => {}
    }
    let others = properties
        .get("config.providers")
        .unwrap_or_default()
        .split(',')
        .map(str::trim);
    let providers = Vec::from_iter(others.filter(|name| !matches!(*name, "" | "env")).chain(["env"])).join(",");
    properties.set("config.providers", providers);
    properties.set(
        "config.providers.env.class",
        "org.apache.kafka.common.config.provider.EnvVarConfigProvider",
    );
    Ok(format!("${{env:{variable}}}"))
}

const MECHANISM_KEY: &str = "sasl.mechanism";
const SHA_256: &str = "SCRAM-SHA-256";
const SHA_512: &str = "SCRAM-SHA-512";
const CONNECTION_KEY_PREFIXES: [&str; 9] = [
    SERVERS_KEY,
    CLUSTER_ID_KEY,
    "config.providers",
    "default.api.timeout.ms",
    "request.timeout.ms",
    "retry.backoff.",
    "sasl.",
    "security.",
    "ssl.",
];
