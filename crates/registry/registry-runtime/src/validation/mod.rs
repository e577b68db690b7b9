//! Validates produced records against the registry: their schema IDs, and optionally their payloads.
//!
//! A batch goes through the [`Stage`]s until one of them decides. The local state is enough to accept a schema. A
//! rejection needs a barrier, because another node may have just registered the schema.
//!
//! A schema that the thread has already accepted needs no allocation and no access to the shared state, except for reading
//! its generation.

mod accepted_schemas;
mod inspector;
mod lookup;
mod metrics;
mod parsed_schemas;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use klamm_io::sharding::Striped;
use klamm_io::{Io, Monotonic, time};
use parking_lot::Mutex;

use self::accepted_schemas::AcceptedSchemas;
use self::parsed_schemas::ParsedSchemas;
use crate::Registry;

pub use inspector::{SchemaInspector, ValidatedTopic};

/// A broker's validator. It has no caches or metrics, and does not start the registry, until a topic needs it.
pub struct SchemaValidator {
    io: Io,
    registry: Registry,
    state: OnceLock<Arc<ValidatorState>>,
}

/// The attempts to validate a batch, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// On a network thread, which parses neither schemas nor payloads.
    Inline,
    /// On a compute thread.
    Offloaded,
    /// On a compute thread, after [`SchemaValidator::barrier`] has succeeded.
    AfterBarrier,
}

/// One stage of the validation of batches that arrived together.
pub struct ValidationPass<'a> {
    validator: &'a SchemaValidator,
    state: &'a ValidatorState,
    stage: Stage,
    /// The registry's generation before the first lookup.
    generation: u64,
    deadline: Option<Monotonic>,
}

#[derive(Default)]
struct ValidatorState {
    accepted: Striped<Mutex<AcceptedSchemas>>,
    parsed: Mutex<ParsedSchemas>,
    rejected_records: AtomicU64,
    undecided_batches: AtomicU64,
}

impl SchemaValidator {
    pub fn new(io: &Io, registry: Registry) -> Self {
        Self {
            io: io.clone(),
            registry,
            state: OnceLock::new(),
        }
    }

    pub fn start_pass(&self, stage: Stage) -> ValidationPass<'_> {
        ValidationPass {
            validator: self,
            state: self.state(),
            stage,
            generation: self.registry.generation(),
            deadline: (stage != Stage::Inline).then(|| self.io.clock.monotonic().plus(PASS_DURATION_MAX)),
        }
    }

    /// Waits until this broker has every schema that was registered before the call. The error is the reason for a producer.
    pub async fn barrier(&self, timeout: Duration) -> Result<(), String> {
        match time::timeout(timeout, self.registry.barrier()).await {
            Ok(result) => result.map_err(|error| error.to_string()),
            Err(_) => Err("reading the topic of the schema registry timed out".to_owned()),
        }
    }

    /// Counts a batch that its producer must retry.
    pub fn count_undecided(&self) {
        self.state().undecided_batches.fetch_add(1, Ordering::Relaxed);
    }

    fn state(&self) -> &ValidatorState {
        self.state.get_or_init(|| {
            let state = Arc::new(ValidatorState::default());
            self.io.metrics.register(&state);
            state
        })
    }
}

/// The time after which a pass starts no further lookup or payload check.
const PASS_DURATION_MAX: Duration = Duration::from_secs(5);
