//! Limits the rate at which a client can create and delete partitions, like Kafka's `ControllerMutationQuotaManager`
//! (KIP-599).
//!
//! Each quota entity has a token bucket, with one token per partition, that refills at the quota's rate. A request may
//! overdraw the bucket. While the balance is negative, newer request versions are rejected, and older ones are served
//! but throttled. The buckets are not in the metadata log, so a newly active controller starts with full buckets.

use std::collections::BTreeMap;

use klamm_config::keys::quota;
use klamm_metadata::{ClientQuotas, QuotaId, QuotaLimits};
use klamm_types::{ErrorCode, Timestamp};

use crate::{ApiError, RequestContext};

/// The token buckets of all entities that have recently used their quota.
#[derive(Clone, Debug)]
pub(crate) struct MutationQuotas {
    /// The time in which an empty token bucket refills completely, in milliseconds.
    span_ms: f64,
    buckets: BTreeMap<QuotaId, Bucket>,
    limits: QuotaLimits,
}

#[derive(Clone, Copy, Debug, PartialEq)]
struct Bucket {
    /// The token balance, which is negative if the bucket is overdrawn.
    tokens: f64,
    filled_at: Timestamp,
    per_second: f64,
}

/// The mutation quota available to one request.
#[derive(Debug)]
pub(crate) struct MutationQuota {
    /// The client's token bucket, or `None` if the client has no quota.
    limited: Option<LimitedBucket>,
    is_strict: bool,
    /// The throttle time computed so far.
    throttle_ms: i32,
}

#[derive(Debug)]
struct LimitedBucket {
    quota_id: QuotaId,
    bucket: Bucket,
}

impl MutationQuotas {
    /// Creates the quotas from `controller.quota.window.num` and `controller.quota.window.size.seconds`.
    pub(crate) fn new(windows: i32, window_seconds: i32) -> Self {
        Self {
            span_ms: f64::from(windows) * f64::from(window_seconds) * 1000.0,
            buckets: BTreeMap::new(),
            limits: QuotaLimits::default(),
        }
    }

    /// Returns the mutation quota for a request. If the quota is exceeded, a request of version `strict_from` or later is
    /// rejected rather than only throttled.
    pub(crate) fn for_request(
        &mut self,
        now: Timestamp,
        context: &RequestContext,
        quotas: &ClientQuotas,
        strict_from: i16,
    ) -> MutationQuota {
        self.limits.update(quotas);
        let key = quota::CONTROLLER_MUTATION_RATE.name();
        let found = self.limits.lookup(key, &context.user, &context.client_id);
        let found = found.filter(|_| !context.is_exempt_from_quotas);
        let limited = found.map(|(quota_id, per_second)| {
            let full = per_second * self.span_ms / 1000.0;
            let bucket = self.buckets.get(&quota_id);
            let bucket = bucket.map_or(full, |bucket| {
                bucket.tokens + per_second * seconds(bucket.filled_at, now)
            });
            LimitedBucket {
                quota_id,
                bucket: Bucket {
                    tokens: bucket.min(full),
                    filled_at: now,
                    per_second,
                },
            }
        });
        MutationQuota {
            limited,
            is_strict: context.api_version >= strict_from,
            throttle_ms: 0,
        }
    }

    /// Stores the bucket's balance after a request.
    pub(crate) fn store(&mut self, quota: MutationQuota) {
        let Some(LimitedBucket { quota_id, bucket }) = quota.limited else {
            return;
        };
        if self.buckets.len() >= BUCKETS_MAX && !self.buckets.contains_key(&quota_id) {
            // A missing bucket counts as full, so evicting the one that fills first forgives the least usage, and usually none.
            let fullest = self
                .buckets
                .iter()
                .min_by_key(|(_, bucket)| bucket.full_at_ms(self.span_ms));
            if let Some(evicted) = fullest.map(|(id, _)| id.clone()) {
                self.buckets.remove(&evicted);
            }
        }
        self.buckets.insert(quota_id, bucket);
    }
}

impl Bucket {
    fn full_at_ms(&self, span_ms: f64) -> i64 {
        // The float-to-integer cast saturates.
        (self.filled_at.0 as f64 + span_ms - self.tokens / self.per_second * 1000.0) as i64
    }
}

impl MutationQuota {
    /// Takes one token from the client's token bucket for each partition that the request creates or deletes.
    pub(crate) fn take(&mut self, partitions: usize) -> Result<(), ApiError> {
        let Some(LimitedBucket { bucket, .. }) = &mut self.limited else {
            return Ok(());
        };
        if self.is_strict && bucket.tokens < 0.0 {
            self.throttle_ms = wait_ms(bucket.tokens, bucket.per_second);
            return Err(ApiError::code_only(ErrorCode::THROTTLING_QUOTA_EXCEEDED));
        }
        bucket.tokens -= partitions as f64;
        if !self.is_strict && bucket.tokens < 0.0 {
            self.throttle_ms = wait_ms(bucket.tokens, bucket.per_second);
        }
        Ok(())
    }

    /// Returns the throttle time for the response.
    pub(crate) fn throttle_ms(&self) -> i32 {
        self.throttle_ms
    }
}

fn wait_ms(tokens: f64, per_second: f64) -> i32 {
    // The float-to-integer cast saturates, so a very long throttle time cannot overflow.
    (-tokens / per_second * 1000.0).round() as i32
}

fn seconds(from: Timestamp, to: Timestamp) -> f64 {
    (to.0 - from.0).max(0) as f64 / 1000.0
}

/// The maximum number of token buckets.
const BUCKETS_MAX: usize = 10_000;

#[cfg(test)]
mod tests {
    use klamm_metadata::{ClientQuotaEntity, USER};

    use super::*;

    fn one_mutation_per_second() -> ClientQuotas {
        let entity = ClientQuotaEntity(vec![(USER.to_owned(), None)]);
        let mut quotas = ClientQuotas::new();
        let entity_quotas = quotas.entry(entity).or_default();
        entity_quotas.insert("controller_mutation_rate".to_owned(), 1.0);
        quotas
    }

    fn context_for(user: &str, api_version: i16) -> RequestContext {
        RequestContext {
            user: user.to_owned(),
            ..RequestContext::new(api_version)
        }
    }

    #[test]
    fn an_overdrawn_bucket_rejects_or_throttles_requests_until_it_refills() {
        let mut mutation_quotas = MutationQuotas::new(11, 1);
        let quotas = one_mutation_per_second();
        // Returns whether the request was accepted, and its throttle time.
        let mut request = |user: &str, version: i16, now_ms: i64, partitions: usize| {
            let mut quota = mutation_quotas.for_request(Timestamp(now_ms), &context_for(user, version), &quotas, 6);
            let is_accepted = quota.take(partitions).is_ok();
            let throttle_ms = quota.throttle_ms();
            mutation_quotas.store(quota);
            (is_accepted, throttle_ms)
        };
        assert_eq!(request("a", 7, 0, 10), (true, 0));
        assert_eq!(request("a", 7, 0, 5), (true, 0));
        assert_eq!(request("a", 7, 0, 1), (false, 4000));
        assert_eq!(request("b", 7, 0, 1), (true, 0));
        assert_eq!(request("a", 7, 3000, 1), (false, 1000));
        assert_eq!(request("a", 5, 3000, 1), (true, 2000));
        assert_eq!(request("a", 7, 5000, 1), (true, 0));
        assert_eq!(request("a", 7, 1_000_000, 11), (true, 0));
        assert_eq!(request("a", 7, 1_000_000, 1), (true, 0));
        assert_eq!(request("a", 7, 1_000_000, 1), (false, 1000));
    }

    #[test]
    fn the_number_of_buckets_is_limited() {
        let mut mutation_quotas = MutationQuotas::new(11, 1);
        let quotas = one_mutation_per_second();
        for user in 0..=BUCKETS_MAX + 10 {
            let context = context_for(&user.to_string(), 7);
            let mut quota = mutation_quotas.for_request(Timestamp(0), &context, &quotas, 6);
            quota.take(100).unwrap();
            mutation_quotas.store(quota);
        }
        assert_eq!(mutation_quotas.buckets.len(), BUCKETS_MAX);
    }
}
