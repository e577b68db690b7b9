//! `kafka-groups`: lists groups of all types.

use klamm_protocol::messages::list_groups_response::ListedGroup;

use crate::admin;
use crate::common_options;
use crate::failure::{Failure, Outcome, bail_usage};
use crate::group_listing;
use crate::java;
use crate::json_output::{self, JSON};
use crate::options::{Opt, Options, flag, text};
use crate::terminal::Terminal;

pub(crate) const OPTIONS: &[Opt] = &[
    common_options::REQUIRED_BOOTSTRAP_SERVER,
    common_options::ADMIN_CONFIG,
    flag("list", "List the groups."),
    text(
        "group-type",
        "type",
        "List only groups of this type: 'classic', 'consumer', 'share' or 'streams'.",
    ),
    text("protocol", "protocol", "List only groups with this protocol type."),
    flag(
        "consumer",
        "List only consumer groups: groups of type 'consumer', and classic groups whose protocol type is 'consumer' or empty.",
    ),
    flag("share", "List only share groups."),
    flag("streams", "List only streams groups."),
    JSON,
];

const ABOUT: &str = "This tool helps to list groups of all types.";
const TYPES: [&str; 4] = ["Classic", "Consumer", "Share", "Streams"];

pub(crate) async fn run(args: &[String], terminal: &mut Terminal<'_>) -> Outcome {
    let options = Options::parse_with_usage_errors(OPTIONS, args)?;
    options.handle_help_and_version(ABOUT, terminal)?;
    if !options.has("bootstrap-server") {
        bail_usage!("Missing required option(s) [bootstrap-server]");
    }
    if !options.has("list") {
        bail_usage!("Command must include exactly one action: --list.");
    }
    let filter = Filter::from_options(&options)?;
    let admin = admin::from_options(&options, terminal)?;
    if options.has("json") {
        let mut groups = group_listing::list_groups(&admin, &[], &[]).await?;
        groups.retain(|group| filter.matches(group));
        return json_output::print_groups(groups, terminal);
    }
    match group_listing::list_groups(&admin, &[], &[]).await {
        Ok(groups) => print(&groups, &filter, terminal),
        Err(error) => {
            let message = java::error_message(&error);
            terminal.line(format!("Error while executing groups command : {message}"))?;
            Err(Failure::Reported)
        }
    }
}

fn print(groups: &[ListedGroup], filter: &Filter, terminal: &mut Terminal<'_>) -> Outcome {
    let rows: Vec<[&str; 3]> = (groups.iter())
        .filter(|group| filter.matches(group))
        .map(|group| {
            [
                group.group_id.as_str(),
                group.group_type.as_str(),
                group.protocol_type.as_str(),
            ]
        })
        .collect();
    let width = rows.iter().flatten().map(|text| text.len()).max().unwrap_or(0).max(20);
    terminal.line(format!("{:<width$} {:<width$} {:<width$}", "GROUP", "TYPE", "PROTOCOL"))?;
    for [group, kind, protocol] in rows {
        terminal.line(format!("{group:<width$} {kind:<width$} {protocol:<width$} "))?;
    }
    Ok(())
}

/// Which groups are listed.
enum Filter {
    All,
    Type(&'static str, Option<String>),
    Protocol(String),
    Consumer,
}

impl Filter {
    fn from_options(options: &Options) -> Result<Self, Failure> {
        let protocol = options.value("protocol")?.map(str::to_owned);
        if let Some(name) = options.value("group-type")? {
            let known = TYPES.into_iter().find(|known| known.eq_ignore_ascii_case(name));
            let kind = known.ok_or_else(|| Failure::message("--group-type must be a valid group type."))?;
            return Ok(Self::Type(kind, protocol));
        }
        Ok(match protocol {
            Some(protocol) => Self::Protocol(protocol),
            None if options.has("consumer") => Self::Consumer,
            None if options.has("share") => Self::Type("Share", None),
            None if options.has("streams") => Self::Type("Streams", None),
            None => Self::All,
        })
    }

    fn matches(&self, group: &ListedGroup) -> bool {
        let protocol = group.protocol_type.as_str();
        match self {
            Self::All => true,
            Self::Type(kind, requested) => {
                group.group_type == *kind && requested.as_deref().is_none_or(|requested| requested == protocol)
            }
            Self::Protocol(requested) => protocol == requested,
            Self::Consumer => matches!(protocol, "consumer" | "") || group.group_type == "Consumer",
        }
    }
}
