//! Lists groups as Kafka's tools print them: with capitalized types, in the order of Java's `HashMap`.

use klamm_client::{Admin, ClientError};
use klamm_protocol::messages::list_groups_response::ListedGroup;

use crate::failure::{Failure, Outcome};
use crate::group_table::GroupTable;
use crate::options::Options;
use crate::terminal::Terminal;
use crate::{java, json_output};

/// The groups that one tool manages.
#[derive(Clone, Copy, Debug)]
pub(crate) enum GroupKind {
    /// Consumer groups of either protocol, including groups that only commit offsets.
    Consumer,
    Share,
    Streams,
}

impl GroupKind {
    /// Lists the groups of this kind. An empty filter selects all of them. Only consumer groups have several `types`.
    pub(crate) async fn list(
        self,
        admin: &Admin,
        states: &[String],
        types: &[String],
    ) -> Result<Vec<ListedGroup>, ClientError> {
        let group_type = match self {
            Self::Share => "share",
            Self::Streams => "streams",
            Self::Consumer => {
                let mut listed = list_groups(admin, states, types).await?;
                listed.retain(|group| matches!(group.protocol_type.as_str(), "" | "consumer"));
                return Ok(listed);
            }
        };
        list_groups(admin, states, &[group_type.to_owned()]).await
    }

    /// Returns the IDs of the groups that `--group` or `--all-groups` selects.
    pub(crate) async fn requested_groups(self, admin: &Admin, options: &Options) -> Result<Vec<String>, Failure> {
        if !options.has("all-groups") {
            return Ok(options.values("group").map(str::to_owned).collect());
        }
        let listed = self.list(admin, &[], &[]).await?;
        Ok(listed.into_iter().map(|group| group.group_id).collect())
    }

    /// Implements `--list` for a tool without `--type`.
    pub(crate) async fn print_list(
        self,
        admin: &Admin,
        known_states: &[&str],
        options: &Options,
        terminal: &mut Terminal<'_>,
    ) -> Outcome {
        let states = parse_names(options.value("state")?, known_states, "state", "states")?;
        let groups = self.list(admin, &states, &[]).await?;
        if options.has("json") {
            return json_output::print_groups(groups, terminal);
        }
        if !options.has("state") {
            return Ok(groups.iter().try_for_each(|group| terminal.line(&group.group_id))?);
        }
        GroupTable::new(groups.as_slice())
            .fitted("GROUP", |group| group.group_id.as_str())
            .fixed("STATE", 0, |group| &group.group_state)
            .print(terminal)
    }
}

/// Parses a list of names, ignoring case, and returns them in Kafka's spelling.
pub(crate) fn parse_names(
    list: Option<&str>,
    known: &[&str],
    list_name: &str,
    plural_name: &str,
) -> Result<Vec<String>, Failure> {
    let Some(list) = list.filter(|list| !list.is_empty()) else {
        return Ok(Vec::new());
    };
    let names = list.split(',').map(|name| {
        let found = known.iter().find(|known| known.eq_ignore_ascii_case(name.trim()));
        found.map(|name| (*name).to_owned())
    });
    let names: Option<Vec<String>> = names.collect();
    names.ok_or_else(|| {
        Failure::usage(format!(
            "Invalid {list_name} list '{list}'. Valid {plural_name} are: {}",
            known.join(", ")
        ))
    })
}

/// Lists the groups on all brokers. The state and type filters are sent to the brokers and applied there.
pub(crate) async fn list_groups(
    admin: &Admin,
    states: &[String],
    types: &[String],
) -> Result<Vec<ListedGroup>, ClientError> {
    let mut groups = admin.list_groups(states, types).await?;
    for group in &mut groups {
        group.group_type = capitalize(&group.group_type);
    }
    java::sort_in_hash_order(&mut groups, 16, |group| java::hash_text(&group.group_id));
    Ok(groups)
}

/// Returns the group's type (`Classic`, `Consumer`, `Share` or `Streams`), or `None` if the group does not exist.
pub(crate) async fn group_type(admin: &Admin, group: &str) -> Result<Option<String>, ClientError> {
    let mut groups = list_groups(admin, &[], &[]).await?.into_iter();
    Ok(groups
        .find(|listed| listed.group_id == group)
        .map(|listed| listed.group_type))
}

/// Capitalizes a group type for display. Brokers report it in lower case.
fn capitalize(text: &str) -> String {
    let mut chars = text.chars();
    let first = chars.next().map(|c| c.to_ascii_uppercase());
    first.into_iter().chain(chars).collect()
}
