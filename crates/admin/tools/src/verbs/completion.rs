//! Prints the names that can follow a partial command line, for the shell completion scripts.
//!
//! The exit code is 1 if the next word is no name. An unreachable cluster yields no names after a short wait.

use std::time::Duration;

use klamm_io::time;

use super::{Session, select_tool, topic, user, verb_commands, verb_name};
use crate::catalog::Tool;
use crate::connection::ConnectionArgs;
use crate::connection::profiles::ProfileStore;
use crate::connection::tool_arguments::take_option;
use crate::failure::{Failure, Outcome};
use crate::terminal::Terminal;

/// `words` are the complete words after `klamm`.
pub(super) async fn run(words: &[String], terminal: &mut Terminal<'_>) -> Outcome {
    let names = if words.last().is_some_and(|word| word == "--profile") {
        ProfileStore::open(&terminal.io)?.names()?
    } else {
        let mut words = words.to_vec();
        let connection = ConnectionArgs {
            profile: take_option(&mut words, "--profile")?,
            bootstrap_server: take_option(&mut words, "--bootstrap-server")?.or(take_option(&mut words, "-b")?),
            command_config: take_option(&mut words, "--command-config")?,
            command_property: Vec::new(),
        };
        let kind = next_value_name(&words, terminal)
            .filter(|kind| KINDS.contains(&kind.as_str()))
            .ok_or(Failure::Reported)?;
        let listed = time::timeout(TIMEOUT, Box::pin(list_names(&kind, &connection, terminal))).await;
        listed.ok().and_then(Result::ok).unwrap_or_default()
    };
    for name in names.iter().filter(|name| !name.contains(char::is_control)) {
        terminal.line(name)?;
    }
    Ok(())
}

/// Returns the placeholder that the help has for the next word, such as `TOPIC`.
fn next_value_name(words: &[String], terminal: &Terminal<'_>) -> Option<String> {
    let (first, rest) = words.split_first()?;
    if let Some(tool) = select_tool(first, rest, terminal) {
        return Tool::find(tool)
            .and(rest.last()?.strip_prefix("--"))
            .map(str::to_uppercase);
    }
    let root = verb_commands().ignore_errors(true);
    let line = ["klamm", verb_name(first)]
        .into_iter()
        .chain(rest.iter().map(String::as_str))
        .chain([MARKER]);
    let mut matches = &root.clone().try_get_matches_from(line).ok()?;
    let mut command = &root;
    while let Some((name, inner)) = matches.subcommand() {
        command = command.find_subcommand(name)?;
        matches = inner;
    }
    let has_marker = |arg: &&clap::Arg| {
        matches
            .try_get_raw(arg.get_id().as_str())
            .ok()
            .flatten()
            .is_some_and(|mut values| values.any(|value| value == MARKER))
    };
    Some(
        command
            .get_arguments()
            .find(has_marker)?
            .get_value_names()?
            .first()?
            .to_string(),
    )
}

async fn list_names(kind: &str, connection: &ConnectionArgs, terminal: &Terminal<'_>) -> Result<Vec<String>, Failure> {
    if kind == "PROFILE" {
        return ProfileStore::open(&terminal.io)?.names();
    }
    let session = Session::open(connection, terminal)?;
    let admin = &session.admin;
    Ok(match kind {
        "TOPIC" => topic::list_names(admin).await?,
        "GROUP" => admin
            .list_groups(&[], &[])
            .await?
            .into_iter()
            .map(|group| group.group_id)
            .collect(),
        "USER" => user::list(admin).await?.into_keys().collect(),
        _ => session.registry().await?.subjects().await?,
    })
}

const KINDS: [&str; 5] = ["TOPIC", "GROUP", "USER", "SUBJECT", "PROFILE"];
/// The stand-in for the next word. No real argument can contain a NUL.
const MARKER: &str = "\0";
const TIMEOUT: Duration = Duration::from_secs(2);
