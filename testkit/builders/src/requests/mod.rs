//! Builders of common requests, most of them about one topic or partition.
//!
//! Fields without a parameter can be set with struct update syntax: `FetchRequest { min_bytes: 1, ..requests::fetch(…) }`.

mod admin;
mod groups;
mod records;
mod transactions;

pub use admin::*;
pub use groups::*;
pub use records::*;
pub use transactions::*;

use klamm_types::Uuid;

/// A topic's name, its ID, or both. The version of the request determines which of them is encoded.
pub struct Topic {
    name: String,
    id: Uuid,
}

impl From<(&str, Uuid)> for Topic {
    fn from((name, id): (&str, Uuid)) -> Self {
        let name = name.to_owned();
        Self { name, id }
    }
}

impl From<&str> for Topic {
    fn from(name: &str) -> Self {
        Self::from((name, Uuid::ZERO))
    }
}

impl From<Uuid> for Topic {
    fn from(id: Uuid) -> Self {
        Self::from(("", id))
    }
}
