//! Rejects a change of a mirror's state that another change has overtaken.
//!
//! Mirrors store their state in the names of cluster-wide configs (`mirror/entry.rs`). The names alone cannot order a promotion and
//! its cancellation, because whichever arrives first must stay in effect. Each name has the revision after the one that its writer
//! has read, so the write can be conditional. A forwarding broker runs the same check, because the controller may be Apache Kafka.

use std::collections::BTreeMap;

use klamm_config::Overrides;
use klamm_config::keys::MIRROR_STATE_PREFIX;
use klamm_types::ErrorCode;

use crate::ApiError;

/// The fields of a name that defines a mirror's settings, or the state of one generation of its topic.
struct Revision<'a> {
    /// The IDs of the mirror, the topic and the generation. The last two are empty for a mirror's settings.
    subject: [&'a str; 3],
    number: u32,
    /// The encoded settings, or the topic's state.
    value: &'a str,
}

/// Compares the configs before and after a request. Fails if a new name contradicts a remaining one of the same or a later revision.
pub fn check_mirror_revisions(stored: &Overrides, requested: &Overrides) -> Result<(), ApiError> {
    let mut added: BTreeMap<_, Vec<Revision<'_>>> = BTreeMap::new();
    let new_names = requested.keys().filter(|name| !stored.contains_key(*name));
    for revision in new_names.filter_map(|name| Revision::parse(name)) {
        added.entry(revision.subject).or_default().push(revision);
    }
    let remaining = stored.keys().filter(|name| requested.contains_key(*name));
    for current in remaining.filter_map(|name| Revision::parse(name)) {
        let mut changes = added.get(&current.subject).into_iter().flatten();
        if changes.any(|change| change.number <= current.number && change.value != current.value) {
            let message = "Another command has changed the mirror. Check klamm mirror status, and repeat this command.";
            return Err(ApiError::new(ErrorCode::INVALID_UPDATE_VERSION, message));
        }
    }
    Ok(())
}

impl<'a> Revision<'a> {
    fn parse(name: &'a str) -> Option<Self> {
        let fields: Vec<&str> = name.strip_prefix(MIRROR_STATE_PREFIX)?.split('.').collect();
        let (subject, number, value) = match fields[..] {
            ["definition", mirror, number, settings] => ([mirror, "", ""], number, settings),
            ["topic", mirror, topic, generation, state, number, ..] => ([mirror, topic, generation], number, state),
            _ => return None,
        };
        Some(Self {
            subject,
            number: number.parse().ok()?,
            value,
        })
    }
}
