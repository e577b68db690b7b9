//! `kafka-client-metrics`: manages the subscriptions that select the metrics which clients push to the brokers (KIP-714).

use klamm_client::{Admin, ClientError, resource_type};
use serde_json::{Value, json};

use crate::configs::resources::list_resources;
use crate::failure::{Failure, Outcome, bail, bail_usage};
use crate::json_output::{self, JSON};
use crate::options::{Opt, Options, flag, text};
use crate::terminal::Terminal;
use crate::{admin, common_options, java};

pub(crate) const OPTIONS: &[Opt] = &[
    common_options::REQUIRED_BOOTSTRAP_SERVER,
    common_options::ADMIN_CONFIG,
    flag("alter", "Create or change a subscription."),
    flag("delete", "Delete a subscription."),
    flag("describe", "Describe one subscription, or all of them."),
    flag("list", "List the subscriptions."),
    text("name", "name", "The name of the subscription."),
    flag("generate-name", "Use a random UUID as the name."),
    text(
        "interval",
        "push interval",
        "The push interval in milliseconds. An empty value restores the default.",
    ),
    text(
        "match",
        "k1=v1,k2=v2",
        "Regular expressions that select clients by client_id, client_instance_id, client_software_name, \
         client_software_version, client_source_address or client_source_port.",
    ),
    text(
        "metrics",
        "m1,m2",
        "The prefixes of the metric names to push, or * for all metrics.",
    ),
    JSON,
];

const ABOUT: &str = "This tool helps to manipulate and describe client metrics configurations.";
/// The options that set a config, each with its key.
const SETTINGS: [(&str, &str); 3] = [("interval", "interval.ms"), ("match", "match"), ("metrics", "metrics")];

pub(crate) async fn run(args: &[String], terminal: &mut Terminal<'_>) -> Outcome {
    let options = Options::parse_with_usage_errors(OPTIONS, args)?;
    options.handle_help_and_version(ABOUT, terminal)?;
    check(&options)?;
    let is_json = json_output::is_requested(&options, &["list", "describe"])?;
    let admin = admin::from_options(&options, terminal)?;
    let outcome = if is_json {
        return print_json(&admin, &options, terminal).await;
    } else if options.has("alter") {
        alter(&admin, &options, terminal).await
    } else if options.has("delete") {
        delete(&admin, options.value("name")?.unwrap_or_default(), terminal).await
    } else if options.has("describe") {
        describe(&admin, options.value("name")?, terminal).await
    } else {
        let names = subscriptions(&admin, None).await;
        names.and_then(|names| Ok(terminal.line(names.join("\n"))?))
    };
    // Like Kafka's tool, print execution errors to standard output.
    let Err(Failure::Client(error)) = outcome else {
        return outcome;
    };
    terminal.line(format!(
        "Error while executing client metrics command : {}",
        java::error_message(&error)
    ))?;
    Err(Failure::Reported)
}

fn check(options: &Options) -> Outcome {
    if options.count(&["alter", "delete", "describe", "list"]) != 1 {
        bail_usage!("Command must include exactly one action: --alter, --delete, --describe or --list.");
    }
    if !options.has("bootstrap-server") {
        bail!("--bootstrap-server must be specified.");
    }
    options.exclude("list", &["name"])?;
    for action in ["delete", "describe", "list"] {
        options.exclude(action, &["generate-name", "interval", "match", "metrics"])?;
    }
    if options.has("alter") && options.has("name") == options.has("generate-name") {
        bail!("One of --name or --generate-name must be specified with --alter.");
    }
    if options
        .value("interval")?
        .is_some_and(|ms| !ms.is_empty() && ms.parse::<i32>().is_err())
    {
        bail!("Invalid interval value. Enter an integer, or leave empty to reset.");
    }
    if options.has("delete") && !options.has("name") {
        bail!("A client metrics resource name must be specified with --delete.");
    }
    Ok(())
}

async fn alter(admin: &Admin, options: &Options, terminal: &mut Terminal<'_>) -> Outcome {
    let name = options
        .value("name")?
        .map_or_else(|| terminal.io.random.uuid().to_string(), str::to_owned);
    let given = SETTINGS.iter().filter(|(option, _)| options.has(option));
    let changes = given.map(|(option, key)| {
        let items = options.values(option).flat_map(|list| list.split(','));
        let value = Vec::from_iter(items.filter(|item| !item.is_empty())).join(",");
        ((*key).to_owned(), (!value.is_empty()).then_some(value))
    });
    admin
        .alter_configs(resource_type::CLIENT_METRICS, &name, &Vec::from_iter(changes))
        .await?;
    Ok(terminal.line(format!("Altered client metrics config for {name}."))?)
}

/// Deletes all configs of a subscription, which removes the subscription.
async fn delete(admin: &Admin, name: &str, terminal: &mut Terminal<'_>) -> Outcome {
    let changes = fetch_configs(admin, name)
        .await?
        .into_iter()
        .map(|(key, _)| (key, None));
    admin
        .alter_configs(resource_type::CLIENT_METRICS, name, &Vec::from_iter(changes))
        .await?;
    Ok(terminal.line(format!("Deleted client metrics config for {name}."))?)
}

async fn describe(admin: &Admin, name: Option<&str>, terminal: &mut Terminal<'_>) -> Outcome {
    let names = subscriptions(admin, name).await?;
    if let Some(name) = name.filter(|_| names.is_empty()) {
        terminal.line(format!(
            "The client metric resource {name} doesn't exist and doesn't have dynamic config."
        ))?;
    }
    for name in names {
        terminal.line(format!("Client metrics configs for {name} are:"))?;
        for (key, value) in fetch_configs(admin, &name).await? {
            terminal.line(format!("  {key}={}", value.as_deref().unwrap_or("null")))?;
        }
    }
    Ok(())
}

async fn print_json(admin: &Admin, options: &Options, terminal: &mut Terminal<'_>) -> Outcome {
    let mut names = subscriptions(admin, options.value("name")?).await?;
    names.sort();
    let mut described = Vec::new();
    for name in names {
        described.push(if options.has("describe") {
            json!({"name": name, "configs": Value::from_iter(fetch_configs(admin, &name).await?)})
        } else {
            json!({"name": name})
        });
    }
    json_output::print_list("subscriptions", described, terminal)
}

/// Returns the names of the existing subscriptions, restricted to `name` if it is given.
async fn subscriptions(admin: &Admin, name: Option<&str>) -> Result<Vec<String>, Failure> {
    let mut names = list_resources(admin, resource_type::CLIENT_METRICS).await?;
    names.retain(|existing| name.is_none_or(|name| name == existing));
    Ok(names)
}

/// Returns a subscription's configs, including defaults, in the order of Java's map.
async fn fetch_configs(admin: &Admin, name: &str) -> Result<Vec<(String, Option<String>)>, ClientError> {
    let mut configs = admin
        .describe_configs(resource_type::CLIENT_METRICS, name, false)
        .await?;
    java::sort_in_hash_order(&mut configs, 16, |config| java::hash_text(&config.name));
    Ok(configs.into_iter().map(|config| (config.name, config.value)).collect())
}
