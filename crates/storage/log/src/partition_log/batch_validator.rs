//! Validates batches without borrowing the log: verifies the checksum, inspects compressed records, and recompresses them if
//! the topic requires another codec. The log only has to assign offsets afterwards.

use std::sync::Arc;

use klamm_io::Clock;
use klamm_records::validate::{self, Budget, CheckedBatch, RecordInspector};
use klamm_types::TopicPartition;

use super::append::AppendOrigin;
use crate::error::{LogError, Result};
use crate::log_config::LogConfig;

/// A snapshot of one log's validation rules, usable without borrowing the log. After a topic configuration change, callers must
/// get a new validator from the log.
#[derive(Debug)]
pub struct BatchValidator {
    partition: TopicPartition,
    config: Arc<LogConfig>,
    clock: Arc<dyn Clock>,
}

impl BatchValidator {
    pub(super) fn new(partition: TopicPartition, config: Arc<LogConfig>, clock: Arc<dyn Clock>) -> Self {
        Self {
            partition,
            config,
            clock,
        }
    }

    /// Validates a batch for a leader append. Pass the result and the same bytes to [`PartitionLog::append_checked`].
    ///
    /// [`PartitionLog::append_checked`]: super::PartitionLog::append_checked
    pub fn check(&self, batch: &mut [u8], origin: AppendOrigin) -> Result<CheckedBatch> {
        Ok(validate::check(batch, &self.context(origin))?)
    }

    /// Like [`Self::check`], but returns `None` and changes nothing if the work exceeds the budget.
    pub fn check_within_budget(
        &self,
        budget: &mut Budget,
        batch: &mut [u8],
        origin: AppendOrigin,
    ) -> Option<Result<CheckedBatch>> {
        let checked = validate::check_within_budget(budget, batch, &self.context(origin))?;
        Some(checked.map_err(LogError::from))
    }

    /// Like [`Self::check`] for a client's batch, but also passes each record to `inspector`. Returns `None` and changes
    /// nothing if the work exceeds the budget or the inspector cannot decide.
    pub fn check_and_inspect(
        &self,
        budget: Option<&mut Budget>,
        batch: &mut [u8],
        inspector: &mut dyn RecordInspector,
    ) -> Option<Result<CheckedBatch>> {
        let checked = validate::check_and_inspect(budget, batch, &self.context(AppendOrigin::Client), inspector)?;
        Some(checked.map_err(LogError::from))
    }

    fn context(&self, origin: AppendOrigin) -> validate::ValidationContext<'_> {
        validate::ValidationContext {
            partition: &self.partition,
            origin: match origin {
                AppendOrigin::Client => validate::AppendOrigin::Client,
                _ => validate::AppendOrigin::Coordinator,
            },
            now: self.clock.wall(),
            rules: &self.config.rules,
        }
    }
}
