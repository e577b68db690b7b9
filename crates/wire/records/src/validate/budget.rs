//! Decides whether a batch is cheap enough to validate on a latency-sensitive thread, or must be offloaded.
//!
//! The decompressed size of a batch is not known in advance. Block headers give an upper bound, but gzip has only an
//! untrusted size in its trailer. Validation therefore starts inline and stops when the budget runs out.

use std::mem;

use super::{
    Analysis, AppendRules, CheckedBatch, RecordInspector, ValidationContext, ValidationError, analyze, prepare_batch,
    target_compression,
};
use crate::compression::estimate_decompressed_bytes;
use crate::{Batch, CompressionError, CompressionType, DecompressionLimits};

/// The amount of validation work that may still be done on the calling thread for batches that arrived together. A new
/// budget allows about one millisecond of decompression.
#[derive(Debug)]
pub struct Budget {
    /// The remaining budget in decompressed bytes. Bytes that take longer to process, such as gzip data, are multiplied by
    /// a cost factor.
    bytes_left: u64,
}

impl Default for Budget {
    fn default() -> Self {
        Self { bytes_left: 2 << 20 }
    }
}

/// Runs [`check`] if the budget allows it. Returns `None`, leaving the bytes unchanged, if [`check`] would take too long.
///
/// [`check`]: super::check
pub fn check_within_budget(
    budget: &mut Budget,
    bytes: &mut [u8],
    context: &ValidationContext<'_>,
) -> Option<Result<CheckedBatch, ValidationError>> {
    let analysis = analyze_within_budget(budget, bytes, context, None)?;
    Some(analysis.and_then(|analysis| prepare_batch(bytes, context, &analysis)))
}

/// Analyzes a batch, and deducts the cost of the analysis and of any rewrite. Returns `None` if it exceeds the budget.
pub(super) fn analyze_within_budget(
    budget: &mut Budget,
    bytes: &[u8],
    context: &ValidationContext<'_>,
    inspector: Option<&mut dyn RecordInspector>,
) -> Option<Result<Analysis, ValidationError>> {
    let Some(estimate) = CostEstimate::of(bytes, context.rules) else {
        return Some(analyze(bytes, context, inspector));
    };
    // Take the whole remaining budget now. The unused part is given back only if validation completes and its actual cost
    // is known.
    let bytes_left = mem::take(&mut budget.bytes_left);
    let allowed = bytes_left / estimate.cost_factor;
    if estimate.bytes > allowed {
        return None;
    }
    let limits = &context.rules.limits;
    let rules = AppendRules {
        limits: DecompressionLimits {
            bytes_max: limits.bytes_max.min(allowed),
            ..*limits
        },
        ..*context.rules
    };
    let analysis = match analyze(
        bytes,
        &ValidationContext {
            rules: &rules,
            ..*context
        },
        inspector,
    ) {
        Ok(analysis) => analysis,
        Err(ValidationError::Compression(CompressionError::TooLarge { .. })) => return None,
        Err(e) => return Some(Err(e)),
    };
    let cost_factor = if analysis.is_rewritten() {
        estimate.cost_factor.max(COMPRESSION_COST_FACTOR)
    } else {
        estimate.cost_factor
    };
    let cost = analysis
        .scan
        .uncompressed_bytes
        .max(estimate.bytes_min)
        .saturating_mul(cost_factor);
    budget.bytes_left = bytes_left.checked_sub(cost)?;
    Some(Ok(analysis))
}

/// The estimated cost of validating a batch.
struct CostEstimate {
    bytes: u64,
    /// The minimum number of bytes to deduct from the budget for this batch.
    bytes_min: u64,
    cost_factor: u64,
}

impl CostEstimate {
    /// Returns the estimate, or `None` if the batch needs neither decompression nor compression, or cannot be parsed.
    fn of(bytes: &[u8], rules: &AppendRules) -> Option<Self> {
        let batch = Batch::parse(bytes).ok()??;
        let codec = batch.compression().ok()?;
        let target = target_compression(&batch, codec, rules).kind();
        let cost_factor = match (codec, target) {
            (CompressionType::None, CompressionType::None) => return None,
            _ if target != codec && target != CompressionType::None => COMPRESSION_COST_FACTOR,
            (CompressionType::Gzip, _) => GZIP_COST_FACTOR,
            _ => 1,
        };
        // For gzip, derive a minimum cost from the compressed size. Empty gzip blocks take time to process although they
        // produce no output, and no header reveals how many there are.
        let bytes_min = match codec {
            CompressionType::Gzip => 4 * batch.body().len() as u64,
            _ => 0,
        };
        Some(Self {
            bytes: estimate_decompressed_bytes(codec, batch.body()).max(bytes_min),
            bytes_min,
            cost_factor,
        })
    }
}

/// The cost multiplier for gzip, which decompresses at a quarter of the speed of the other codecs.
const GZIP_COST_FACTOR: u64 = 4;
/// The cost multiplier for recompressing a batch. Compression takes at least ten times as long as decompression.
const COMPRESSION_COST_FACTOR: u64 = 16;
