//! Keeps new IDs apart from those of a mirror's source.
//!
//! Mirrored records, and clients that have moved, can use IDs that the source assigned and that this registry has never seen.
//! The source may be lost, so its highest ID is unknown. The first new ID therefore skips far ahead, once for each mirror.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::RegistryState;

/// The number above which all contexts assign their new IDs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct IdFloor {
    pub(crate) id: i32,
    /// The IDs of the mirrors for which the floor was raised.
    mirrors: BTreeSet<u64>,
}

impl IdFloor {
    /// Returns the floor to store before the next ID is assigned, or `None` if the stored one covers all `mirrors`.
    pub(crate) fn raise(state: &RegistryState, mirrors: &BTreeSet<u64>) -> Option<Self> {
        let stored = state.id_floor.clone().unwrap_or_default();
        // A mirror's ID is random. It separates two copies of one source, and a source that has raised its own floor.
        let step = mirrors.difference(&stored.mirrors).next()? % STEPS;
        let gap = GAP_MIN + STEP_SIZE * step as i32;
        // A context that has nearly used up its IDs must not exhaust the others.
        let highest = state.ids.contexts().map(|context| state.ids.highest(context));
        let highest = highest.filter(|id| *id <= SHARED_ID_MAX).fold(stored.id, i32::max);
        Some(Self {
            id: highest.max(FLOOR_MIN).saturating_add(gap),
            mirrors: mirrors.clone(),
        })
    }
}

/// No registry reaches this ID by counting from 1.
const FLOOR_MIN: i32 = 1_000_000_000;
const SHARED_ID_MAX: i32 = 2_000_000_000;
/// The number of IDs that a source can have assigned after the last copied one without a collision.
const GAP_MIN: i32 = 1_000_000;
const STEPS: u64 = 10_000;
const STEP_SIZE: i32 = 1000;
