//! Applies a caller's rules to the contents of records, in the same pass as the leader's own validation.

use super::budget::analyze_within_budget;
use super::{
    AppendRules, Budget, CheckedBatch, RejectedRecords, ValidationContext, ValidationError, analyze, prepare_batch,
};
use crate::{DecompressionLimits, Record};

/// Additional rules for the records of one batch.
pub trait RecordInspector {
    /// Examines the record at `index` in the batch.
    fn inspect(&mut self, index: u32, record: &Record<'_>);

    /// Returns the records that violate the rules, or `None` if the inspector cannot decide yet.
    fn finish(&mut self) -> Option<RejectedRecords>;
}

/// Like [`check`], but also passes each record to `inspector`, whose rejection is in [`CheckedBatch::take_rejection`].
/// Returns `None`, leaving the bytes unchanged, if the work exceeds the budget or the inspector cannot decide.
///
/// [`check`]: super::check
pub fn check_and_inspect(
    budget: Option<&mut Budget>,
    bytes: &mut [u8],
    context: &ValidationContext<'_>,
    inspector: &mut dyn RecordInspector,
) -> Option<Result<CheckedBatch, ValidationError>> {
    let analysis = match budget {
        Some(budget) => analyze_within_budget(budget, bytes, context, Some(&mut *inspector))?,
        None => analyze(bytes, context, Some(&mut *inspector)),
    };
    let analysis = match analysis {
        Ok(analysis) => analysis,
        Err(error) => return Some(Err(error)),
    };
    let rejected = inspector.finish()?;
    let rejection = (!rejected.is_empty()).then(|| Box::new(rejected));
    Some(prepare_batch(bytes, context, &analysis).map(|checked| CheckedBatch { rejection, ..checked }))
}

/// Returns the decompression limits for an inspection, which holds a whole record in memory.
pub(super) fn limits(rules: &AppendRules) -> DecompressionLimits {
    let buffer_bytes_max = u32::try_from(rules.batch_bytes_max)
        .unwrap_or(u32::MAX)
        .max(RECORD_BYTES_MAX);
    DecompressionLimits {
        record_bytes_max: rules.limits.record_bytes_max.min(buffer_bytes_max),
        ..rules.limits
    }
}

/// The maximum decompressed size of an inspected record, unless `max.message.bytes` is larger.
const RECORD_BYTES_MAX: u32 = 16 << 20;
