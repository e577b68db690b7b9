//! Describes a metadata change with the client that requested it, which a broker keeps in memory for the console.

use klamm_audit::Change;
use klamm_channels::RecentChange;
use klamm_types::Timestamp;

use super::requester::Requester;

pub(super) fn describe_change(at: Timestamp, requester: &Requester<'_>, change: &Change) -> RecentChange {
    let truncate = |text: &str| text[..text.floor_char_boundary(NAME_BYTES_MAX)].to_owned();
    RecentChange {
        at: at.0,
        activity: match change.details.get("election") {
            Some(_) => RecentChange::ELECTION.to_owned(),
            None => format!("{:?}", change.activity),
        },
        kind: change.kind.to_owned(),
        name: truncate(&change.name),
        principal: truncate(requester.principal.unwrap_or_default()),
        client_id: truncate(&String::from_utf8_lossy(requester.client_id.unwrap_or_default())),
        address: requester.peer.ip().to_canonical().to_string(),
    }
}

/// Maximum number of changes that a broker keeps.
pub(super) const RECENT_CHANGES_MAX: usize = 256;
/// Maximum length of a stored resource name. Every valid topic name fits.
const NAME_BYTES_MAX: usize = 256;
