//! `klamm quota`: lists, sets and removes the quotas of users, client IDs and addresses.

use std::collections::BTreeMap;

use klamm_client::ClientError;
use klamm_record_text::units;
use serde_json::{Value, json};

use super::output::{Columns, Output, format_table};
use super::{Actions, Session};
use crate::client_quotas::{self, QuotaEntity};
use crate::failure::{Outcome, bail};
use crate::terminal::{Terminal, printable};
use crate::value_parsers::one_of;

#[derive(clap::Subcommand)]
pub(super) enum Action {
    /// List the quotas
    #[command(alias = "ls")]
    List,
    /// Set limits, which apply on each broker separately
    Set {
        #[command(flatten)]
        entity: EntityArgs,
        #[command(flatten)]
        limits: LimitArgs,
    },
    /// Remove limits
    #[command(aliases = ["rm", "delete"])]
    Remove {
        #[command(flatten)]
        entity: EntityArgs,
        /// The limits to remove [default: all]
        #[arg(value_name = "LIMIT", value_parser = one_of(LIMITS))]
        keys: Vec<&'static str>,
    },
}

#[derive(clap::Args)]
#[group(required = true)]
pub(super) struct EntityArgs {
    /// A user, such as alice or User:alice
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// A client ID, of --user or of all users
    #[arg(long, alias = "client", value_name = "ID")]
    client_id: Option<String>,
    /// An IP address, for --connections
    #[arg(long, alias = "ip", value_name = "IP", conflicts_with_all = ["user", "client_id", "default_user", "default_client_id"])]
    address: Option<String>,
    /// Each user without a quota of its own
    #[arg(long, conflicts_with = "user")]
    default_user: bool,
    /// Each client ID without a quota of its own
    #[arg(long, conflicts_with = "client_id")]
    default_client_id: bool,
    /// Each address without a quota of its own
    #[arg(long, conflicts_with_all = ["address", "user", "client_id", "default_user", "default_client_id"])]
    default_address: bool,
}

#[derive(clap::Args)]
#[group(required = true)]
pub(super) struct LimitArgs {
    /// Produced bytes per second, such as 10MB/s
    #[arg(long, value_name = "RATE", value_parser = parse_limit(0))]
    produce: Option<f64>,
    /// Consumed bytes per second
    #[arg(long, value_name = "RATE", value_parser = parse_limit(1))]
    consume: Option<f64>,
    /// Request time as a share of one thread, such as 50%
    #[arg(long, value_name = "PERCENT", value_parser = parse_limit(2))]
    request_time: Option<f64>,
    /// Created and deleted partitions per second
    #[arg(long, value_name = "RATE", value_parser = parse_limit(3))]
    partition_changes: Option<f64>,
    /// New connections per second, for an address
    #[arg(long, value_name = "RATE", value_parser = parse_limit(4))]
    connections: Option<f64>,
}

pub(super) async fn run(args: &Actions<Action>, session: &Session, terminal: &mut Terminal<'_>) -> Outcome {
    let output = &mut Output::new(terminal, args.json);
    let (entity, changes, done) = match &args.action {
        Action::List => return list(&client_quotas::read(&session.admin).await?, output),
        Action::Set { entity, limits } => {
            let values = [
                limits.produce,
                limits.consume,
                limits.request_time,
                limits.partition_changes,
                limits.connections,
            ];
            let changes = LIMITS
                .iter()
                .map(|(_, key)| *key)
                .zip(values)
                .filter(|(_, value)| value.is_some());
            (entity.to_entity(), Vec::from_iter(changes), "Set")
        }
        Action::Remove { entity, keys } => {
            let entity = entity.to_entity();
            let current = client_quotas::read(&session.admin)
                .await?
                .remove(&entity)
                .unwrap_or_default();
            let existing = LIMITS
                .iter()
                .map(|(_, key)| *key)
                .filter(|key| current.contains_key(*key));
            let changes = Vec::from_iter(
                existing
                    .filter(|key| keys.is_empty() || keys.contains(key))
                    .map(|key| (key, None)),
            );
            if changes.is_empty() {
                let subject = printable(&client_quotas::describe(&entity));
                bail!("There is no such quota for {subject}. To see the quotas, run: klamm quota list");
            }
            (entity, changes, "Removed")
        }
    };
    if changes
        .iter()
        .any(|(key, _)| (*key == LIMITS[4].1) != entity.contains_key("ip"))
    {
        bail!("Connections are limited per address, and everything else per user or client ID. Nothing was changed.");
    }
    session.name_profile(output.terminal)?;
    let change = client_quotas::to_change(&entity, changes.iter().copied());
    let mut results = client_quotas::alter(&session.admin, vec![change], false).await?;
    let result = results
        .pop_first()
        .map_or(Err(ClientError::Closed), |(_, result)| result);
    let subject = client_quotas::describe(&entity);
    if result.is_ok() && !args.json {
        let sentence = format!("{done} {} for {subject}.", describe_changes(&changes));
        output.terminal.line(printable(&sentence))?;
    } else {
        output.print_results(done, "quota of", vec![(subject, result)])?;
    }
    let set = Vec::from_iter(changes.iter().filter_map(|(key, value)| value.map(|_| *key)));
    if !set.is_empty() && !entity.contains_key("user") {
        warn_of_user_quotas(session, &set, output.terminal).await?;
    }
    Ok(())
}

/// Lists limits by their names, with the values of those that are set.
fn describe_changes(changes: &[(&str, Option<f64>)]) -> String {
    let limits = LIMITS.iter().filter_map(|(name, key)| {
        let (_, value) = changes.iter().find(|(changed, _)| changed == key)?;
        Some(value.map_or(name.to_string(), |value| format!("{name}={}", format_limit(key, value))))
    });
    Vec::from_iter(limits).join(", ")
}

/// Names a user quota that overrides one of the limits `keys` of a client ID.
async fn warn_of_user_quotas(session: &Session, keys: &[&str], terminal: &mut Terminal<'_>) -> Outcome {
    // Setting a quota does not need the permission to read them.
    let quotas = client_quotas::read(&session.admin).await.unwrap_or_default();
    let overriding = quotas
        .iter()
        .find(|(entity, limits)| entity.keys().eq(["user"]) && keys.iter().any(|key| limits.contains_key(*key)));
    let Some((entity, _)) = overriding else { return Ok(()) };
    terminal.error_line(printable(&format!(
        "A user's quota, such as that of {}, applies instead of a client ID's. To limit a client of such a user, add --user.",
        client_quotas::describe(entity)
    )))?;
    Ok(())
}

fn list(quotas: &BTreeMap<QuotaEntity, BTreeMap<String, f64>>, output: &mut Output<'_, '_>) -> Outcome {
    let to_row = |(entity, limits): (&QuotaEntity, &BTreeMap<String, f64>)| {
        let names = entity
            .iter()
            .map(|(kind, name)| (kind.clone(), json!(name.as_deref().unwrap_or("(default)"))));
        let values = limits
            .iter()
            .map(|(key, value)| (key.clone(), json!(format_limit(key, *value))));
        Value::from_iter(names.chain(values))
    };
    let items = Vec::from_iter(
        quotas
            .iter()
            .map(|(entity, limits)| json!({"entity": entity, "limits": limits})),
    );
    output.print(
        "quotas",
        &items,
        &[format_table(COLUMNS, &Vec::from_iter(quotas.iter().map(to_row)))],
    )
}

impl EntityArgs {
    fn to_entity(&self) -> QuotaEntity {
        let user = self
            .user
            .as_deref()
            .map(|name| name.strip_prefix("User:").unwrap_or(name));
        let parts = [
            ("user", user, self.default_user),
            ("client-id", self.client_id.as_deref(), self.default_client_id),
            ("ip", self.address.as_deref(), self.default_address),
        ];
        let selected = parts
            .into_iter()
            .filter(|(_, name, is_default)| name.is_some() || *is_default);
        selected
            .map(|(kind, name, _)| (kind.to_owned(), name.map(str::to_owned)))
            .collect()
    }
}

fn parse_limit(index: usize) -> impl Fn(&str) -> Result<f64, String> + Clone {
    move |text| units::parse_quota(LIMITS[index].1, text).map_err(|expected| format!("expected {expected}"))
}

fn format_limit(key: &str, value: f64) -> String {
    if key.ends_with("_byte_rate") {
        format!("{}/s", bytesize::ByteSize(value as u64))
    } else if key.ends_with("_percentage") {
        format!("{value}%")
    } else {
        format!("{value}/s")
    }
}

/// The name of each limit, and Kafka's key.
const LIMITS: [(&str, &str); 5] = [
    ("produce", "producer_byte_rate"),
    ("consume", "consumer_byte_rate"),
    ("request-time", "request_percentage"),
    ("partition-changes", "controller_mutation_rate"),
    ("connections", "connection_creation_rate"),
];
const COLUMNS: Columns<'_> = &[
    ("USER", "user"),
    ("CLIENT-ID", "client-id"),
    ("ADDRESS", "ip"),
    ("PRODUCE", LIMITS[0].1),
    ("CONSUME", LIMITS[1].1),
    ("REQUEST-TIME", LIMITS[2].1),
    ("PARTITION-CHANGES", LIMITS[3].1),
    ("CONNECTIONS", LIMITS[4].1),
];
pub(super) const EXAMPLES: &str = "Examples:
  klamm quota set --user reports --produce 5MB/s --consume 20MB/s
  klamm quota set --default-user --request-time 200%
  klamm quota remove --user reports produce";
